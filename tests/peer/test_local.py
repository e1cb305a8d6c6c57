"""``join(method="local")``, and the report of loops whose ranks log different scores."""

import json
from functools import partial

import numpy as np
import pytest

import dmtl
from tests.support import commands


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def train(**options):
    model = np.zeros(3)
    with dmtl.join(**options) as peer:
        for _ in range(5):
            model -= 0.5 * (model - peer.rank)
            peer.average(model, kind="model")
            peer.log(**{"test_rmse" if peer.rank == 3 else "test_error": 1 + abs(model[0] - 1.5)})
    return peer.rank, peer.size, model[0], 1 + abs(model[0] - 1.5)


def test_local_ranks_keep_their_place_and_their_models_whatever_the_network():
    results = dmtl.spawn(partial(train, method="local", byzantine=1), ranks=4, screen="median")
    assert [result[:3] for result in results] == [(rank, 4, rank * (1 - 0.5**5)) for rank in range(4)]


def test_local_ranks_keep_their_number_on_the_machine():
    assert dmtl.spawn(lambda: dmtl.join(method="local").local_rank, ranks=3) == [0, 1, 2]


def test_a_report_advises_the_local_method_and_gives_each_score_its_ranks_and_the_gain():
    together = np.array(dmtl.spawn(partial(train, out="together"), ranks=4))[:, 3]
    advice = " ".join(commands.dmtl("report", "together").stdout.split())
    assert 'dmtl.join(method="local")' in advice
    assert f"{together[:3].mean():.2f} (3) {together[3]:.2f} (1)" in advice
    alone = np.array(dmtl.spawn(partial(train, out="alone", method="local"), ranks=4))[:, 3]
    gains = 100 * (1 - together / alone)
    scores = json.loads(commands.dmtl("report", "together", "alone", "--json").stdout)["runs"][0]["logged_scores"]
    assert [(score["metric"], score["ranks"]) for score in scores] == [("test_error", 3), ("test_rmse", 1)]
    assert [score["gain"] for score in scores] == pytest.approx([gains[:3].mean(), gains[3]])
    assert f"{gains.mean():+.1f}" in commands.dmtl("report", "together", "alone").stdout


def test_local_ranks_of_different_length_resume_from_their_last_checkpoint():
    def resume(epochs):
        model = np.zeros(1)
        with dmtl.join(method="local", out="run") as peer:
            first = peer.restore(model=model).get("epoch", 0)
            for epoch in range(first, epochs):
                for _ in range(1 + peer.rank):
                    model += 1
                    peer.average(model, kind="model")
                peer.log(test_error=model[0])
                peer.save(model=model, epoch=epoch + 1)
            for _ in range(peer.rank):
                peer.settle()
        return first, model[0]

    dmtl.spawn(partial(resume, 4), ranks=2)
    assert dmtl.spawn(partial(resume, 6), ranks=2) == [(4, 6), (4, 12)]
    assert json.loads(commands.dmtl("report", "run", "--json").stdout)["runs"][0]["error"] == 9
