"""A fit says so if its ranks have lacked summaries or passes."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.algorithms.auto.mixed_model import session
from dmtl.results.models.trained import Trained
from tests.support import commands

RUN = ("run", "--algorithm=auto", "--ranks=6", "--topology=complete", "--quiet")
DATA = "--data=synthetic:clusters=1,rows=30,features=2"


def hide_summary(monkeypatch, origin, readers, first_pass=0):
    receive = session.Session.receive

    def receive_others(self, rank, *arguments):
        return [
            record
            for record in receive(self, rank, *arguments)
            if not (record.origin == origin and rank in readers and record.pass_number >= first_pass)
        ]

    monkeypatch.setattr(session.Session, "receive", receive_others)


@pytest.mark.parametrize(("max_bytes", "ranks"), [(2**20, [3, 4]), (0, [3])], ids=["small run", "large run"])
def test_a_run_names_the_tasks_that_lack_a_summary_which_others_hold(max_bytes, ranks, monkeypatch, tmp_path):
    monkeypatch.setattr(session, "MAX_POPULATION_BYTES", max_bytes)
    hide_summary(monkeypatch, 1, (3, 4))
    assert "some summaries are missing" in commands.dmtl(*RUN, DATA, f"--out={tmp_path}").stderr
    summary = Trained(tmp_path).summary()
    assert [rank for rank, task in enumerate(summary.tasks) if task.lacks_summaries] == ranks
    assert "some summaries are missing" in str(summary)


@pytest.mark.parametrize(("origin", "reader"), [(1, 3), (3, 1)])
def test_what_an_attacker_lacks_or_holds_back_is_no_loss(origin, reader, monkeypatch, tmp_path):
    hide_summary(monkeypatch, origin, (reader,))
    commands.dmtl(*RUN, DATA, "--byzantine=1,", "--attack=forge:relay=honest", f"--out={tmp_path}")
    assert not any(task.lacks_summaries for task in Trained(tmp_path).summary().tasks)


def fit(**settings):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"x": rng.normal(size=180), "site": np.arange(180) % 6})
    frame["y"] = (frame.x > rng.logistic(size=180)).astype(int)
    return dmtl.fit(frame, target="y", task="site", random="1", folds=0, topology="complete", **settings).summary()


@pytest.mark.parametrize("robust", [False, True])
def test_a_fit_is_unfinished_until_its_last_pass(robust):
    with pytest.warns(UserWarning, match="rounds") as warnings:
        summary = fit(robust=robust, rounds=2)
    texts = " ".join(str(warning.message) for warning in warnings)
    assert "the fit is unfinished" in texts
    assert "has not converged" not in texts
    assert "The fit is unfinished" in str(summary)
    assert not summary.converged
    assert not fit(robust=robust).unfinished


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("robust", [False, True])
def test_one_early_summary_leaves_only_a_classical_fit_unfinished(robust, monkeypatch):
    hide_summary(monkeypatch, 5, range(6), first_pass=1)
    assert fit(robust=robust).unfinished != robust
