"""Names from papers lead to dmtl's components, and never silently to something else."""

import pickle

import pytest

import dmtl
from dmtl.planner.choices.inferences import list_explanations
from dmtl.settings import registry
from dmtl.settings.aliases import ALIASES, MISSING_COMPONENTS, normalise_alias
from dmtl.settings.registry import BUILTIN, find_component
from dmtl.settings.settings import merge_options
from dmtl.settings.specs import make_from_spec
from dmtl.settings.translation import translate_alias
from tests.support import commands


def test_no_name_has_two_meanings():
    meanings = {(kind, normalise_alias(name)): name for kind in BUILTIN for name in BUILTIN[kind]}
    assert len(meanings) == sum(map(len, BUILTIN.values()))
    for row in (*ALIASES, *MISSING_COMPONENTS):
        for name in row.names.split():
            assert meanings.setdefault((row.kind, normalise_alias(name)), row.component) == row.component, (
                f"The name {name!r} is taken. If dmtl now has it, remove it from dmtl/settings/aliases.py."
            )


def test_every_alias_makes_its_component_and_states_the_difference():
    for row in ALIASES:
        component = find_component(row.kind, row.component.partition(":")[0])
        for name in row.names.split():
            spec = translate_alias(row.kind, {"name": name, **component.example})
            assert type(make_from_spec(row.kind, spec)) is component
            assert spec.sentence.startswith(f"{name!r} runs as")
            assert spec.sentence.endswith(row.difference)


def test_what_dmtl_lacks_is_refused():
    for row in MISSING_COMPONENTS:
        assert row.component in BUILTIN[row.kind]
        for name in row.names.split():
            with pytest.raises(dmtl.ConfigError, match=f"does not have the {row.kind} '{name}'"):
                make_from_spec(row.kind, translate_alias(row.kind, {"name": name}))


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ({"algorithm": "dsgd", "assignments": ("algorithm.momentum='0.5'",)}, {"algorithm": "diffusion:momentum=0.5"}),
        ({"algorithm": "BRIDGE:b=2,momentum=0"}, {"algorithm": "diffusion:momentum=0", "screen": "trimmed-mean:b=2"}),
        ({"algorithm": "bridge-k", "screen": "Krum:2"}, {"algorithm": "diffusion", "screen": "krum:2"}),
        ({"screen": "NNM:f=1+MultiKrum"}, {"screen": "nnm:f=1+multi-krum"}),
        ({"screen": "ARC"}, {"screen": "arc+average"}),
        ({"screen": "self_centered_clipping"}, {"screen": "self-centred-clipping"}),
        ({"topology": "fully connected"}, {"topology": "complete"}),
        ({"attack": "FOE:2"}, {"attack": "ipm:2"}),
        ({"attack": "NoiseAdversary:3"}, {"attack": "gaussian:3"}),
        ({"attack": "label flipping"}, {"poison": "label-flip"}),
        ({"attack": "label-flip"}, {"poison": "label-flip"}),
    ],
)
def test_an_alias_gives_the_configuration_of_the_component(written, meant):
    config = dmtl.load(merge_options({"byzantine": 1, **written}))
    assert config == dmtl.load({"byzantine": 1, **meant})
    assert list_explanations(pickle.loads(pickle.dumps(config)))


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"algorithm": "BRIDGE-K", "screen": "median"}, "includes the screen 'krum'"),
        ({"algorithm": "krum"}, "--screen krum"),
        ({"byzantine": 1, "attack": "sleeper:inner=foe"}, "Did you mean 'ipm'"),
        ({"byzantine": 1, "attack": "label-flip", "poison": "random-labels"}, "--poison label-flip"),
    ],
)
def test_a_name_that_cannot_be_taken_leads_to_the_right_one(settings, text):
    with pytest.raises(dmtl.ConfigError, match=text):
        dmtl.plan(dmtl.load(settings))


def test_the_component_of_another_package_keeps_its_name(monkeypatch):
    monkeypatch.setattr(registry, "_discover_plugins", lambda kind: {"dsgd": None})
    assert dmtl.Config(algorithm="dsgd").algorithm == {"name": "dsgd"}


def test_show_and_list_take_the_names_of_papers():
    assert commands.dmtl("show", "FOE").stdout.endswith(commands.dmtl("show", "ipm").stdout)
    assert commands.dmtl("list", "aggregators") == commands.dmtl("list", "screens")
