"""A neural network scores each final model once, and the attackers of a silent twin do no work."""

from collections import Counter

import numpy as np
import pytest

import dmtl
from dmtl.runtime import _twin
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from dmtl.tasks import rows
from dmtl.tasks.mlp import MLPTask

SETTINGS = {
    "data": "digits",
    "task": "mlp:hidden=8,batch=16",
    "algorithm": "diffusion:step_size=0.1",
    "screen": "median",
    "topology": "complete",
    "test_set": "common",
    "ranks": 5,
    "byzantine": [{"count": 1, "attack": "sign-flip"}],
    "rounds": 4,
    "eval_every": 4,
}


def make_normalised_network(features, classes):
    from torch import nn

    return nn.Sequential(nn.Linear(features, 8), nn.BatchNorm1d(8), nn.Dropout(0.5), nn.Linear(8, classes))


def modify_outputs(outputs, targets):
    from torch.nn.functional import cross_entropy

    return cross_entropy(outputs.mul_(2), targets)


def measure_attack(**settings):
    outcome = Runner(dmtl.plan(parse_config(SETTINGS | settings)), measures_attack=True).run()
    assert len(outcome.influences) == 4
    return outcome.influences


def test_the_twin_and_the_verdict_repeat_no_forward_pass(monkeypatch):
    forward = MLPTask._forward
    row_counts = Counter()
    monkeypatch.setattr(MLPTask, "_forward", lambda task, x, w: row_counts.update([len(x)]) or forward(task, x, w))
    measure_attack(twin="silent")
    assert row_counts[max(row_counts)] == 4 + 4  # These are the honest models of the run and of its twin.
    assert row_counts[16] <= 5 * 5 + 4 * 5 + 2  # The twin's attacker only starts, and the planner tries one message.


@pytest.mark.parametrize(
    "settings",
    [
        {"compressor": "top-k", "force": True},
        {"task": f"torch:{__name__}:make_normalised_network,batch=16,loss={__name__}:modify_outputs"},
        {"task": "cnn:batch=16"},
    ],
    ids=["mlp", "batch norm and dropout", "cnn"],
)
def test_the_verdict_keeps_its_bits(settings, monkeypatch):
    if "task" in settings:
        pytest.importorskip("torch")
    settings = settings | {"twin": "silent"}
    influences = measure_attack(**settings)
    monkeypatch.setattr(rows, "_MAX_KEPT_NUMBERS", 0)
    monkeypatch.setattr(_twin, "_make_idle_if_costly", lambda node: node)
    assert measure_attack(**settings) == influences


def test_kept_outputs_follow_the_model_and_the_statistics_of_batch_norm():
    pytest.importorskip("torch")
    node = dmtl.plan(parse_config(SETTINGS | {"task": f"torch:{__name__}:make_normalised_network"})).node(0)
    task = node.task
    w = node.start().x.copy()
    losses = task.test_losses(w)
    with task.sample_rows(20, [0], keeps_training=False):
        assert not np.array_equal(task.test_losses(w), losses)
    assert np.array_equal(task.test_losses(w), losses)
    w[-1] += 1
    changed_losses = task.test_losses(w)
    assert not np.array_equal(changed_losses, losses)
    assert not np.array_equal(task.with_statistics(2 * task.statistics(w)).test_losses(w), changed_losses)


def test_training_rows_and_test_rows_never_share_their_kept_outputs(monkeypatch):
    def evaluate():
        settings = {"data": "synthetic:rows=60,features=3", "task": "mlp:hidden=4", "test": 0.5, "ranks": 2}
        node = dmtl.plan(parse_config(settings | {"algorithm": SETTINGS["algorithm"]})).node(0)
        return node.task.evaluate(node.start().x)

    expected = evaluate()
    monkeypatch.setattr(rows, "_MIN_KEPT_ROWS", 1)
    assert evaluate() == expected
