"""What a default fit sends: few all-gathers, all before round 0, and bytes in proportion to its summaries."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.mpi import backend
from dmtl.runtime.links.trace import TracedComm
from dmtl.runtime.runner import Runner

pytestmark = pytest.mark.mpi
pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

TASKS = 48
PROCESSES = 4
SUMMARY_BYTES = 8 * (6 * 9 // 2 + 2)
POINT_TO_POINT = {"Isend", "Issend", "Irecv", "Iprobe", "Improbe"}


def fit_and_list_calls():
    """Fit as one process of a job, and return every call on its communicators."""
    calls = []
    duplicate = backend.get_private_comm
    advance = Runner.advance

    def duplicate_with_trace(comm):
        return TracedComm(duplicate(comm), lambda _, name: calls.append(name))

    def advance_with_marks(runner, until):
        calls.append("round 0")
        advance(runner, until)
        calls.append("end of learning")
        assert runner.plan.algorithm.session.shares_folds

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backend, "get_private_comm", duplicate_with_trace)
        patch.setattr(Runner, "advance", advance_with_marks)
        dmtl.fit("table.csv", "y", "site", out="many", trace=True)
    return calls


def measure_folder(name):
    return sum(path.stat().st_size for path in Path(name).iterdir() if "trace" not in path.name)


def test_a_default_fit_gathers_little_sends_little_and_stores_little(shared_job, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    x = rng.normal(size=(20 * TASKS, 5))
    table = np.column_stack((np.arange(len(x)) % TASKS, x, x.sum(axis=1) + rng.normal(size=len(x))))
    np.savetxt("table.csv", table, "%g", ",", header="site,a,b,c,d,e,y", comments="")
    logs = shared_job(PROCESSES, fit_and_list_calls)

    traces = [path.read_text().splitlines() for path in tmp_path.glob("many/*trace.jsonl")]
    assert len(logs) == len(traces) == PROCESSES
    for calls in logs:
        gathers = [index for index, name in enumerate(calls) if "gather" in name.lower()]
        assert 0 < calls.count("Allgather") <= 20  # Each gathers lengths, and one more call gathers the bytes.
        assert len(gathers) <= 2 * calls.count("Allgather")
        assert max(gathers) < calls.index("round 0")
        assert set(calls[calls.index("round 0") + 1 : calls.index("end of learning")]) <= POINT_TO_POINT
    for lines in traces:
        assert 0 < sum(json.loads(line).get("bytes", 0) for line in lines) < 3 * TASKS * 6 * SUMMARY_BYTES

    dmtl.fit("table.csv", "y", "site", out="one")
    one, many = (dmtl.load(name) for name in ("one", "many"))
    assert np.array_equal(one.models, many.models)
    assert np.array_equal(*([task.scores[0].model for task in run.summary().tasks] for run in (one, many)))
    assert measure_folder("many") < 2 * measure_folder("one")
