"""The parts of ``dmtl.fit`` and ``dmtl fit``: their settings, their runs, and cross-validation.

A fit passes through these modules::

    api/_fitting/request.py             turns the arguments into the settings of a run
    planner/plan.py                  reads the table once, and plans the network, the data and the method
    planner/methods/auto.py          chooses the method, and turns the Draft into a Plan
    planner/methods/row_subsets.py          selects all rows of a task, its complete rows, and those outside each fold
    planner/methods/mixed_setup.py     computes their sufficient statistics, and announces each task's seal
    runtime/runner.py                   drives the rounds
      algorithms/auto/mixed_model/gossip.py relays the records; flooding.py does so for all ranks of a process
        relay.py, shared_folds.py       fetch missing records, and divide the folds among the processes
      stats/mixed/fit.py, own_task.py        screen the tasks and fit the population once a process, then each task
      stats/mixed/findings.py                computes the effects, the certified intervals and the flags
    results/models/validation.py        computes the errors on the folds
    results/models/summarise.py         builds the summary from the models in memory

A record is the signed summary of one task that ranks relay, and a seal is the commitment by which they verify it. One
record carries a task's sufficient statistics of all subsets, so a fit is one run with one checkpoint. Only methods
without sufficient statistics make further runs for their folds, in ``runs.py``.
"""
