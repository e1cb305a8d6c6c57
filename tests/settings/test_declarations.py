"""Each setting is declared once, and entry points and digests follow that declaration."""

import inspect
from functools import partial

import msgspec
import pytest

import dmtl
from dmtl.inputs.declarations import DECLARATIONS, Changes, EntryPoint, list_refused_settings, list_settings
from dmtl.peer.join import build_settings
from dmtl.settings.config import Config, hash_config


def test_every_setting_has_a_declaration():
    assert DECLARATIONS.keys() == {*Config.__struct_fields__}, "add its row to dmtl/inputs/declarations.py"


@pytest.mark.parametrize(("setting", "value"), [("seed", 1), ("out", "x"), ("twin", False), ("pace", 1.0)])
@pytest.mark.parametrize("transport", ["simulated", "simulated-async"])
def test_a_digest_names_a_setting_only_where_it_changes_results(setting, value, transport):
    config = Config(transport=transport)
    is_named = hash_config(msgspec.structs.replace(config, **{setting: value})) != hash_config(config)
    is_timed = config.asynchronous and setting in list_settings(Changes.TIMING)
    assert is_named == (setting in list_settings(Changes.RESULTS) or is_timed)


@pytest.mark.parametrize(
    ("setting", "value"),
    [("dtype", "float32"), ("twin", "silent"), ("agreement", "trusting"), ("curve_rows", 5), ("test", 0.5)],
)
def test_a_loop_refuses_what_it_would_ignore(setting, value):
    assert setting in list_refused_settings(EntryPoint.LOOP)
    with pytest.raises(dmtl.ConfigError, match=f"{setting} is up to your own loop"):
        dmtl.join(**{setting: value})


def test_a_loop_may_be_told_to_leave_out_what_it_never_does():
    assert build_settings({"twin": False, "baseline": False}) == build_settings({})


def test_a_simulation_on_arrays_refuses_every_setting_that_is_not_declared_for_it():
    settings = {*list_refused_settings(EntryPoint.ARRAYS)} - inspect.signature(dmtl.simulate).parameters.keys()
    assert {"out", "tune", "checkpoint_every"} <= settings
    for setting in settings:
        with pytest.raises(dmtl.ConfigError, match=f"no argument '{setting}' for arrays"):
            dmtl.simulate(tasks=[([[1.0]], [1.0])] * 2, **{setting: getattr(Config(), setting)})


def test_a_loop_that_learns_alone_drops_only_the_settings_of_the_network():
    def train(**settings):
        with dmtl.join(method="local", **settings) as peer:
            return peer.rank

    assert dmtl.spawn(partial(train, topology="ring", link="drop=0.5", transport="async"), ranks=2) == [0, 1]
    with pytest.raises(dmtl.CompatibilityError, match=r"Use peer\.save"):
        dmtl.spawn(partial(train, checkpoint_every=5), ranks=2)
