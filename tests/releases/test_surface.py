"""What any release offered by name is still there, with its parameters and defaults."""

from __future__ import annotations

import dataclasses
import pickle
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from dmtl.legacy import FormerInterfaceWarning, paths
from dmtl.legacy._names import FORMER_NAMES

import dmtl
from dmtl.experiment.registry import find_component
from tests.releases.surface import add_release, breaks, exists, look_up_used, releases, surface

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.legacy.FormerInterfaceWarning")
LINES = (Path(__file__).parent / "superseded.txt").read_text().splitlines()


def test_every_break_of_a_release_is_a_choice_of_the_second_one_or_is_listed():
    known, now = list(releases().values()), surface(inherited=True)
    now |= {key: None for was in known for key in was if key.startswith("module ") and exists(key.split()[1])}
    now |= look_up_used({key.split()[1] for was in known for key in was if key.startswith("used ")})
    found = set()
    for place, was in enumerate(known):
        # Only the first two releases contradict each other; a later one cannot excuse its own breaks.
        chosen = {change for newer in known[place + 1 : 2] for change in breaks(was, newer)}
        found |= {change for change in breaks(was, now) if change.endswith("is gone") or change not in chosen}
    assert found == {line for line in LINES if line and not line.startswith("#")}


def test_surfaces_are_rebuilt_from_their_differences(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.releases.surface.FOLDER", tmp_path)
    first = {"kept": ["a"], "changed": [], "lost": None}
    second = {"kept": ["a"], "changed": None, "new": []}
    surfaces = {"0.9.0": first, "0.10.0": second, "0.10.1": second, "1.0.0": first}
    for version, entries in surfaces.items():
        add_release(version, entries)
    assert releases() == surfaces
    assert [path.name for path in tmp_path.iterdir() if "kept" in path.read_text()] == ["01-0.9.0.json"]


def test_no_public_module_is_added_to_those_of_release_0_3_0():
    root = Path(dmtl.__file__).parent
    files = (path.relative_to(root).with_suffix("") for path in root.rglob("*.py"))
    modules = {".".join(("dmtl", *file.parts)).removesuffix(".__init__") for file in files}
    public = {module for module in modules if "._" not in module and not module.startswith("dmtl.legacy")}
    released = releases()["0.3.0"]
    added = sorted(module for module in public if f"module {module}" not in released)
    assert not added, "begin the names of new modules with an underscore"


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        (["a", "b=1", "c=3", "*", "k=2", "more=0"], set()),
        (["a=0", "b=1", "k=2"], set()),
        (["a", "b=1", "*", "new=2", "~", "k"], set()),
        (["a", "b=1"], {"f: k is gone"}),
        (["a", "b=2", "*", "k=2"], {"f: b has the default 2, not 1"}),
        (["a", "b", "*", "k=2"], {"f: b has the default None, not 1"}),
        (["a", "c=0", "b=1", "*", "k=2"], {"f: b has the place 3, not 2"}),
        (["a", "b=1", "*", "k=2", "c"], {"f: c is required"}),
    ],
)
def test_additions_are_no_breaks_and_other_changes_are(now, expected):
    assert breaks({"f": ["a", "b=1", "*", "k=2"]}, {"f": now, "g": None}) == expected


def test_a_lost_name_and_a_new_abstract_method_are_breaks():
    was = {"f": None, "C as a base": ["*", "step"]}
    assert breaks(was, {"C as a base": ["*", "init", "step"]}) == {"f is gone", "C as a base: init is required"}


def test_each_former_path_is_the_module_of_its_successor_and_hides_no_file():
    root = Path(dmtl.__file__).parent
    for former in paths.MOVED:
        place = root.joinpath(*former.split("."))
        assert not place.with_suffix(".py").exists(), former
        assert not (place / "__init__.py").exists(), former
        assert exists(f"dmtl.{paths.resolve_module_path(former)}"), former
    for former in ("errors", "penalties.norms", "graphs.common", "capabilities.tasks", *paths.MOVED_NAMES):
        module = import_module(f"dmtl.{former}")
        assert module is import_module(f"dmtl.{paths.resolve_module_path(former)}")
        assert module.__spec__.name == module.__name__ != f"dmtl.{former}"
        assert all(hasattr(module, name) for name in paths.MOVED_NAMES.get(former, ()))
    with pytest.raises(ModuleNotFoundError, match=r"dmtl\.penalties\.nothing"):
        import_module("dmtl.penalties.nothing")


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("_auto.mixed.method", "Auto"),
        ("_auto.wide.empirical_bayes", "EmpiricalBayes"),
        ("_auto.networks._median_pull", "MedianPull"),
        ("bayes.empirical_bayes", "EmpiricalBayes"),
        ("coupled._median_pull", "MedianPull"),
    ],
)
def test_a_pickle_finds_a_method_under_the_path_that_a_release_wrote(module, name):
    pickled_class = f"cdmtl.algorithms.{module}\n{name}\n.".encode()
    assert pickle.loads(pickled_class) is getattr(import_module("dmtl.algorithms"), name)


