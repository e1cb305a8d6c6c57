"""'resilient-mtl' under attack, by its worst honest rank, and the failures of variants without its safeguards.

The runs are those of the independent reference in ``tests.support.resilient``; test_resilient_mtl.py compares the
method to it.
"""

from __future__ import annotations

from dataclasses import fields
from functools import cache, partial

import numpy as np
import pytest

from dmtl.algorithms.online.resilient_mtl import ResilientMTL
from dmtl.attacks.drag import Drag
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import evaluate_schedule
from dmtl.runtime.simulated import run_nodes
from tests.support.resilient import Oracle, Setting, constant, drag, nodes, pulse, shrink, truthful

BARE = {"worst": 0.0, "guard": 0.0}
ATTACKS = {
    "constant": constant,
    "near constant": partial(constant, value=0.5),
    "drag": drag,
    "pulse": pulse,
    "shrink": shrink,
}


@cache
def local(byzantine: int, seeds: int):
    """Errors without cooperation."""
    return Oracle(rule="none").run(Setting(seeds=seeds, rounds=800, byzantine=byzantine), constant)[400:]


def errors(oracle: Oracle, attack, rounds: int = 800, seeds: int = 4, byzantine: int = 5):
    """(rounds / 2, S, h) squared errors in the second half."""
    return oracle.run(Setting(seeds=seeds, rounds=rounds, byzantine=byzantine), attack)[rounds // 2 :]


def test_the_reference_has_the_methods_defaults():
    ours = {field.name: field.default for field in fields(ResilientMTL)}
    reference = {field.name: field.default for field in fields(Oracle)}
    for name in ("rule", "score", "gamma", "worst", "guard"):
        assert ours[name] == reference[name]
    assert evaluate_schedule(ours["step_size"], 0) == reference["mu"]
    assert ours["warm_up"] is None
    assert reference["warm_up"] == 2 / ours["gamma"]


def check_bounded(name, seeds):
    attacked, alone = errors(Oracle(), ATTACKS[name], seeds=seeds), local(5, seeds)
    assert attacked.mean(axis=0).max() < alone.mean(axis=0).max()
    assert np.median(attacked.mean(axis=0)) < 0.65 * np.median(alone.mean(axis=0))
    assert attacked.max() < (1.0 if name == "drag" else 1.5 * alone.max())


@pytest.mark.parametrize("name", ["constant", "drag", "pulse"])
def test_with_a_quarter_of_byzantine_ranks_even_the_worst_honest_rank_gains_by_cooperation(name):
    check_bounded(name, 4)


@pytest.mark.slow
@pytest.mark.parametrize("name", ATTACKS)
def test_even_the_worst_honest_rank_of_twenty_seeds_gains_by_cooperation(name):
    check_bounded(name, 20)


def test_a_constant_near_the_start_is_forgotten_so_that_a_single_honest_rank_learns_as_without_cooperation():
    setting, attack = Setting(rounds=300, byzantine=19), partial(constant, value=1.0)
    alone = Oracle(rule="none").run(setting, attack)
    assert np.array_equal(Oracle(warm_up=60, **BARE).run(setting, attack), alone)
    assert not np.array_equal(Oracle(warm_up=60, restart=False, **BARE).run(setting, attack), alone)


def test_scored_on_the_batch_that_it_was_fitted_to_it_learns_as_without_cooperation():
    attacked, alone = errors(Oracle(score="same-batch", **BARE), constant), local(5, 4)
    assert np.median(attacked.mean(axis=0)) == pytest.approx(np.median(alone.mean(axis=0)), rel=0.1)


def test_with_a_local_loss_from_before_the_step_drag_captures_honest_ranks():
    assert errors(Oracle(score="lopsided"), drag, rounds=600).mean(axis=0).max() > 5


def test_only_a_bound_on_moves_protects_against_a_single_pulse():
    """A bound on this round's loss does not help where one row does not show the attack."""
    for guards, captured in (({"worst": 4.0, "guard": 0.0}, True), ({}, False)):
        worst = errors(Oracle(**guards), pulse, rounds=600, seeds=10).max()
        assert worst > 50 if captured else worst < 0.5


@pytest.mark.slow
def test_without_a_warm_up_and_with_a_large_gamma_a_constant_captures_an_honest_rank():
    attack = partial(constant, value=1.0)
    defect = errors(Oracle(gamma=0.1, warm_up=0, mu=0.005, **BARE), attack, rounds=1200, seeds=20)
    assert defect.mean(axis=0).max() > 5
    assert errors(Oracle(mu=0.005), attack, rounds=1200, seeds=20).mean(axis=0).max() < 0.05


@pytest.mark.slow
def test_without_a_bound_on_moves_drag_takes_an_honest_rank_far_for_a_while():
    setting = Setting(seeds=20, rounds=1500)
    free, bound = (Oracle(guard=guard).run(setting, drag)[800:] for guard in (0.0, 4.0))
    assert free.max() > 0.6
    assert bound.max() < 0.3


@pytest.mark.slow
def test_slack_in_the_filter_would_make_all_ranks_agree():
    assert np.median(errors(Oracle(slack=0.2, warm_up=0), truthful).mean(axis=0)) > 1
    assert np.median(errors(Oracle(warm_up=0), truthful).mean(axis=0)) < 0.03


def test_the_papers_score_keeps_hardly_any_neighbour():
    setting, kept = Setting(seeds=1, rounds=120, byzantine=0), {}
    for score in ("paper", "next-batch"):
        algorithm = ResilientMTL(score=score, warm_up=60, gamma=0.03, step_size=0.05)
        counts: list[int] = []

        def record(rank, state, counts=counts):
            counts.append(np.count_nonzero(state.model.inner.weights[1:]))

        run_nodes(nodes(setting, drag, algorithm, None), 120, record)
        kept[score] = np.mean(counts[-600:])
    assert kept["paper"] < 0.3
    assert kept["next-batch"] > 1.5


def test_drag_captures_a_rule_by_distances():
    setting = Setting(seeds=1, rounds=200, byzantine=9)
    made = nodes(setting, Drag(target=3.0), ResilientMTL(rule="distance"), ResilientMTL(rule="none"))
    states = run_nodes(made, 200)[: setting.honest]
    assert min(np.sum((state.x - setting.truth[0, rank]) ** 2) for rank, state in enumerate(states)) > 3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["constant", "drag", "pulse"])
def test_the_method_itself_is_the_reference_over_a_long_run(name):
    setting = Setting(seeds=1, rounds=800)
    states = run_nodes(nodes(setting, ATTACKS[name], ResilientMTL(), ResilientMTL(rule="none")), 800)
    distances = [np.sum((states[k].model.inner.w - setting.truth[0, k]) ** 2) for k in range(setting.honest)]
    assert np.allclose(distances, Oracle().run(setting, ATTACKS[name])[-1, 0], rtol=1e-6)
    assert max(distances) < 0.15


@pytest.mark.parametrize(
    "settings",
    [
        *({"rule": "best"}, {"score": "none"}, {"gamma": 0.0}, {"gamma": 1.5}, {"warm_up": -1}, {"start": -1.0}),
        *({"worst": -1.0}, {"guard": float("nan")}, {"f": -1}, {"step_size": "fast"}),
    ],
)
def test_a_wrong_setting_is_refused_with_its_name(settings):
    with pytest.raises(ConfigError, match=f"'resilient-mtl' (has )?{next(iter(settings))}"):
        ResilientMTL(**settings)
