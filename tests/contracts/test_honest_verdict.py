"""For every screen and every method with a defence, the default verdict agrees with a separate run without attack."""

import numpy as np
import pytest

import dmtl
from dmtl.settings.registry import find_component, list_component_names
from tests.contracts.test_forge import claims_a_defence

pytestmark = [pytest.mark.every_case, pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")]

COMMON = {"data": "synthetic:rows=30,features=3", "ranks": 8, "force": True, "baseline": False}
MAJORITY = 5
"""So many attackers break most screens."""
METHODS = {
    "network-lasso": "network-lasso:sigma=0.3,guard=1",  # A run without attackers would choose other values.
    "resilient-mtl": "resilient-mtl:warm_up=2",  # It uses no message in its warm-up.
}


def check_verdict(settings, attacker_count, attack="constant:value=1e3"):
    """Compare a verdict with a separate run, and return the factor by which the attack has raised the mean error."""
    attacked_settings = COMMON | settings | {"byzantine": [*range(attacker_count)], "attack": attack}
    attacked = dmtl.simulate("complete", **attacked_settings)
    defence = attacked.defence
    # The twin keeps the budget and the kind of scaling that the planner has chosen for these attackers.
    config = dmtl.plan(dmtl.load(attacked_settings | {"topology": "complete"})).config
    choices = {"screen": config.screen, "standardise": config.standardise}
    honest = dmtl.simulate("complete", **COMMON | settings | choices)
    errors, honest_errors = (run.history["test_rmse"][-1][attacker_count:] for run in (attacked, honest))
    influences = [entry.influence for entry in defence.ranks[attacker_count:]]
    assert defence.twin == "honest"
    assert [influence.error for influence in influences] == errors.tolist()
    assert [influence.silent_error for influence in influences] == honest_errors.tolist()

    ratio = errors.mean() / honest_errors.mean()
    if ratio > 2:
        assert defence.harm == "harmful", defence.sentence
        assert defence.verdict in ("harmful", "not bounded", "undefended"), defence.sentence
    if defence.verdict != "no way to act":
        assert (defence.harm != "none") == (ratio > 1.1 or np.any(errors > 2 * honest_errors)), defence.sentence
    if defence.verdict == "stopped":
        assert defence.harm == "none"
        assert not any(entry.weight for entry in defence.ranks[:attacker_count])
    return ratio


@pytest.mark.parametrize("name", list_component_names("screen"))
def test_the_verdict_on_a_screen_agrees_with_a_run_without_attack(name):
    screen = {"name": name, **find_component("screen", name).example}
    settings = {"algorithm": "laplacian:solver=gradient", "screen": [screen], "rounds": 4}
    check_verdict(settings, 1)
    ratio = check_verdict(settings, MAJORITY)
    assert ratio > 2 or name not in ("average", "median")


@pytest.mark.parametrize("name", [*filter(claims_a_defence, list_component_names("algorithm"))])
def test_the_verdict_on_a_method_agrees_with_a_run_without_attack(name):
    settings = {"algorithm": METHODS.get(name, name)} | ({} if name in ("auto", "mixed-model") else {"rounds": 10})
    check_verdict(settings, 1)
    check_verdict(settings, MAJORITY, "forge")
