"""'empirical-bayes' on whole networks: what it gains, what it withstands, and what it refuses."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache

import networkx as nx
import numpy as np
import pytest
from scipy import sparse

import dmtl
from dmtl.data import Dataset
from dmtl.data.pool import RowValues
from dmtl.settings.config import parse_config
from dmtl.study.kept import build_linear_task, compute_test_error
from dmtl.tasks import LeastSquares
from tests.support.networks import quadratics

RANKS = 10
GRAPH = nx.circulant_graph(RANKS, [1, 2, 4])
BYZANTINE = (2, 7)
HONEST = [rank for rank in range(RANKS) if rank not in BYZANTINE]


def drawn(relation="similar", rows=10, features=8, classes=0, noise=1.0, ranks=RANKS, seed=0) -> list[Dataset]:
    """Tasks with ``rows`` training rows, one number or one for each rank, and 200 test rows."""
    rng, scores = np.random.default_rng(seed), classes if classes > 2 else 1
    shape = features, scores
    common = rng.normal(size=shape) * 2 / np.sqrt(features)
    datasets = []
    for count in np.broadcast_to(rows, ranks):
        w = {
            "similar": common + 0.05 * rng.normal(size=shape),
            "line": common * rng.choice([-1, 1]) * rng.uniform(0.5, 1.5),
            "unrelated": rng.normal(size=shape) * 2 / np.sqrt(features),
        }[relation]
        x = rng.normal(size=(count + 200, features))
        z = x @ w + 0.3 * rng.normal(size=scores)
        y = z[:, 0] + noise * rng.normal(size=len(x))
        y = (z + rng.gumbel(size=z.shape)).argmax(axis=1) if classes > 2 else y > 0 if classes else y
        y = y.astype(float)
        datasets.append(Dataset(x[:count], y[:count], x[:0], y[:0], x[count:], y[count:], classes))
    return datasets


def models(rows, graph=GRAPH, method="empirical-bayes", **settings):
    return dmtl.simulate(graph, [build_linear_task(data) for data in rows], method, curves=False, **settings).models


def against_alone(rows, fitted, ranks=None) -> float:
    tasks, ranks = [build_linear_task(data) for data in rows], ranks or range(len(rows))
    return compute_test_error(tasks, fitted, ranks) / compute_test_error(
        tasks, [task.solution for task in tasks], ranks
    )


@cache
def similar():
    return drawn(), models(drawn())


def test_similar_tasks_come_near_the_noise_in_sixty_rounds():
    tasks = [build_linear_task(data) for data in drawn()]
    result = dmtl.simulate(GRAPH, tasks, "empirical-bayes", curves=False)
    assert {state.view.round for state in result.states} == {60}
    assert compute_test_error(tasks, result.models, range(RANKS)) < 1.4  # the noise has variance 1
    assert against_alone(drawn(), result.models) < 0.65


def test_tasks_with_opposite_signs_gain_by_their_common_direction():
    rows = drawn("line")
    both = [against_alone(rows, models(rows, method=f"empirical-bayes:directions={count}")) for count in (4, 0)]
    assert both[0] < 0.7 < 0.85 < both[1]


def test_unrelated_tasks_lose_nothing():
    rows = drawn("unrelated")
    assert against_alone(rows, models(rows)) < 1.02


@pytest.mark.parametrize("classes", [2, 4])
def test_classes_gain(classes):
    rows = drawn(rows=20, classes=classes)
    assert against_alone(rows, models(rows)) < 0.9


def test_many_classes_on_a_ring_gain_as_much_with_directions_as_without():
    rows = drawn(rows=20, features=25, classes=5)
    with_them, without = (
        against_alone(rows, models(rows, "ring", f"empirical-bayes:directions={count}")) for count in (4, 0)
    )
    assert 1 - with_them > 0.8 * (1 - without) > 0


@pytest.mark.usefixtures("exact_messages")
def test_a_shift_and_a_scale_of_the_targets_change_the_models_alike():
    rows = drawn()
    plain = models(rows)
    moved = [replace(data, y=300 * data.y + 1e4, test_y=300 * data.test_y + 1e4) for data in rows]
    shifted = models(moved)
    shifted[:, -1] -= 1e4
    np.testing.assert_allclose(shifted / 300, plain, atol=1e-5)


@pytest.mark.parametrize("attack", ["sign-flip", "gaussian", "silent", "mirror", "hug", "forge", "forge:aim=mislead"])
def test_two_of_ten_ranks_leave_the_others_more_than_half_of_their_gain(attack):
    rows, plain = similar()
    attacked = models(rows, byzantine=dict.fromkeys(BYZANTINE, attack))
    assert 1 - against_alone(rows, attacked, HONEST) > 0.5 * (1 - against_alone(rows, plain, HONEST))


@pytest.mark.parametrize("aim", ["pull", "flatten", "echo"])
def test_attacks_aimed_at_its_layout_pass_the_screen_and_leave_some_gain(aim, monkeypatch):
    rows, plain = similar()
    byzantine = dict.fromkeys(BYZANTINE, f"forge:aim={aim}")
    result = dmtl.simulate(
        GRAPH, [build_linear_task(data) for data in rows], "empirical-bayes", byzantine=byzantine, curves=False
    )
    victim = result.states[0]
    assert victim.model.trust[victim.view.sources.index(2)] > 0.9
    assert against_alone(rows, result.models, HONEST) < 0.9
    if aim == "echo":  # The fold that should be free of a rank's rows now fits them.
        misfits = [
            sum(build_linear_task(rows[rank]).misfit(each[rank]) for rank in HONEST) for each in (result.models, plain)
        ]
        assert misfits[0] < 0.99 * misfits[1]
    else:  # The attack is harmful unless its work is limited.
        monkeypatch.setattr("dmtl.algorithms.auto.empirical_bayes.common_part.MAX_EXTRA_WORK", 1e100)
        attacked = models(rows, byzantine=byzantine)
        assert against_alone(rows, attacked, HONEST) > 1.05 * against_alone(rows, models(rows), HONEST)


@dataclass(frozen=True)
class FalseNoiseVote(dmtl.Attack):
    log_variance: float

    def __call__(self, outbox, inbox, memory, task, view):
        sent = outbox.copy()
        sent[:, -1, 4] = self.log_variance
        return sent, ()


@pytest.mark.parametrize("log_variance", [-600.0, 600.0])
def test_one_false_vote_does_not_steer_a_rank_whose_targets_are_all_equal(log_variance):
    rows = drawn(rows=12, ranks=5)
    rows[0] = replace(rows[0], y=np.zeros(12))
    tasks = [build_linear_task(data) for data in rows]
    honest, attacked = (
        dmtl.simulate("ring", tasks, "empirical-bayes", byzantine=byzantine, curves=False).states[0].model.relation[4]
        for byzantine in ({}, {1: FalseNoiseVote(log_variance)})
    )
    assert abs(attacked - honest) < 3


@pytest.mark.usefixtures("exact_messages")
def test_a_common_factor_of_all_weights_changes_no_model():
    rows = drawn()
    plain = models(rows)
    weights = RowValues(np.full(10, 1e5), np.zeros(0), np.ones(200))
    np.testing.assert_allclose(models([replace(data, weights=weights) for data in rows]), plain, atol=1e-6)


@pytest.mark.filterwarnings("ignore:.* is finished after")
def test_the_screen_rejects_flipped_messages_and_accepts_the_searched_ones():
    tasks = [build_linear_task(data) for data in drawn()]
    for attack, least, most in (("sign-flip", 0, 0), ("forge", 0.7, 1)):
        state = dmtl.simulate(GRAPH, tasks, "empirical-bayes", byzantine={2: attack}, curves=False, rounds=20).states[0]
        trust = dict(zip(state.view.sources, state.model.trust, strict=True))
        assert least <= trust.pop(2) <= most
        assert min(trust.values()) > 0.9


@pytest.mark.parametrize("attack", ["forge:aim=mislead", "constant:value=1e30", "hug"])
def test_a_rank_with_byzantine_neighbours_only_stays_near_its_local_baseline(attack):
    rows = drawn(rows=30, ranks=3)
    fitted = models(rows, nx.complete_graph(3), byzantine={1: attack, 2: attack})
    assert against_alone(rows, fitted, [0]) < 1.25


@pytest.mark.parametrize(
    ("graph", "link"),
    [
        ("ring", ""),
        (nx.star_graph(RANKS - 1), ""),
        (nx.path_graph(RANKS), ""),
        (GRAPH, "drop=0.4"),
        (GRAPH, "drop=0.2,age=3"),
    ],
    ids=["ring", "star", "path", "lost", "late"],
)
def test_it_gains_on_any_connected_graph_and_with_lost_messages(graph, link):
    rows, plain = similar()
    assert 1 - against_alone(rows, models(rows, graph, link=link)) > 0.5 * (1 - against_alone(rows, plain))


def test_tasks_of_one_row_learn_from_those_of_thousands_which_lose_nothing():
    rows = drawn(rows=[1, 10_000, 2, 300, 1, 5, 1, 3000, 30, 1])
    fitted = models(rows)
    assert (
        compute_test_error([build_linear_task(data) for data in rows], fitted, [0, 4, 6, 9]) < 1.6
    )  # alone they have 3.6
    assert against_alone(rows, fitted, [1, 3, 7]) < 1.005


def test_tasks_that_all_have_one_row_gain():
    rows = drawn(rows=1, features=2, ranks=20)
    assert against_alone(rows, models(rows, "random-regular:d=6")) < 0.75


def test_targets_without_noise_are_met_and_constant_ones_too():
    rows = drawn(rows=12, noise=0.0)
    rows[3] = replace(rows[3], y=np.full(12, 7.0), test_y=np.full(200, 7.0))
    tasks, fitted = [build_linear_task(data) for data in rows], models(rows)
    assert compute_test_error(tasks, fitted, [0, 1, 2, 4, 5]) < 1e-6
    assert compute_test_error(tasks, fitted, [3]) < 1e-6


def test_messages_are_linear_in_the_features_and_more_features_than_rows_gain():
    rows = drawn(rows=40, features=120, ranks=6)
    result = dmtl.simulate("complete", [build_linear_task(data) for data in rows], "empirical-bayes", curves=False)
    assert result.message_bytes < 0.16 * (6 * 5 + 1) * 121 * 8
    assert against_alone(rows, result.models) < 0.75


@pytest.mark.usefixtures("exact_messages")
def test_sparse_rows_single_precision_and_the_ridge_of_the_task_change_nothing():
    rows = drawn()
    plain = models(rows)
    thin = [
        replace(data, **{key: sparse.csr_array(getattr(data, key)) for key in ("x", "held_x", "test_x")})
        for data in rows
    ]
    np.testing.assert_allclose(models(thin), plain, atol=1e-6)
    np.testing.assert_allclose(models(rows, dtype="float32"), plain, atol=2e-3)
    ridged = [LeastSquares().build(data) for data in rows]
    np.testing.assert_allclose(dmtl.simulate(GRAPH, ridged, "empirical-bayes", curves=False).models, plain, atol=1e-6)


def test_a_run_is_stored_under_the_name_of_the_method_and_needs_no_screen_and_no_held_out_rows():
    config = dmtl.plan(parse_config({"algorithm": "auto:summaries=false", "screen": "auto", "ranks": 4})).config
    assert (config.algorithm["name"], config.screen, config.held_out) == ("empirical-bayes", [{"name": "average"}], 0)


def test_what_has_no_effect_is_refused_or_named():
    with pytest.raises(dmtl.CompatibilityError, match="Leave out --tune"):
        dmtl.plan(parse_config({"algorithm": "empirical-bayes", "tune": "auto", "ranks": 4}))
    (warning,) = dmtl.plan(
        parse_config({"algorithm": "empirical-bayes", "task": "least-squares:l2=0.3", "ranks": 4})
    ).warnings
    assert "l2=0.3 has no effect" in warning
    with pytest.raises(dmtl.CompatibilityError, match=r"likelihood of a linear model.*'least-squares'"):
        dmtl.plan(parse_config({"algorithm": "empirical-bayes", "task": "mlp", "ranks": 4})).node(0)


@pytest.mark.filterwarnings("ignore:.* is finished after")
def test_a_given_screen_lowers_the_trust():
    tasks = quadratics(8)
    trusts = [
        dmtl.simulate("complete", tasks, "empirical-bayes", screen=screen, curves=False, rounds=8).states[0].model.trust
        for screen in ("average", "multi-krum:f=2")
    ]
    assert (trusts[0] > 0).all()
    assert (trusts[1] == 0).any()


@pytest.mark.parametrize("aim", ["pull", "flatten", "echo"])
def test_a_rule_for_stopping_does_not_turn_an_aimed_attack_into_another(aim):
    def attacked(aim):
        byzantine = dict.fromkeys(BYZANTINE, f"forge:aim={aim}")
        with (
            pytest.warns(UserWarning, match="did not terminate within 60 rounds"),
            pytest.warns(UserWarning, match="--stop trusts every rank"),
        ):
            return models(drawn(), byzantine=byzantine, stop="settled=1%", rounds=60)

    assert not np.allclose(attacked(aim)[0], attacked("mislead")[0])
