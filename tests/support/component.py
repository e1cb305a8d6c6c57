"""Say whether a new component is complete: ``python -m tests.support.component NAME``.

The command renews the pages that list components, and runs the linter and the tests that concern the component. These
are the cases that have its name, and the tests that use it or go through all components of its kind. They are found in
the sources of the tests, so a new test needs no mark. The module is also the pytest plug-in that selects them.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from benchmarks.harness import ONE_THREAD
from dmtl.settings.registry import BUILTIN

ROOT = Path(__file__).parents[2]
GENERAL_TESTS = (
    "tests/test_layers.py",
    "tests/test_rank_imports.py",
    "tests/settings/test_aliases.py::test_no_name_has_two_meanings",
    "tests/settings/test_registry.py::test_a_folder_lists_every_component_for_type_checkers_and_by_name",
    "tests/cli/test_width.py::test_an_output_fits[list]",
    "tests/docs/test_generated_pages.py",
    "tests/entry_points/test_random_configurations.py::test_no_random_configuration_ends_with_a_traceback",
)
"""The tests that any new module or name can break, although they do not read the registry themselves."""
METHOD_TESTS = ("tests/planner/test_screen_choices.py",)
"""The files whose cases come from a list of methods in another module."""


def find_kinds(name: str) -> list[str]:
    return [kind for kind in BUILTIN if name in BUILTIN[kind]]


def make_name_pattern(name: str) -> str:
    """Return a regular expression for a component's name and the name of its class."""
    words = [name, *(BUILTIN[kind][name].partition(":")[2] for kind in find_kinds(name))]
    return rf"(?<!\w)(?:{'|'.join(map(re.escape, words))})(?!\w)"


def make_use_pattern(name: str) -> str:
    """Return a regular expression for source code that uses a component, or lists the components of its kind."""
    kinds = "|".join(f'"{kind}"' for kind in find_kinds(name))
    listing = rf"(?:list_component_names|list_examples|BUILTIN|FAMILIES)[(\[](?:{kinds}|kind)"
    return f"{listing}|{make_name_pattern(name)}"


@cache
def find_users(path: Path, pattern: str) -> set[str]:
    """Return the functions and constants of a file that match a pattern, or that use another one that does.

    Decorators do not count, because a test with a case for each component needs to run only one of them.
    """
    lines = path.read_text("utf-8").splitlines()
    users = set()
    used_names = {}
    for node in ast.parse("\n".join(lines)).body:
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            names = [node.name]
            node.decorator_list = []
        elif isinstance(node, ast.Assign):
            names = [target.id for target in node.targets if isinstance(target, ast.Name)]
        else:
            continue
        words = frozenset(getattr(part, "id", None) or getattr(part, "arg", None) for part in ast.walk(node))
        used_names |= dict.fromkeys(names, words)
        if re.search(pattern, "\n".join(lines[node.lineno - 1 : node.end_lineno])):
            users.update(names)
    while further_users := {name for name in used_names.keys() - users if used_names[name] & users}:
        users |= further_users
    return users


def list_test_files(pattern: str) -> list[str]:
    paths = sorted(path for path in ROOT.glob("tests/**/test_*.py") if re.search(pattern, path.read_text("utf-8")))
    return [path.relative_to(ROOT).as_posix() for path in paths]


def concerns_component(item: pytest.Function, name: str) -> bool:
    """Return whether a test is needed although none of its cases has the component's name."""
    if item.nodeid.startswith(GENERAL_TESTS):
        return True
    kind = item.callspec.params.get("kind") if hasattr(item, "callspec") else None
    if item.get_closest_marker("slow") or (isinstance(kind, str) and kind in BUILTIN and name not in BUILTIN[kind]):
        return False
    return item.originalname in find_users(item.path, make_use_pattern(name))


def pytest_addoption(parser):
    parser.addoption("--component", help="run only the tests that concern this component")


def pytest_collection_modifyitems(config, items):
    name = config.getoption("--component")
    named_cases = {item for item in items if re.search(make_name_pattern(name), item.name.partition("[")[2])}
    covered_functions = {item.function for item in named_cases}
    other_items = {item for item in items if item.function not in covered_functions and concerns_component(item, name)}
    items[:] = [item for item in items if item in named_cases or item in other_items]


def run_python(*arguments: str) -> bool:
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, env=os.environ | ONE_THREAD).returncode == 0


def list_problems(name: str) -> list[str]:
    """Renew the pages and run all checks. Return a sentence for each that fails."""
    if not find_kinds(name):
        return [f"No component is called {name!r}. Add its name and its class to the __init__.py of its kind."]
    problems = []
    if not list_test_files(make_name_pattern(name)):
        problems.append(f"No test uses {name!r}. Add one that proves something about it.")
    for page in ("screens", "papers"):
        if not run_python(f"docs/site/{page}.py"):
            problems.append(f"docs/{page}.md could not be renewed. The last line of its traceback says why.")
    if not all([run_python("-m", "ruff", "check", "-q"), run_python("-m", "ruff", "format", "--check", "-q")]):
        problems.append("The linter or the formatter objects. 'make format' mends most of that.")
    files = {*list_test_files(make_use_pattern(name)), *(test.partition("::")[0] for test in GENERAL_TESTS)}
    files.update(METHOD_TESTS if "algorithm" in find_kinds(name) else ())
    options = ["-p", "tests.support.component", f"--component={name}", "-q", "--tb=short"]
    if not run_python("-m", "pytest", *options, *sorted(files)):
        problems.append("Tests have failed. Their messages above say what is missing.")
    return problems


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("Give the name of one component, as in 'python -m tests.support.component krum'.")
    if problems := list_problems(sys.argv[1]):
        sys.exit("\n".join(problems))
    print(f"{sys.argv[1]!r} is complete.")
