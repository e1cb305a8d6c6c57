"""Names of components: the listing of each folder, lazy imports, installed packages, and wrong names."""

from __future__ import annotations

import ast
import subprocess
import sys
from dataclasses import dataclass
from importlib import import_module
from importlib.metadata import EntryPoint
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mixed
from dmtl.planner.plan import plan
from dmtl.screens import Median
from dmtl.settings import registry
from dmtl.settings.config import parse_config
from dmtl.settings.registry import FOLDERS, find_component, list_component_kinds, list_component_names
from tests import test_layers


def unshared() -> set[str]:
    """Return the public modules that no other folder imports, apart from the listing of components above them."""
    paths = test_layers.modules()
    shared = {
        imported
        for name, path in paths.items()
        for imported in test_layers.own(path, typing=True)
        if path.parent != paths[imported].parent and not imported.startswith(f"{name}.")
    }
    return {name for name, path in paths.items() if not path.name.startswith("_") and "._" not in name} - shared


@pytest.mark.parametrize("folder", FOLDERS)
def test_a_folder_lists_every_component_for_type_checkers_and_by_name(folder):
    package = import_module(f"dmtl.{folder}")
    directory = Path(dmtl.__file__).parent.joinpath(*folder.split("."))
    listed = {tuple(each.split(":")) for components in package.COMPONENTS.values() for each in components.values()}
    static = set()
    for node in ast.walk(ast.parse((directory / "__init__.py").read_text("utf-8"))):
        if isinstance(node, ast.ImportFrom) and node.module.startswith(f"{package.__name__}."):
            assert all(alias.name == alias.asname for alias in node.names), "a type checker takes it for private"
            static |= {(node.module.removeprefix(f"{package.__name__}."), alias.name) for alias in node.names}
    for module, name in listed - static:
        line = f"from {package.__name__}.{module} import {name} as {name}"
        pytest.fail(f"Add '{line}' under TYPE_CHECKING in the __init__.py of {package.__name__}.")
    assert sorted({name for _, name in static}) == package.__all__
    assert set(package.__all__) <= set(dir(package))
    for module, name in static:
        assert getattr(package, name) is getattr(import_module(f"{package.__name__}.{module}"), name)
    modules = {f"{folder}.{module}" for module, _ in listed}
    if folder != "network":  # which has other modules, and components in one of them
        homes = {module.rpartition(".")[0] for module in modules if ".auto." not in module}  # These hold parts.
        assert {name for name in unshared() if name.rpartition(".")[0] in homes} <= modules, (
            "list it, or make it private"
        )
    with pytest.raises(AttributeError, match="'Nothing'"):
        package.Nothing  # noqa: B018


def test_importing_the_folders_loads_neither_numpy_nor_a_component():
    code = f"import {', '.join(f'dmtl.{folder}' for folder in FOLDERS)}, sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    loaded = set(done.stdout.split())
    assert "dmtl.screens" in loaded
    assert not loaded & {"numpy", "networkx", "dmtl.screens.median"}


def test_wrong_names_are_refused_with_the_nearest_right_one():
    with pytest.raises(ConfigError, match=r"'trimed-mean'\. Did you mean 'trimmed-mean'"):
        find_component("screen", "trimed-mean")
    with pytest.raises(ConfigError, match="'skreen'"):
        list_component_names("skreen")


@dataclass(frozen=True)
class Keep:
    """Keep the local vector: a screen of another package, without the base class."""

    def __call__(self, rows, weights, memory, task, view):
        return Mixed(rows[0].copy(), weights[1:] * 0)


@pytest.fixture
def installed(monkeypatch):
    """``installed(name)`` adds ``Keep`` as another package would."""
    registry._discover_plugins.cache_clear()

    def install(name):
        points = {"dmtl.screens": (EntryPoint(name, f"{__name__}:Keep", "dmtl.screens"),)}
        monkeypatch.setattr(registry, "select_entry_points", lambda group: points.get(group, ()))

    yield install
    registry._discover_plugins.cache_clear()


def test_an_installed_package_adds_a_screen(installed):
    installed("keep")
    assert "keep" in list_component_names("screen")
    run = plan(parse_config({"data": "synthetic", "ranks": 4, "screen": "nnm:f=0+keep"}))
    assert run.config.screen[-1] == {"name": "keep"}
    assert not run.screen.linear
    rows = np.eye(3)
    node = run.node(0)
    mixed = run.screen(rows, np.full(3, 1 / 3), run.screen.init(node.task, node.view), node.task, node.view)
    np.testing.assert_array_equal(mixed.value, rows[0])


def test_an_installed_package_cannot_take_a_name_that_is_taken(installed):
    installed("median")
    assert find_component("screen", "median") is Median
    with pytest.raises(ConfigError, match=r"'median' of .*:Keep"):
        list_component_names("screen")


def test_each_kind_has_a_group_of_entry_points(monkeypatch):
    groups = []
    monkeypatch.setattr(registry, "select_entry_points", lambda group: groups.append(group) or ())
    for kind in list_component_kinds():
        assert registry._discover_plugins.__wrapped__(kind) == {}
    assert {"dmtl.features", "dmtl.weights", "dmtl.screens", "dmtl.pre_screens", "dmtl.algorithms"} <= set(groups)
    assert len(set(groups)) == len(list_component_kinds())
