"""One round as pure functions: the base classes, the node, its message buffers and the training loop.

A round takes these steps::

    loop.run        outbox, state = node.send(state)
      node.send       algorithm.send(state, view)             f vectors for all neighbours, or one message per edge
                      attack(honest messages, ...)            on a Byzantine rank only
                      channel.send(outbox, ...)               compression
    loop.run        exchange.send(outbox); messages = exchange.receive()
    loop.run        state = node.step(state, messages)
      node.step       channel.receive(messages, ...)          decompression; late and lost messages; inactive links
                      mix = Mixer(...)                        rejects invalid messages, then runs the screen
                      algorithm.step(state, messages, mix, task, view)
    loop.run        record(state)                             every few rounds, into this rank's own file

MPI ranks, one process and a resumed run give bitwise equal results as long as

* methods, screens and attacks are pure functions: all their memory is in the state that they return;
* random numbers come from the streams of ``core/random.py``, which are keyed by seed, rank, purpose and round;
* sums run over neighbours in the order of their ranks, with one BLAS thread;
* nothing in ``core/`` and ``algorithms/`` reads a clock, a file or the network.
"""
