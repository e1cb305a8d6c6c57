"""The advice to personalise, which has only the stored settings, agrees with the planner."""

import msgspec
import pytest

import dmtl
from dmtl.results.verdict.advice import advise_if_worse_than_alone
from dmtl.settings.registry import BUILTIN

SETTINGS = {"data": "synthetic:features=3,rows=20", "ranks": 4, "topology": "complete", "rounds": 5}
VARIANTS = ("trace-norm:screened=true", "private-coordinate-descent:epsilon=1,step_size=0.1", "drom:sums=local,clip=1")


def can_personalise(method):
    try:
        dmtl.plan(dmtl.load(SETTINGS | {"algorithm": method, "personalise": True}))
    except dmtl.CompatibilityError:
        return False
    return True


@pytest.mark.parametrize("method", [*sorted(BUILTIN["algorithm"].keys() - {"hedged-stream"}), *VARIANTS])
def test_personalising_is_advised_exactly_where_the_planner_allows_it(method):
    stored = msgspec.to_builtins(dmtl.plan(dmtl.load(SETTINGS | {"algorithm": method})).config)
    is_recorded = stored["planning"].get("can_personalise", False)
    assert is_recorded == can_personalise(method)


@pytest.mark.parametrize(
    ("change", "is_advised"),
    [
        ({}, True),
        ({"personalise": True}, False),
        ({"features": "rbf:4300"}, False),
        ({"algorithm": "trace-norm", "stop": "gap=1e-3"}, False),
    ],
)
def test_the_advice_follows_the_record_of_the_planner(change, is_advised):
    stored = msgspec.to_builtins(dmtl.plan(dmtl.load(SETTINGS | {"algorithm": "diffusion"} | change)).config)
    assert ("--personalise" in advise_if_worse_than_alone(stored, False, False)) == is_advised


def test_a_run_that_had_the_automatic_screen_is_not_advised_it_alone():
    stored = {"algorithm": {"name": "own.py:Method"}, "task": {"name": "hinge"}}
    assert advise_if_worse_than_alone(stored, True, False) == "Try --screen auto."
    stored["planning"] = {"auto_defence": ["own.py:Method", "average"]}
    assert advise_if_worse_than_alone(stored, True, False) == "Try --algorithm laplacian --screen auto."


@pytest.mark.parametrize("setting", ["name", "penalty"])
def test_the_advice_loads_no_code_that_the_stored_settings_name(setting, tmp_path):
    source = tmp_path / "own.py"
    source.write_text(f"open({str(tmp_path / 'loaded')!r}, 'w').close()")
    algorithm = {"name": "smtl"} | {setting: f"{source}:Own"}
    stored = {"planning": {"can_personalise": True}, "algorithm": algorithm, "task": {"name": "least-squares"}}
    assert "--personalise" in advise_if_worse_than_alone(stored, False, False)
    assert not (tmp_path / "loaded").exists()
