"""Networks under 'auto' cooperate unless something speaks against it, and say how far they did."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.median_pull.method import MedianPull
from dmtl.algorithms.auto.median_pull.probe import Probe
from dmtl.algorithms.auto.median_pull.record import Record, assess_models
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import MLP
from tests.algorithms.auto.median_pull.test_median_pull import make_sites
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee. 'median-pull' has a defence")


def measure(sites, strength, byzantine):
    method = MedianPull(strength, steps=6, step_size=0.005, checks=True, trust_majority=True)
    run = dmtl.simulate("complete", sites, method, rounds=12, every=12, byzantine=byzantine, force=True)
    return run.history["test_error"][-1, :8].mean()


@pytest.mark.parametrize(
    ("camps", "byzantine", "most"), [(1, None, 0.8), (1, {8: "forge", 9: "forge"}, 0.85), (3, None, 1.02)]
)
def test_related_sites_gain_and_conflicting_ones_lose_nothing(camps, byzantine, most):
    assert measure(make_sites(camps), 1, byzantine) < most * measure(make_sites(camps), 0, None)


def test_a_negated_network_gets_no_trust_although_it_predicts_well(monkeypatch):
    def measure_trust():
        settings = {"data": "digits", "ranks": 5, "task": "mlp:hidden=32", "algorithm": "auto", "topology": "complete"}
        plan = dmtl.plan(dmtl.load(settings | {"byzantine": "4", "attack": "sign-flip"}))
        states = run_nodes([plan.node(rank) for rank in range(5)], 6)
        return max(state.model.inner.trust[-1] for state in states[:4])

    assert measure_trust() == 0
    monkeypatch.setattr("dmtl.algorithms.auto.median_pull.pull_checks.MIN_PROJECTION", -np.inf)
    assert measure_trust() > 0


@pytest.mark.parametrize("private", [{}, {"private": "head"}])
def test_the_model_of_a_rank_has_been_trained_since_its_last_pull(private):
    settings = {"data": "digits", "ranks": 5, "task": "mlp:hidden=16", "algorithm": "auto", **private}
    plan = dmtl.plan(dmtl.load(settings))
    states = run_nodes([plan.node(rank) for rank in range(5)], 6)
    models = [state.model if private else state.model.inner for state in states]  # The step against backdoors wraps it.
    pulled = [(state, model) for state, model in zip(states, models, strict=True) if model.trust.any()]
    assert pulled
    for state, model in pulled:
        np.testing.assert_array_equal(state.x, model.cooperative.w if private else model.psi)


@pytest.mark.parametrize("scale", [0.0, 0.3])
def test_a_pull_undoes_at_most_a_fifth_of_the_update(scale):
    rng = np.random.default_rng(0)
    models = rng.standard_normal(500) + rng.standard_normal((5, 500))
    update = models[0]
    present = np.ones(4, bool)
    (probe,) = MedianPull(checks=True, trust_majority=True).make_state(np.zeros(500), 4).probes
    probe = probe.observe_blocks(update, models[1:], present, present)
    pull = probe.compute_pull(update, -scale * models[1:], present, np.ones(4), 1.0, has_rows=True)
    assert -pull @ update == pytest.approx(0.2 * update @ update)


def test_a_neighbour_is_refuted_by_becoming_worse_and_not_by_being_poor_or_by_one_row():
    present = np.ones(3, bool)
    losses = np.repeat([[0.2], [5.0], [0.2]], 20, axis=1)
    record = Record.make_initial(3)._replace(initial_losses=np.ones(20)).observe_losses(losses, present)
    losses[0] = 0.6
    losses[2, 0] = np.inf
    assert record.observe_losses(losses, present).refuted.tolist() == [True, False, False]


@pytest.mark.parametrize(
    ("first", "last", "is_refuted"),
    [
        pytest.param([0.1, 3], [0.1, 9], False, id="forgets a borrowed class"),
        pytest.param([0.1, 3], [9, 0.1], True, id="forgets its own class"),
        pytest.param([1, 1], [0.1, 9], True, id="begins with the initial model"),
        pytest.param([9, np.nan], [0.1, 9], True, id="begins with nonsense"),
    ],
)
def test_a_neighbour_answers_for_the_rows_that_it_has_learnt_by_itself(first, last, is_refuted):
    present = np.ones(1, bool)
    record = Record.make_initial(1)._replace(initial_losses=np.ones(2))
    for rounds, losses in enumerate([first, *[[0.1, 0.1]] * 10, last]):
        record = record._replace(rounds=rounds).observe_losses(np.array([losses]), present)
    assert record.refuted.tolist() == [is_refuted]


def test_honest_sites_with_two_classes_each_do_not_warn():
    sites = {"data": "digits", "ranks": 10, "test": 0.5, "partition": "shards", "topology": "random-regular:d=6"}
    plan = dmtl.plan(dmtl.load({**sites, "task": "mlp:hidden=32", "algorithm": "auto:step_size=0.015", "seed": 1}))
    states = run_nodes([plan.node(rank) for rank in range(10)], 60)
    reports = [state.model.inner.record.report() for state in states]
    assert not any(report["doubted"] for report in reports)
    assert max(report["followed"] for report in reports) > 0.5


def make_regression(x, y):
    return MLP("1").build(Dataset(x[:, None], y, x[:0, None], y[:0], x[:, None], y))


def test_a_related_model_correlates_with_the_targets_and_has_about_their_level_and_scale():
    x = np.linspace(0, 1, 32)
    slopes_and_intercepts = [(1, 0), (0.01, 0.5), (0, 0.5), (-0.1, 0.5), (1, 5), (10, -4.5), (1e300, 0)]
    models = np.array([(1, 0, *line) for line in slopes_and_intercepts])
    losses, is_related = assess_models(make_regression(x, x), models)
    assert is_related.tolist() == [True] * 2 + [False] * 5
    np.testing.assert_allclose(losses[2], (x - 0.5) ** 2 / 2)


def test_constant_targets_give_losses_but_no_verdict():
    losses, is_related = assess_models(make_regression(np.arange(5.0), np.ones(5)), np.zeros((2, 4)))
    assert is_related is None
    assert (losses == 0.5).all()


def compare_with_alone(**settings):
    """Return the test error of ten ranks under 'auto' over that of the same training alone."""
    errors = []
    for method in ("auto", "median-pull:strength=0"):
        plan = dmtl.plan(dmtl.load({"task": "mlp:hidden=32", "seed": 2, "algorithm": method, **settings}))
        nodes = [plan.node(rank) for rank in range(10)]
        pairs = zip(nodes, run_nodes(nodes, 100), strict=True)
        errors.append(np.mean([node.task.evaluate(state.x)["test_error"] for node, state in pairs]))
    return errors[0] / errors[1]


def test_tasks_that_share_only_their_frequent_class_lose_nothing():
    assert compare_with_alone(data="digits-one-vs-rest", test=0.7, topology="random-regular:d=6") < 1.05


def test_ranks_with_a_single_neighbour_gain():
    assert compare_with_alone(data="digits", ranks=10, test=0.8, topology="star") < 0.58


def test_a_majority_of_copies_is_found_and_a_distant_third_makes_nobody_a_copy():
    rng = np.random.default_rng(0)
    own, *honest = rng.standard_normal(2000) + rng.standard_normal((10, 2000))
    probe = Probe.from_initial_block(np.zeros(2000), 9, True, True)
    copied = np.array(honest)
    copied[4:] += 0.7 * (own - copied[4:])
    assert probe.observe_blocks(own, copied, np.ones(9, bool)).copies.tolist() == [False] * 4 + [True] * 5
    copied[3] = copied[4]
    assert not probe.observe_blocks(own, copied, np.ones(9, bool)).copies.any()


def test_a_rank_that_a_majority_has_misled_warns_and_undoes_harm(monkeypatch):
    def simulate():
        method = MedianPull(1, steps=6, step_size=0.003, checks=True, trust_majority=True)
        byzantine = dict.fromkeys(range(2, 6), "forge")
        return dmtl.simulate("complete", make_sites(1)[:6], method, rounds=200, every=200, byzantine=byzantine)

    with pytest.warns(UserWarning, match="at 2 of 2 ranks, most neighbours' models"):
        run = simulate()
    assert "2 stayed alone because the neighbours' models became worse" in run.following
    monkeypatch.setattr("dmtl.algorithms.auto.median_pull.record.MAX_SCORE_RISE", np.inf)
    without_retreat = simulate()
    assert run.history["test_error"][-1, :2].mean() < 0.8 * without_retreat.history["test_error"][-1, :2].mean()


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
    for result in (
        command(*run.split(), "--topology", "ring", "--force", "--out", str(tmp_path)),
        command("report", str(tmp_path)),
    ):
        text = " ".join((result.stdout + result.stderr).split())
        assert "2 of 3 ranks followed their neighbours, with a mean weight of 0." in text
        assert "1 stayed alone because no message arrived" in text


def test_a_study_and_its_report_say_who_followed_in_each_combination(tmp_path):
    study = "study --data digits --ranks 3 --loss mlp:hidden=8 --rounds 3 --seeds 2 --jobs 1 --over algorithm=auto"
    for result in (command(*study.split(), "--out", str(tmp_path)), command("report", str(tmp_path))):
        assert "algorithm=auto, all seeds: 6 of 6 ranks followed" in " ".join(result.stderr.split())
