"""A table with gaps has the same effects and cross-validated error however it is run."""

import signal
import subprocess
import sys

import numpy as np
import pytest

import dmtl
from dmtl.mpi.collective import MpiCollective
from dmtl.runtime.runner import Runner
from tests.api.test_complete_rows import confounded
from tests.mpi.jobs import send, wait_for_round
from tests.support import commands
from tests.support.waiting import TIMEOUT

pytestmark = [
    pytest.mark.filterwarnings("ignore::UserWarning"),
    pytest.mark.parametrize("loss", ["least-squares", pytest.param("logistic", marks=pytest.mark.slow)]),
]
FIT = ("fit", "table.csv", "--target", "y", "--task", "site", "--folds", "3", "--certify", "1", "-q")
SITES = 4


@pytest.fixture
def expected(loss, tmp_path, monkeypatch):
    """The summary of ``dmtl.fit`` in this process, which has also written the folder ``python``."""
    monkeypatch.chdir(tmp_path)
    confounded(loss, SITES).to_csv("table.csv", index=False)
    summary = dmtl.fit("table.csv", "y", "site", folds=3, certify=1, out="python").summary()
    assert summary.complete_rows < summary.validation.rows
    return summary


def check_same(summary, expected):
    assert (summary.effects, summary.complete_rows) == (expected.effects, expected.complete_rows)
    assert [(task.flagged, task.weight, task.rows, task.effects) for task in summary.tasks] == [
        (task.flagged, task.weight, task.rows, task.effects) for task in expected.tasks
    ]
    for score, alike in zip(summary.validation.scores, expected.validation.scores, strict=True):
        assert (score.model, score.alone) == (alike.model, alike.alone)
        assert score.pooled == pytest.approx(alike.pooled, rel=1e-6)  # Each process adds up its own tasks first.


def test_the_command(expected):
    assert commands.dmtl(*FIT, "--out", "model").code == 0
    check_same(dmtl.load("model").summary(), expected)


@pytest.mark.parametrize("method", ["auto:", "mixed-model:complete_rows=true,flooding=processes,"])
def test_run(expected, method):
    data = "table.csv,target=y,task=site,missing=shrunk,group=none"
    options = ("--test", "0", "--topology", "complete", "--algorithm", f"{method}certify=1,validation_folds=3")
    assert commands.dmtl("run", "--data", data, *options, "--out", "model").code == 0
    check_same(dmtl.load("model").summary(), expected)


@pytest.mark.parametrize("rounds_left", [1, 2])
def test_a_fit_that_has_crashed_and_is_resumed(expected, rounds_left, monkeypatch):
    save = Runner.save

    def save_and_crash(runner, states):
        save(runner, states)
        if states[0].view.round == runner.plan.config.rounds - rounds_left:
            raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr(Runner, "save", save_and_crash)
        with pytest.raises(MemoryError):
            dmtl.fit("table.csv", "y", "site", folds=3, certify=1, out="model", checkpoint_every=1)
    assert commands.dmtl("run", "--resume", "model").code == 0
    check_same(dmtl.load("model").summary(), expected)


@pytest.mark.mpi
def test_mpirun_with_all_gathers_before_round_0_only_and_none_for_each_fold(expected, shared_job, loss):
    topics = shared_job(2, list_collectives)[0]
    check_same(dmtl.load("model").summary(), expected)
    assert topics[-1] == "round 0"
    assert sum("seal of the summary" in topic for topic in topics) == 1
    assert sum("pooled model" in topic for topic in topics) <= (1 if loss == "least-squares" else 8)


def list_collectives():
    """Fit as one process of a job, and return the topics of its all-gathers, and where the rounds began."""
    topics = []
    advance = Runner.advance
    exchange = MpiCollective.exchange
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Runner, "advance", lambda *given: topics.append("round 0") or advance(*given))
        patch.setattr(MpiCollective, "exchange", lambda *given: topics.append(given[1]) or exchange(*given))
        dmtl.fit("table.csv", "y", "site", folds=3, certify=1, out="model")
    return topics


@pytest.mark.mpi
def test_a_fault_tolerant_job(expected, mpirun, ulfm):
    done = mpirun(2, "-m", "dmtl", *FIT, "--out", "model", launcher=ulfm)
    assert done.returncode == 0, done.stderr
    check_same(dmtl.load("model").summary(), expected)


@pytest.mark.slow
def test_launch(expected):
    launch = ("-m", "dmtl", "launch", "-n", str(SITES), "--", "--config", "python/config.toml", "--out", "model")
    done = subprocess.run([sys.executable, *launch], capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    check_same(dmtl.load("model").summary(), expected)


@pytest.mark.mpi
@pytest.mark.slow
def test_a_rank_that_dies_after_sending_is_named_and_the_others_are_validated(expected, mpirun, ulfm, gate, tmp_path):
    gate.close(55)
    folder = tmp_path / "model"
    process = mpirun(SITES, "-m", "dmtl", *FIT, "--rounds", "60", "--out", "model", launcher=ulfm, wait=False)
    wait_for_round(process, folder, range(SITES), 54)
    send(folder, signal.SIGKILL, 2)
    gate.open()
    process.communicate(timeout=TIMEOUT)
    summary = dmtl.load(folder).summary()
    assert summary.effects == expected.effects
    assert any(note.startswith("Rank 2 died") for note in summary.notes)
    errors = [[task.scores[0].model for task in one.tasks if task.name != "2"] for one in (summary, expected)]
    assert np.array_equal(*errors)
    assert summary.validation.tasks == SITES - 1
