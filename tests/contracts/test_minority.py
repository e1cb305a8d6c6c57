"""A filter before a vote does not turn a Byzantine minority into a majority.

The attackers pass the filter, and honest neighbours fail it. Only the attackers ask for a rise of coordinate 0.
Published rules are left out, because they stay as their papers have them.
"""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes.votes import VOTE_WIDTHS, aggregate_votes
from dmtl.algorithms.auto.median_pull.validated_pull import ValidatedPull
from dmtl.settings.specs import make_from_spec
from tests.algorithms.auto.median_pull.test_median_pull import make_sites

SHIFT = 1e-4
MINORITIES = [(3, 1), (6, 2), (9, 4)]
VOTING_METHODS = ["median-pull", "median-pull:checks=true", "median-pull:strength=1,checks=true,trust_majority=true"]


def make_view(neighbours):
    return dmtl.plan(dmtl.load({"topology": "complete"}), ranks=1 + neighbours).topology.view(0)


def measure_shift(spec, neighbours, attackers, fault):
    """Return the share of the attackers' shift that one round applies, if all honest neighbours have a ``fault``."""
    method = make_from_spec("algorithm", dmtl.load({"algorithm": spec}).algorithm)
    method = replace(method, steps=30, step_size=0.01)
    holds_out = getattr(method, "hold_out", 0)
    method = ValidatedPull(method) if holds_out else method
    view = make_view(neighbours)
    sites = make_sites()
    start = sites[0].start(np.random.default_rng(0))
    state, other_state = (method.init(start, site, view) for site in sites[:2])
    is_attacker = np.arange(neighbours) < attackers
    honest_models = {"unrelated": 2 * start - state.psi, "copy": state.psi}
    models = np.where(is_attacker[:, None], other_state.psi, honest_models.get(fault, other_state.psi))
    models[:, 0] = state.psi[0]
    inbox = SimpleNamespace(messages=models[:, None], valid=is_attacker | (fault != "lost"))
    mix = SimpleNamespace(trust=lambda: 1.0 * (is_attacker | (fault != "screened")))
    pulled = []
    for shift in (0, SHIFT):
        models[is_attacker, 0] += shift
        result = method.step(state, inbox, mix, sites[0], view)
        pulled.append(result.probes[0].start[0] if hasattr(result, "probes") else result.x[0])
    return (pulled[1] - pulled[0]) / SHIFT


@pytest.mark.parametrize(("neighbours", "attackers"), MINORITIES)
@pytest.mark.parametrize("fault", ["unrelated", "copy", "screened"])
@pytest.mark.parametrize("method", VOTING_METHODS)
def test_a_minority_that_alone_passes_the_checks_is_outvoted(method, fault, neighbours, attackers):
    assert measure_shift(method, neighbours, attackers, fault) == 0


@pytest.mark.parametrize(("neighbours", "attackers"), MINORITIES)
@pytest.mark.parametrize("method", VOTING_METHODS[1:])
def test_a_minority_whose_messages_alone_arrive_is_outvoted(method, neighbours, attackers):
    assert measure_shift(method, neighbours, attackers, "lost") == 0


@pytest.mark.parametrize("method", VOTING_METHODS)
def test_the_same_messages_from_a_majority_move_the_model(method):
    assert measure_shift(method, 6, 5, "screened") > 0.5


@pytest.mark.parametrize("fault", ["unrelated", "copy", "screened", "lost"])
@pytest.mark.parametrize("method", ["bounded-pull:strength=1", "median-pull:strength=1,checks=true,hold_out=0.2"])
def test_a_minority_has_no_more_than_its_share_of_a_mean(method, fault):
    assert measure_shift(method, 6, 2, fault) <= 1.01 * 2 / 7


@pytest.mark.parametrize(("neighbours", "attackers"), MINORITIES)
@pytest.mark.parametrize("vote", ["median", "anchored-median", "trimmed-mean:b={}"])
def test_the_neighbours_that_a_gate_rejects_still_outvote_a_minority(vote, neighbours, attackers):
    settings = {"topology": "complete", "algorithm": "diffusion", "screen": f"gate+{vote.format(attackers)}"}
    node = dmtl.plan(dmtl.load(settings), ranks=1 + neighbours).node(0)
    rows = np.zeros((1 + neighbours, node.task.dim))
    rows[1 : 1 + attackers, 0] = SHIFT
    rows[1 + attackers :, 1] = 10.0 ** np.arange(neighbours - attackers)
    result = node.screen(rows, node.view.weights, node.screen.init(node.task, node.view), node.task, node.view)
    assert not result.trust[1 + attackers :].any()
    assert result.value[0] == 0


@pytest.mark.parametrize(("neighbours", "attackers"), MINORITIES)
def test_a_minority_that_alone_is_trusted_moves_hyperparameters_by_less_than_a_width(neighbours, attackers):
    agreed = aggregate_votes(np.zeros(8), np.full((attackers, 8), 500.0), neighbours)
    np.testing.assert_allclose(agreed, attackers / (1 + attackers) * VOTE_WIDTHS)
