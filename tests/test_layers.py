"""The order of the folders, what modules may use of each other, and what importing dmtl may cost."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any, NamedTuple

import pytest

PACKAGE = Path(__file__).parent.parent / "dmtl"
FOLDERS = (
    *("core", "inputs", "disclosure", "stats", "network", "data", "tasks", "screens", "attacks", "algorithms"),
    *("formats", "settings", "planner", "results", "runtime", "mpi", "api", "peer", "study", "cli"),
)
"""a folder imports from itself and from those before it"""
PLANNER_PARTS = (
    *("common", "checks", "stages", "preprocessing", "building", "screening", "choices", "checked_run", "draft"),
    *("defence", "refinements", "methods", "plan", "derived"),
)
"""the same holds for the folders and files of ``planner/``"""
APART = {"screens", "attacks", "algorithms", "tasks"}
"""kinds of components that know nothing of each other"""
IMPURE = {"os", "pathlib", "time", "logging", "json", "mpi4py", "matplotlib", "torch"}
NOT_OURS = (
    *("reader._dtype", "os._exit", "._make", "logger._version"),
    *("layer._buffers", "layer._parameters", "tensor._version"),
)
"""attributes of libraries that have the name of a private one of dmtl"""
PLAIN_RUN = (
    *(
        "cli.main",
        "cli._commands.runs",
        "cli.start",
        "cli._closing",
        "results.verdict.ending",
        "results.scores.baseline",
    ),
    *("mpi.backend", "mpi.sync", "runtime.local.backend", "data.synthetic", "tasks.least_squares"),
    *("algorithms.one_model.diffusion", "algorithms.one_model.pdmm", "algorithms.coupled.laplacian"),
    *("algorithms.coupled.local", "screens.trimmed_mean", "attacks.alie"),
)
"""the modules from which an attacked run of a gossip or primal-dual method loads all others"""
BEYOND_THE_CORE = re.compile(
    r"stats|api\.(?!simulate)|study|peer|data\.(tables|file)|results\.(models|report)"
    r"|planner\.methods\.(auto|directed|mixed_setup|sealed_setup|step_size)"
    r"|algorithms\.(?!common|consensus|coupled|one_model|wrappers($|\.until|\.wrapped))"
    r"|cli\.(_fit|_columns|_disclosure|_figures|_drawing|_trust|_commands\.(models|studies))"
    r"|cli\.(predict|study|report|leaderboard|reproduce|watch)"
)
"""statistics, reports, tables and other methods, which ARCHITECTURE.md lets a maintainer leave unread"""
WAYS_OUT_OF_THE_CORE = {
    "algorithms.coupled.local": {"algorithms.local_steps.steps"},
    "cli._closing": {"results.models.flagged"},
    "data.pool": {"data.tables.schema"},
    "planner.common.stored_inference": {"stats.mixed.coding", "data.tables.schema"},
    "planner.common.saved_models": {"data.tables.schema"},
    "settings.specs": {"algorithms.penalties.penalty"},
    "settings.user_code": {"algorithms.penalties.penalty"},
    "results.verdict.defence": {"results.models.fit_record", "results.models.summary"},
    "results.recorder": {"results.models.model_file"},
    "results.scores.reader": {"algorithms.wrappers._search_record"},
    "results.verdict.metrics": {"algorithms.regularised._screened.method"},
    "tasks._evidence": {"stats.linear.ridge_prior", "stats.linear.spectrum"},
}
"""the imports at the top of a file by which a plain run gets there; remove one if you can, and add none"""
LOADED_BEYOND_THE_CORE = """
algorithms._alone algorithms._relay algorithms._relay.limit algorithms._relay.seal
algorithms.auto algorithms.auto.empirical_bayes algorithms.auto.empirical_bayes.averaging
algorithms.auto.empirical_bayes.candidates algorithms.auto.empirical_bayes.judging
algorithms.auto.empirical_bayes.numbers algorithms.auto.empirical_bayes.records algorithms.auto.empirical_bayes.rows
algorithms.local_steps algorithms.local_steps.steps algorithms.penalties
algorithms.penalties.penalty algorithms.regularised algorithms.regularised._screened
algorithms.regularised._screened.method algorithms.wrappers._search_record data.tables data.tables._formula
data.tables._formula.bases data.tables._formula.expressions data.tables._formula.terms data.tables._labels
data.tables._labels.codebook data.tables.schema results.models results.models.fit_record results.models.flagged
results.models.model_choice results.models.model_file results.models.summary stats stats.linear
stats.linear.classifier stats.linear.numerics stats.linear.posterior stats.linear.ridge_prior stats.linear.spectrum
stats.linear.task_posterior stats.mixed stats.mixed.coding stats.mixed.counts stats.mixed.likelihoods
stats.mixed.marginal stats.mixed.scaled_classifier stats.mixed.screen stats.mixed.summary
"""
"""all such modules that a plain attacked run of a classifier loads, by whatever import; the same rule holds"""


@cache
def modules() -> dict[str, Path]:
    """Every module of the package by its name without ``dmtl.``"""
    paths = {path.relative_to(PACKAGE).with_suffix(""): path for path in PACKAGE.rglob("*.py")}
    return {".".join(key.parts).removesuffix(".__init__"): path for key, path in paths.items()}


@cache
def import_statements(path: Path) -> list[tuple[str, bool, bool]]:
    """Each name that a file imports, whether that happens at its top level, and whether for type checkers alone."""

    def visit(statements: list[Any], top_level: bool, typing: bool) -> Iterator[tuple[str, bool, bool]]:
        for node in statements:
            if isinstance(node, ast.Import):
                yield from ((alias.name, top_level, typing) for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module:
                names = (node.module, *(f"{node.module}.{alias.name}" for alias in node.names))
                yield from ((name, top_level, typing) for name in names)
            is_guard = isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)
            yield from visit(getattr(node, "body", []), is_guard, typing or is_guard)
            for block in ("orelse", "handlers", "finalbody", "cases"):
                yield from visit(getattr(node, block, []), False, typing)

    return list(visit(ast.parse(path.read_text("utf-8")).body, True, False))


def imports(path: Path, anywhere: bool = True, typing: bool = False) -> set[str]:
    """Modules that a file imports; ``anywhere``: also inside functions; ``typing``: also for type checkers alone."""
    statements = import_statements(path)
    return {
        name for name, top_level, for_typing in statements if (anywhere or top_level) and (typing or not for_typing)
    }


def own(path: Path, anywhere: bool = True, typing: bool = False) -> set[str]:
    """Modules of the package that a file imports."""
    return {name[5:] for name in imports(path, anywhere, typing) if name.startswith("dmtl.")} & modules().keys()


def test_folders_import_only_from_those_before_them():
    for name, path in modules().items():
        mine = name.split(".")[0]
        for other in own(path, typing=True) if mine in FOLDERS else ():
            theirs = other.split(".")[0]
            if theirs in FOLDERS:
                assert FOLDERS.index(theirs) <= FOLDERS.index(mine), f"{name} imports {other}"
                assert not ({mine, theirs} <= APART and mine != theirs), f"{name} imports {other}"


def test_parts_of_the_planner_import_only_from_those_before_them():
    """Imports inside functions and for type checkers count."""
    parts = {name: name.split(".")[1] for name in modules() if name.startswith("planner.")}
    assert set(parts.values()) == set(PLANNER_PARTS)
    for name, part in parts.items():
        for other in own(modules()[name], typing=True) & parts.keys():
            assert PLANNER_PARTS.index(parts[other]) <= PLANNER_PARTS.index(part), f"{name} imports {other}"


def test_no_modules_import_each_other_in_a_circle():
    """Imports inside functions and for type checkers count. A listing names its components for the latter only."""
    listings = {name for name, path in modules().items() if path.name == "__init__.py"}
    graph = {name: own(path, typing=name not in listings) - {name} for name, path in modules().items()}
    TopologicalSorter(graph).prepare()


def test_a_plain_run_leaves_the_core_only_by_the_listed_imports():
    """This follows the imports at the top of each file. The next test finds those inside functions."""
    reached, pending, ways_out = set(), set(PLAIN_RUN), {}
    while pending:
        name = pending.pop()
        reached.add(name)
        imported = own(modules()[name], anywhere=False)
        if beyond := set(filter(BEYOND_THE_CORE.match, imported)):
            ways_out[name] = beyond
        pending |= {*imported, name.rpartition(".")[0] or name} - beyond - reached
    assert ways_out == WAYS_OUT_OF_THE_CORE


def test_a_real_run_loads_only_the_listed_modules_beyond_the_core(tmp_path):
    code = "import atexit, sys; atexit.register(lambda: print(*sys.modules)); from dmtl.__main__ import main; main()"
    words = "run --data digits --ranks 6 --topology complete --byzantine 1 --screen trimmed-mean"
    command = [sys.executable, "-c", code, *words.split(), "--rounds", "3", "--out", str(tmp_path / "run")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr
    loaded = {name[5:] for name in done.stdout.splitlines()[-1].split() if name.startswith("dmtl.")}
    assert set(filter(BEYOND_THE_CORE.match, loaded)) == set(LOADED_BEYOND_THE_CORE.split())


def library() -> dict[str, Path]:
    return {name: path for name, path in modules().items() if name.split(".")[0] not in ("cli", "__main__")}


def calls(path: Path) -> set[str]:
    return {ast.unparse(node.func) for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)}


def test_only_the_command_line_imports_the_command_line_or_prints():
    for name, path in library().items():
        assert not {other for other in own(path, typing=True) if other.split(".")[0] in ("cli", "__main__")}, name
        prints_terms = name == "data._fetching"  # Whoever downloads a set must see its terms, in Python too.
        assert prints_terms or not calls(path) & {"print", "click.echo", "click.secho"}, name


class Class(NamedTuple):
    name: str
    bases: frozenset[str]
    private: frozenset[str]
    """its private methods and fields, and the private attributes that it sets on ``self``"""


class Usage(NamedTuple):
    classes: list[Class]
    foreign: set[tuple[str, str]]
    """object and name of each private attribute that is used on something else than ``self``"""
    discarded: list[str]
    """statements that read a value and throw it away"""


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__")


def describe_class(definition: ast.ClassDef) -> Class:
    names = {node.name for node in definition.body if isinstance(node, ast.FunctionDef)}
    names |= {ast.unparse(node.target) for node in definition.body if isinstance(node, ast.AnnAssign)}
    names |= {ast.unparse(node.targets[0]) for node in definition.body if isinstance(node, ast.Assign)}
    for node in ast.walk(definition):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self":
            names.add(node.attr)
    bases = (ast.unparse(base).partition("[")[0].rpartition(".")[2] for base in definition.bases)
    return Class(definition.name, frozenset(bases), frozenset(filter(is_private, names)))


@cache
def read_usage(path: Path) -> Usage:
    usage = Usage([], set(), [])
    for node in ast.walk(ast.parse(path.read_text("utf-8"))):
        match node:
            case ast.Attribute(owner, name) if is_private(name):
                if ast.unparse(owner) not in ("self", "cls", "super()"):
                    usage.foreign.add((ast.unparse(owner), name))
            case ast.ClassDef():
                usage.classes.append(describe_class(node))
            case ast.Assign([ast.Name("_")]) | ast.Expr(ast.Attribute()):
                usage.discarded.append(ast.unparse(node))
    return usage


def test_no_property_is_read_for_its_side_effect():
    assert not [(name, text) for name, path in modules().items() for text in read_usage(path).discarded]


def test_no_module_uses_the_private_attributes_of_another():
    """A module may use those of its own classes and their bases, and the hooks of the base classes in ``core/``."""
    classes = {name: read_usage(path).classes for name, path in modules().items()}
    every = [one for group in classes.values() for one in group]

    def with_inherited(one: Class) -> frozenset[str]:
        bases = one.bases - {one.name}
        return one.private.union(*(with_inherited(base) for base in every if base.name in bases))

    base_names = {name for one in every for name in one.bases}
    in_core = [one for name in classes if name.startswith("core.") for one in classes[name]]
    hooks = {name for one in in_core if one.name in base_names for name in one.private}
    private = {name for one in every for name in one.private} - hooks
    uses = set()
    for module, path in modules().items():
        forbidden = private.difference(*map(with_inherited, classes[module]))
        uses |= {f"{module}: {owner}.{name}" for owner, name in read_usage(path).foreign if name in forbidden}
        imported = {name[5:] for name in imports(path, typing=True) if name.startswith("dmtl.")} - modules().keys()
        uses |= {f"{module}: {name}" for name in imported if is_private(name.rpartition(".")[2])}
    assert not {use for use in uses if not use.endswith(NOT_OURS)}


def test_what_computes_touches_no_file_clock_or_network():
    reads_files = {"network.generators.files", "network.time_varying.file"}
    for name, path in modules().items():
        if name.split(".")[0] in {"core", "disclosure", "network", "tasks", *APART} - {"data"}:
            allowed = {"os", "pathlib"} if name in reads_files else {"torch"} if name == "tasks._torch_model" else set()
            assert not {module.split(".")[0] for module in imports(path)} & (IMPURE - allowed), name


def test_mpi_and_torch_are_imported_in_one_place_each_and_torch_for_loops_of_ones_own_and_published_networks():
    for name, path in modules().items():
        known = {module.split(".")[0] for module in imports(path, anywhere=name != "tasks._torch_model")}
        assert "torch" not in known or name.startswith(("peer.", "study.published._")), name
        assert "mpi4py" not in known or name.startswith("mpi."), name


@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("dmtl", {"numpy", "networkx", "mpi4py", "scipy", "matplotlib", "sklearn", "torch", "click", "msgspec"}),
        ("dmtl.cli.main", {"numpy", "networkx", "mpi4py", "scipy", "matplotlib", "sklearn", "torch", "rich"}),
        ("dmtl.cli.start", {"mpi4py", "scipy.optimize", "matplotlib", "sklearn", "torch", "pandas", "rich"}),
    ],
)
def test_imports_load_no_more_than_they_need(module, unwanted):
    code = f"import {module}; import sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-Werror", "-c", code], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert not unwanted & set(done.stdout.split())


def test_everything_that_the_package_offers_is_there():
    import dmtl

    assert sorted(dmtl.__all__) == dmtl.__all__
    for name in dmtl.__all__:
        assert getattr(dmtl, name) is not None
    with pytest.raises(AttributeError, match="no attribute 'trainer'"):
        _ = dmtl.trainer
