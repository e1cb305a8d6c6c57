"""Every method beside silent ranks, under huge messages, and with ``--screen auto``; and its letter S in the list."""

from __future__ import annotations

from functools import cache

import numpy as np
import pytest

from dmtl import load
from dmtl.planner.derived.accepted import list_supported_options
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.runner import Runner
from dmtl.settings.families import DEFENDED_RELATIVES, get_family_name
from dmtl.settings.registry import BUILTIN, find_component

NETWORK = {"data": "synthetic:clusters=1,spread=0.2,rows=60,features=4", "ranks": 6, "topology": "complete"}
HONEST = [0, 1, 3, 4, 5]
HUGE = "constant:value=1e4"
"""Far beyond every model, and yet small enough to be a valid message."""
METHODS = sorted(set(BUILTIN["algorithm"]) - {"local"})


def plan_run(method, attack="", **settings):
    faults = {"byzantine": [2], "attack": attack} if attack else {}
    rounds = 0 if find_component("algorithm", method)().self_contained else 40  # Such a method knows its own length.
    settings.setdefault("stream", int(method == "hedged-stream"))
    return plan_for_runner(load({**NETWORK, "algorithm": method, "rounds": rounds, **faults, **settings}))


@cache
def measure_error(method, attack="", screen="average"):
    """Return the larger error of the final models and of those before personalising, which can hide a failed screen."""
    plan = plan_run(method, attack, screen=screen, eval_every=1000)
    history = Runner(plan, None, [], progress=False, history=True).run(judge=False).history
    metrics = ["test_rmse", "method_test_rmse"] if plan.config.personalise else ["test_rmse"]
    return np.max([np.mean(history[metric][-1, HONEST]) for metric in metrics])


@pytest.mark.parametrize("method", METHODS)
def test_a_silent_rank_costs_no_more_than_its_help(method):
    assert measure_error(method, "silent") <= 1.05 * max(measure_error(method), measure_error("local"))


@pytest.mark.parametrize("method", [name for name in METHODS if name not in DEFENDED_RELATIVES])
def test_a_defended_method_has_its_letter_and_withstands_a_huge_message(method):
    assert "screen" in list_supported_options(method)
    assert plan_run(method, HUGE, screen="auto").weakness == ""
    assert measure_error(method, HUGE, "auto") <= 1.1 * max(measure_error(method), measure_error("local"))


@pytest.mark.parametrize(("method", "relative"), DEFENDED_RELATIVES.items())
def test_any_other_method_warns_and_names_a_defended_one_of_its_family(method, relative):
    assert "screen" not in list_supported_options(method)
    assert relative not in DEFENDED_RELATIVES
    assert get_family_name("algorithm", relative) == get_family_name("algorithm", method)
    for attack, screen in (("", "auto"), (HUGE, "auto"), (HUGE, "average")):
        plan = plan_run(method, attack, screen=screen)
        plan.node(0)
        assert any(f"{relative!r} with --screen auto" in warning for warning in plan.warnings)


@pytest.mark.parametrize("method", [*METHODS, "local"])
def test_auto_takes_a_screen_or_rows_only_for_a_method_that_asks_it(method, monkeypatch):
    plan = plan_run(method, screen="auto", rounds=3)
    if plan.screen.linear:
        assert plan.config.held_out == plan_run(method, rounds=3).config.held_out
        return
    calls = []
    call = type(plan.screen).__call__
    monkeypatch.setattr(type(plan.screen), "__call__", lambda *given: calls.append(1) or call(*given))
    Runner(plan, None, [], progress=False).run(judge=False)
    assert calls


@pytest.mark.parametrize("method", ["famo", "aligned-mtl", "nash-mtl", "upgrad", "mgda-ub"])
def test_ranks_with_exact_sums_keep_one_model_beside_a_silent_rank_of_a_complete_graph(method):
    outcome = Runner(plan_run(method, "silent"), None, [], progress=False).run(judge=False)
    models = np.array([outcome.states[rank].x for rank in HONEST])
    assert np.ptp(models, axis=0).max() < 1e-9 < np.abs(models).max()


@pytest.mark.parametrize("method", ["pdmm", "dadmm", "mocha"])
def test_a_primal_dual_method_without_a_screen_names_its_own_defence(method):
    assert any("--screen auto turns its defence on" in warning for warning in plan_run(method, HUGE).warnings)
