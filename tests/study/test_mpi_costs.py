"""The costs that a study stores for its runs on MPI ranks."""

from __future__ import annotations

import pytest

from dmtl.formats.studies import migrate_study_run
from dmtl.results.scores.reader import read_run
from dmtl.study import _mpi_run
from dmtl.study._results import _collect_honest_metrics
from dmtl.study.runs import Done


@pytest.mark.mpi
def test_the_job_of_an_attacked_run_computes_no_twin(monkeypatch):
    read_results = _mpi_run._read_results
    ends = []

    def keep_ends(run, plan, nodes, folder, events):
        assert read_run(folder).byzantine
        ends.extend(events["end"].values())
        return read_results(run, plan, nodes, folder, events)

    monkeypatch.setattr(_mpi_run, "_read_results", keep_ends)
    byzantine = [{"count": 1, "attack": {"name": "sign-flip"}}]
    _mpi_run.run_on_mpi("key", {"ranks": 2, "rounds": 3, "byzantine": byzantine})
    assert ["influence" in end for end in ends] == [False, False]


def test_a_stored_date_is_no_metric_but_a_time_that_a_method_reports_is():
    rows = [{"rank": rank, "byzantine": False, "seconds": 2.0, "time": time} for rank, time in enumerate([1.8e9, 3.0])]
    run = Done(**migrate_study_run({"key": "key", "rows": rows}))
    assert _collect_honest_metrics(run) == {0: {"seconds": 2.0}, 1: {"seconds": 2.0, "time": 3.0}}
