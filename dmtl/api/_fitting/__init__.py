"""The parts of ``dmtl.fit`` and ``dmtl fit``: their settings, their runs, and cross-validation.

A fit passes through these modules::

    api/_fitting/request.py             arguments become the settings of a run
    experiment/plan.py                  reads the table once; stages: network, data, method
    experiment/_auto/choice.py          chooses the method, and turns the Draft into a Plan
    experiment/_row_subsets.py          divides each task's rows: all, the complete ones, those outside each fold
    experiment/_auto/mixed_setup.py     summarises these subsets, and announces one seal for each task
    runtime/runner.py                   drives the rounds
      algorithms/_mixed_model/gossip.py each rank relays; in flooding.py a process does it for all its ranks
        relay.py, shared_folds.py       processes fetch missing records, and divide the folds
      _mixed/fit.py, own_task.py        screen and population, once in a process; then each task's model
      _mixed/findings.py                effects, certified intervals, flags
    results/_model/validation.py        the errors on the folds
    results/_model/summarise.py         the summary, from the models in memory

One record carries a task's summaries of all subsets, so a fit is one run with one checkpoint. Only methods without
summaries make further runs for their folds, in ``runs.py``.
"""
