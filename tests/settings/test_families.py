"""Families of components, and what ``dmtl list algorithms`` says that a method accepts."""

import json
import re
from types import MappingProxyType

import pytest

from dmtl.core.errors import ConfigError
from dmtl.peer.join import resolve_method
from dmtl.planner.derived.accepted import OWN_LOOP, list_supported_options
from dmtl.settings import registry
from dmtl.settings.families import FAMILIES, RECOMMENDED, list_families
from dmtl.settings.registry import BUILTIN
from tests.support.commands import dmtl

FLAGS = {"screen": "--screen=auto", "compression": "--compress=float32", "lossy links": "--link=drop=0.3"}


@pytest.fixture(scope="module")
def methods():
    return {
        component["name"]: component
        for component in json.loads(dmtl("list", "algorithms", "--json").stdout)["algorithm"]
    }


@pytest.mark.parametrize("kind", FAMILIES)
def test_every_built_in_component_is_in_one_family(kind):
    members = [name for family in FAMILIES[kind] for name in family.members]
    assert [name for name in BUILTIN[kind] if members.count(name) != 1] == [], (
        "Name the component in exactly one family in dmtl/settings/families.py."
    )


def test_a_component_of_another_package_comes_last(monkeypatch):
    extended = {**BUILTIN["algorithm"], "added": BUILTIN["algorithm"]["diffusion"]}
    monkeypatch.setattr(registry, "BUILTIN", MappingProxyType({**BUILTIN, "algorithm": extended}))
    assert list_families("algorithm")[-1][::2] == ("others", ("added",))


def test_the_list_and_its_json_agree_and_recommended_methods_lead_their_families(methods):
    listed, family, leading = [], "", True
    for line in dmtl("list", "algorithms").stdout.splitlines():
        if heading := re.match(r"algorithm, ([^:]+):", line):
            family, leading = heading[1], True
        elif row := re.match(r"  (\S+)( \*)? +([SCLO-]{4})  ", line):
            name, marked, letters = row.groups()
            component = methods[name]
            assert (component["family"], component["recommended"]) == (family, bool(marked))
            assert letters.replace("-", "") == "".join(option[0].upper() for option in component["accepts"])
            assert leading or not marked
            leading = bool(marked)
            listed.append(name)
    assert sorted(listed) == list(methods)
    assert {name for name in methods if methods[name]["recommended"]} == set(RECOMMENDED) & methods.keys()


@pytest.mark.parametrize("method", ["trace-norm", "laplacian", "network-lasso", "gradient-tracking", "resilient-mtl"])
def test_a_method_accepts_an_option_if_a_run_with_it_ends_without_a_further_warning(method, methods, tmp_path):
    def run(*flags):
        given = ["--data", "synthetic", "--ranks", "5", "--topology", "complete", "--rounds", "60", "--overwrite"]
        done = dmtl("run", *given, "--algorithm", method, "--out", str(tmp_path), *flags)
        return done.code, done.stderr.count("dmtl: warning")

    plain = run()
    assert plain[0] == 0
    accepted = [option for option in methods[method]["accepts"] if option != "own loop"]  # which the next test tries
    assert [option for option, flag in FLAGS.items() if run(flag) == plain] == accepted


def test_the_methods_for_an_own_loop_are_those_that_join_takes(methods):
    def joins(name):
        try:
            return resolve_method(name) is not None
        except ConfigError:
            return False

    looping = [name for name, component in methods.items() if OWN_LOOP in component["accepts"]]
    assert "local-gossip" in looping
    assert looping == [name for name in methods if joins(name)]


def test_a_method_without_messages_accepts_no_option():
    assert list_supported_options("local") == list_supported_options("central-fista") == []
