"""Networks under 'auto' cooperate unless something speaks against it, and say how far they did."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._auto.networks._median_pull import MedianPull, Probe
from dmtl.algorithms._auto.networks._pull_checks import Record
from dmtl.data.split import hold_out_groups
from dmtl.results._following import describe_following
from tests.algorithms.test_median_pull import make_sites
from tests.support.commands import dmtl as command


def measure(sites, strength, byzantine):
    method = MedianPull(strength, steps=6, step_size=0.005, checks=True, trust_majority=True)
    run = dmtl.simulate("complete", sites, method, rounds=12, every=12, byzantine=byzantine, force=True)
    return run.history["test_error"][-1, :8].mean()


@pytest.mark.parametrize(
    ("camps", "byzantine", "most"), [(1, None, 0.8), (1, {8: "forge", 9: "forge"}, 0.85), (3, None, 1.02)]
)
def test_related_sites_gain_and_conflicting_ones_lose_nothing(camps, byzantine, most):
    assert measure(make_sites(camps), 1, byzantine) < most * measure(make_sites(camps), 0, None)


@pytest.mark.parametrize("scale", [0.0, 1.0, 1e9])
def test_whatever_neighbours_send_a_pull_is_bounded_and_undoes_at_most_a_fifth_of_the_update(scale):
    rng = np.random.default_rng(0)
    models = rng.standard_normal(500) + rng.standard_normal((5, 500))
    update = models[0]
    present = np.ones(4, bool)
    probe = Probe.at_start(np.zeros(500), 4, True, True).observe(update, models[1:], present)
    pull = probe.compute_pull(update, -scale * models[1:], present, np.ones(4), 1.0)
    assert -pull @ update == pytest.approx(0.2 * update @ update)
    assert np.linalg.norm(pull) <= 5 * np.linalg.norm(update)


def test_a_neighbour_is_refuted_by_becoming_worse_and_not_by_being_poor_or_by_one_row():
    present = np.ones(3, bool)
    losses = np.repeat([[0.2], [5.0], [0.2]], 20, axis=1)
    record = Record(np.ones(3), ~present, unit=1.0).observe(losses, present)
    losses[0] = 0.6
    losses[2, 0] = np.inf
    assert record.observe(losses, present).refuted.tolist() == [True, False, False]


def test_held_out_groups_are_whole_and_every_class_remains_even_if_groups_mix_classes():
    for rng in map(np.random.default_rng, range(50)):
        groups = rng.integers(15, size=60)
        labels = rng.geometric(0.5, 60)
        is_held_out = hold_out_groups(labels, groups, 12, rng)
        assert not set(groups[is_held_out]) & set(groups[~is_held_out])
        assert set(labels[~is_held_out]) == set(labels)
        assert abs(is_held_out.sum() - 12) <= np.bincount(groups).max() / 2


@pytest.mark.parametrize("loss", ["mlp", "torch"])
def test_the_groups_of_a_file_reach_the_rows_that_a_network_holds_out(tmp_path, loss):
    if loss != "mlp":
        pytest.importorskip("torch")
        (tmp_path / "net.py").write_text("import torch\ndef make():\n    return torch.nn.Linear(1, 2)\n")
        loss = f"torch:{tmp_path}/net.py:make"
    groups = np.arange(200) // 5
    np.savez(tmp_path / "rows.npz", X=groups[:, None] / 7, y=groups % 2, task=groups // 20, group=groups)
    settings = {"data": str(tmp_path / "rows.npz"), "task": loss, "algorithm": "auto:trust_majority=false"}
    node = dmtl.plan(dmtl.load(settings)).node(0)
    kept, held_out = (set(task.parts.train.x[:, 0].tolist()) for task in node.algorithm._divide_rows(node.task))
    assert held_out
    assert not kept & held_out


def test_the_run_and_the_report_say_who_followed_and_why_the_others_did_not(tmp_path):
    run = "run --data digits --ranks 5 --loss mlp:hidden=8 --algorithm auto --rounds 4 --byzantine 1,4 --attack silent"
    for result in (command(*run.split(), "--force", "--out", str(tmp_path)), command("report", str(tmp_path))):
        text = " ".join((result.stdout + result.stderr).split())
        assert "2 of 3 ranks followed their neighbours, with a mean weight of 0." in text
        assert "1 stayed alone because no message arrived" in text


def test_only_a_rank_that_has_followed_a_refuted_majority_warns():
    ranks = [{"followed": share, "obstacle": 3, "refuted": refuted} for share, refuted in [(1, 0.5), (0, 1), (1, 0.6)]]
    assert not describe_following(rank.get for rank in ranks[:2])[1]
    assert describe_following(rank.get for rank in ranks)[1].startswith("at 1 of 3 ranks")
