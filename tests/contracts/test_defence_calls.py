"""The methods call their defences. Other tests show only that these defences work when they are called."""

from types import SimpleNamespace

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes import method as empirical_bayes
from dmtl.algorithms.auto.empirical_bayes import sealed
from dmtl.algorithms.auto.empirical_bayes.votes import VOTE_WIDTHS
from dmtl.algorithms.auto.median_pull.method import MedianPull
from dmtl.algorithms.auto.median_pull.probe import Probe
from dmtl.peer._training.probed import _ProbedTensors
from dmtl.runtime.simulated import run_nodes
from tests.contracts.test_minority import make_view


@pytest.mark.parametrize("rounds", [0, empirical_bayes.STAGE_ROUNDS])
def test_a_minority_that_alone_passes_the_screen_does_not_decide_the_hyperparameters(rounds):
    plan = dmtl.plan(dmtl.load({"topology": "complete", "algorithm": "empirical-bayes"}), ranks=7)
    node, *others = plan.nodes(range(7))
    state = (run_nodes([node, *others], rounds)[0] if rounds else node.start()).model._replace(trust=np.ones(6))
    false_vote = state.vote - 8 * VOTE_WIDTHS * (np.arange(len(VOTE_WIDTHS)) == 0)
    message = node.algorithm.send(state._replace(vote=false_vote), node.view)
    block = np.array([message] * 7)
    inbox = SimpleNamespace(messages=block[1:], flat=block.reshape(7, -1), valid=np.ones(6, bool), age=np.zeros(6))

    def count_moved_widths(attackers):
        mix = SimpleNamespace(
            trust=lambda: 1.0 * (np.arange(6) < attackers), reject=lambda _: None, _find_valid=lambda _: inbox.valid
        )
        agreed = node.algorithm.step(state, inbox, mix, node.task, node.view).relation
        return (state.vote[0] - agreed[0]) / VOTE_WIDTHS[0]

    assert count_moved_widths(2) < 1 < 7 < count_moved_widths(4)


@pytest.mark.parametrize(("attackers", "is_moved"), [(2, False), (5, True)])
def test_a_minority_whose_chunks_alone_arrive_does_not_move_a_training_loop(attackers, is_moved):
    rng = np.random.default_rng(0)
    models = rng.normal(size=600) + rng.normal(size=(7, 600))
    probe = Probe.from_initial_block(np.zeros(600), 6, has_checks=True, borrows=True)
    group = SimpleNamespace(_probes={0: probe}, _method=MedianPull(strength=1))
    inbox = SimpleNamespace(rows=[models], messages=models[1:, None], valid=np.arange(6) < attackers)
    pulled_chunk, _ = _ProbedTensors._pull_chunk(group, inbox, make_view(6), 0)
    assert group._probes[0].trust[:attackers].all()
    assert (pulled_chunk != models[0]).any() == is_moved


def test_a_ruined_gossip_does_not_reverse_the_model_of_the_sealed_records(monkeypatch):
    monkeypatch.setattr(sealed, "discount_model", lambda gossip, state, sealed_model, task: -1e6 * sealed_model)
    plan = dmtl.plan(dmtl.load({"data": "digits", "test": 0.9, "topology": "complete", "algorithm": "auto"}), ranks=5)
    for state in run_nodes(plan.nodes(range(5)), plan.config.rounds):
        assert state.model.caution == sealed.Caution.GOSSIP
        assert state.x @ state.model.sealed.model > 0
