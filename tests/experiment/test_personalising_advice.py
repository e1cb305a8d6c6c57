"""The advice to personalise, which has only the stored settings, agrees with the planner."""

import msgspec
import pytest

import dmtl
from dmtl.experiment._personalising import can_advise
from dmtl.experiment.registry import BUILTIN

SETTINGS = {"data": "synthetic:features=3,rows=20", "ranks": 4, "topology": "complete", "rounds": 5}
VARIANTS = ("trace-norm:screened=true", "private-coordinate-descent:epsilon=1,step_size=0.1", "drom:sums=local,clip=1")


def can_personalise(method):
    try:
        dmtl.plan(dmtl.load(SETTINGS | {"algorithm": method, "personalise": True}))
    except dmtl.CompatibilityError:
        return False
    return True


@pytest.mark.parametrize("method", [*BUILTIN["algorithm"], *VARIANTS])
def test_personalising_is_advised_exactly_where_the_planner_allows_it(method):
    stored = msgspec.to_builtins(dmtl.plan(dmtl.load(SETTINGS | {"algorithm": method})).config)
    assert can_advise(stored) == can_personalise(method)


@pytest.mark.parametrize("setting", ["name", "penalty"])
def test_the_advice_loads_no_code_that_the_stored_settings_name(setting, tmp_path):
    source = tmp_path / "own.py"
    source.write_text(f"open({str(tmp_path / 'loaded')!r}, 'w').close()")
    algorithm = {"name": "smtl"} | {setting: f"{source}:Own"}
    assert can_advise({"algorithm": algorithm, "task": {"name": "least-squares"}})
    assert not (tmp_path / "loaded").exists()