def test_each_former_name_in_a_module_warns_and_gives_its_successor():
    code = """
import importlib.machinery, sys, warnings
from dmtl.legacy._names import FORMER_NAMES
assert {path.partition(".")[0] for path in FORMER_NAMES if f"dmtl.{path}" in sys.modules} <= {"legacy", "core"}
assert [path for path in FORMER_NAMES if path.startswith("core") and f"dmtl.{path}" in sys.modules] == ["core.lazy"]
for path, successors in FORMER_NAMES.items():
    module = importlib.import_module(f"dmtl.{path}")
    assert type(module.__loader__) is importlib.machinery.SourceFileLoader and not hasattr(module, "nothing")
    for former, successor in successors.items():
        with warnings.catch_warnings(record=True) as caught:
            assert getattr(module, former) is getattr(module, successor)
        print(*(warning.message for warning in caught))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.splitlines() == [
        f"dmtl.{path}.{former} is deprecated. Use dmtl.{path}.{successor}."
        for path, successors in FORMER_NAMES.items()
        for former, successor in successors.items()
    ]


def test_a_module_that_moves_again_is_found_by_all_its_paths(monkeypatch):
    monkeypatch.setitem(paths.MOVED, "first", "second")
    monkeypatch.setitem(paths.MOVED, "second", "screens")
    monkeypatch.setitem(paths.MOVED, "screens.middle", "screens.median")
    assert paths.resolve_module_path("first.middle") == "screens.median"
    monkeypatch.setitem(paths.MOVED, "middle", "first.middle")
    with pytest.warns(FormerInterfaceWarning, match=r"dmtl\.middle is deprecated\. Use dmtl\.screens\.median\."):
        module = import_module("dmtl.middle")
    del sys.modules["dmtl.middle"], dmtl.middle
    assert module is import_module("dmtl.screens.median")


def test_a_script_is_warned_at_its_own_lines_and_only_of_what_is_former():
    code = "import dmtl; dmtl.Mixed, dmtl.run\nimport dmtl.types\nfrom dmtl.capabilities import Smooth\nimport dmtl.rng"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert [(line.split(":")[1], line.split("Use ")[1]) for line in done.stderr.splitlines() if "Use " in line] == [
        ("2", "dmtl.core.types."),
        ("3", "the base classes in dmtl.core.task and dmtl.core.types."),
        ("3", "dmtl.core.task.Smooth."),
        ("4", "dmtl.core.random."),
    ]


def test_methods_keep_the_members_that_only_tests_read_with_their_released_values():
    code = (
        "from dmtl.algorithms import DROM, MOCHA, Collaborative\n"
        "print(MOCHA().unpenalised, DROM.sublinear, MOCHA.sublinear, Collaborative(gossip=True).uses_rank_numbers)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "{'strength': 0.0} True False True\n"
    assert "Method.unpenalised is deprecated" in done.stderr


def test_a_package_that_was_a_module_and_the_conditions_of_a_plan_keep_their_former_names():
    code = (
        "from dmtl.algorithms.local_steps import adam, common_step, descent, near, shorter, steady_adam, steps_of\n"
        "import dmtl\n"
        "links = dmtl.plan(dmtl.Config(ranks=4, link='age=2')).conditions\n"
        "assert (links.age, links.connected, links.reach) == (links.find_age, links.is_connected, links.max_lookback)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert len({line for line in done.stderr.splitlines() if "is deprecated" in line}) == 10


@pytest.mark.skipif(sys.version_info < (3, 11, 4), reason="dataclasses replaces __setstate__")
def test_the_pickle_of_a_release_gives_each_setting_its_value_or_its_default():
    layouts = {(key, *names) for was in releases().values() for key, names in was.items() if key.startswith("pickle ")}
    # The second release has put another setting in the place of merge_from, so their pickles cannot be told apart.
    layouts.remove(("pickle algorithm fedspd", "components", "step_size", "epochs", "merge_from", "spread"))
    for key, *former_names in layouts:
        component = object.__new__(find_component(*key.removeprefix("pickle ").rsplit(" ", 1)))
        names = [getattr(component, "_former_keywords", {}).get(name, name) for name in former_names]
        component.__setstate__(names)  # Each setting has its own name as its value.
        for field in dataclasses.fields(component):
            assert getattr(component, field.name) == (field.name if field.name in names else field.default), key
