"""The runner in memory: the models of the bare rounds, and what it adds to them."""

from __future__ import annotations

import signal

import numpy as np
import pytest

from dmtl import CompatibilityError, DivergedError, load, plan
from dmtl.runtime.observers import Observer, RunWarning
from dmtl.runtime.runner import Runner
from dmtl.runtime.simulated import run_nodes


def planned(**settings):
    return plan(load({"data": "synthetic:rows=20,features=3", "ranks": 4, "rounds": 12, **settings}))


def models(states):
    return np.array([state.x for state in states])


def test_it_has_the_bits_of_the_bare_rounds_and_a_history_and_leaves_no_trace(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(signal, "signal", None)
    run_plan = planned(eval_every=5)
    outcome, nodes = Runner(run_plan, history=True).run(), [run_plan.node(rank) for rank in range(4)]
    assert np.array_equal(models(outcome.states), models(run_nodes(nodes, 12)))
    assert (outcome.reason, outcome.round, outcome.history["round"].tolist()) == ("rounds", 12, [0, 5, 10, 12])
    last = [node.task.loss(state.x) for node, state in zip(nodes, outcome.states, strict=True)]
    assert outcome.history["loss"][-1].tolist() == last
    assert (capfd.readouterr(), list(tmp_path.iterdir())) == (("", ""), [])


def test_it_goes_on_from_states_and_round_by_round():
    whole = models(Runner(planned()).run().states)
    assert np.array_equal(models(Runner(planned(), states=Runner(planned(rounds=5)).run().states).run().states), whole)
    with Runner(planned()) as runner:
        runner.open()
        for round in range(1, 13):
            runner.advance(round)
        assert np.array_equal(models(runner.finish().states), whole)


def test_observers_get_all_nodes_of_a_round_at_once():
    seen = []

    class Sizes(Observer):
        def on_evaluation(self, evaluation):
            seen.append((evaluation.round, len(evaluation.numbers)))

    Runner(planned(eval_every=6), observers=[Sizes()]).run()
    assert seen == [(0, 4), (6, 4), (12, 4)]


def test_a_loss_that_grows_without_bound_is_noticed_without_any_observer():
    with pytest.raises(DivergedError, match="whose loss has grown"):
        Runner(planned(algorithm="diffusion:step_size=3", rounds=60)).run()


def test_a_missed_goal_is_a_warning_of_its_own_category():
    outcome = Runner(planned(algorithm="diffusion", stop="settled=1e-9")).run()
    assert outcome.unconverged.startswith("did not terminate within 12 rounds")
    with pytest.warns(FutureWarning, match="did not terminate"):
        outcome.warn(FutureWarning)
    reached = Runner(planned(algorithm="diffusion", stop="settled=10%", rounds=500)).run()
    assert (reached.reason, reached.unconverged) == ("goal", "")


def test_the_warnings_of_the_plan_reach_the_line_of_the_caller():
    run_plan = planned(algorithm="trace-norm", byzantine=[{"count": 1, "attack": "silent"}])
    with pytest.warns(RunWarning, match="no defence") as caught:
        Runner(run_plan).run().warn()
    assert {warning.filename for warning in caught} == {__file__}


def test_checkpoints_without_a_folder_are_refused():
    with pytest.raises(CompatibilityError, match="needs a run folder"):
        Runner(planned(checkpoint_every=5)).run()
