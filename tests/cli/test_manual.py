"""``dmtl list`` and ``dmtl show``: manual pages made from docstrings and settings, for every registered component."""

import json
import re
import shlex
import sys
from types import MappingProxyType

import pytest

from dmtl.cli._commands.runs import run
from dmtl.cli._console import format_bytes, format_ranks, print_table
from dmtl.cli._docstrings import parse_kind, read_page
from dmtl.cli.main import cli
from dmtl.cli.options import make_settings_reader
from dmtl.cli.show import KNOWLEDGE, NEEDS, format_example
from dmtl.core.types import Needs
from dmtl.network.generators.files import find_bundled_graphs
from dmtl.planner.plan import plan
from dmtl.settings import registry
from dmtl.settings.config import parse_config
from dmtl.settings.families import RECOMMENDATIONS
from dmtl.settings.registry import get_import_path, list_component_kinds, list_component_names
from dmtl.settings.specs import get_setting_types
from tests.support.commands import dmtl

SWITCHES_OF_STORED_RUNS = {("file", "by_type"), ("file", "guessed")}


def output(*arguments):
    done = dmtl(*arguments)
    assert done.code == 0, done.stderr
    return done.stdout


@pytest.fixture
def foreign(monkeypatch, tmp_path):
    """Register a screen whose module needs a missing package, and one whose module is missing."""
    source = (
        "import no_such_package_anywhere\n\n\nclass Sieve:\n"
        '    """A sieve: it keeps small vectors.\n\n    Long story.\n    """\n\n'
        "    linear: ClassVar[bool] = False\n    mesh: float\n"
        '    """width of a hole"""\n    layers: int = 3\n    """number\n    of layers"""\n    bare: str = ""\n'
    )
    (tmp_path / "sieve_module.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    extended = {**registry.BUILTIN["screen"], "sieve": "sieve_module:Sieve", "lost": "no_module_here:Lost"}
    monkeypatch.setattr(registry, "BUILTIN", MappingProxyType({**registry.BUILTIN, "screen": extended}))
    yield
    sys.modules.pop("sieve_module", None)


@pytest.mark.parametrize("kind", list_component_kinds())
def test_every_component_has_a_page_with_a_summary_and_all_settings(kind):
    for name in list_component_names(kind):
        page, text = read_page(kind, name), output("show", name, "--kind", kind)
        assert len(page.summary) > 10, name
        assert page.summary.endswith("."), name
        assert [setting.name for setting in page.settings] == list(get_setting_types(kind, name)), name
        assert [setting.name for setting in page.settings if not setting.doc] == [], (
            f"Give each setting of {name!r} a docstring."
        )
        assert text.startswith(f"{name} ({kind})\n")
        purpose, _, definition = page.doc.partition("\n\n")
        places = [
            " ".join(text.split()).index(" ".join(part.split()))
            for part in (purpose, format_example(page), get_import_path(kind, name), definition)
            if part
        ]
        assert places == sorted(places), name
        rows = text.splitlines()
        for setting in page.settings:
            if (name, setting.name) in SWITCHES_OF_STORED_RUNS:
                assert not any(row.startswith(f"  {setting.name} ") for row in rows)
                continue
            row = next(row for row in rows if row.startswith(f"  {setting.name} "))
            assert setting.values in row
            assert setting.doc.splitlines()[0] in row
            assert ("required" in row) == setting.required


@pytest.mark.parametrize("kind", ["algorithm", "attack", "compressor", "penalty", "poison", "pre-screen", "screen"])
def test_the_example_of_a_page_is_a_command_that_runs(kind):
    for name in list_component_names(kind):
        page = read_page(kind, name)
        command = shlex.split(format_example(page))
        assert command[:2] == ["dmtl", "run"]
        if not any(f"{setting.name}={setting.name.upper()}" in command[-1] for setting in page.settings):
            flags = run.make_context("dmtl run", command[2:]).params
            plan(
                parse_config(
                    make_settings_reader(
                        {key: value for key, value in flags.items() if key not in ("quiet", "print_config")}
                    )()
                )
            )


def test_the_list_has_every_component_once_in_one_line():
    kind, listed = "", []
    for line in output("list", "--all").splitlines():
        if line and not line.startswith(" "):
            kind = line.partition(",")[0]  # methods have a heading for each family
        elif line:
            name, summary = line.split(maxsplit=1)
            listed.append((kind, name))
            assert summary.endswith(".")
    files = [("topology", f"file:{name}") for name in find_bundled_graphs()]
    assert sorted(listed) == sorted(
        [*((kind, name) for kind in list_component_kinds() for name in list_component_names(kind)), *files]
    )


def test_the_plain_list_counts_every_kind_and_fits_on_a_page():
    listed = output("list")
    counts = dict(re.findall(r"^  (\S+) +(\d+)  ", listed, re.MULTILINE))
    assert {parse_kind(kind): int(count) for kind, count in counts.items()} == {
        kind: len(list_component_names(kind)) for kind in list_component_kinds()
    }
    assert len(listed.split()) < 500


def test_the_same_three_methods_are_recommended_everywhere():
    assert list(RECOMMENDATIONS) == ["auto", "empirical-bayes", "adaptive-gossip"]
    overviews = [output("--help"), sys.modules["dmtl"].__doc__]
    lists = [output("list"), output("list", "algorithms")]
    for spec, purpose in RECOMMENDATIONS.items():
        # The overviews leave the other two to the default.
        for text in (*(overviews if spec == "auto" else ()), *lists, output("show", spec, "--kind", "algorithm")):
            assert f"{spec} {purpose}" in " ".join(re.sub(r"`|(?<=-)\n +", "", text).split())
    assert "'fit' analyses a table, whereas 'run' and 'study' compare methods." in overviews[0]
    assert "Default: a defended one that suits the data" in " ".join(output("run", "--help").split())


def test_attacks_are_listed_by_the_knowledge_that_they_declare():
    groups = {}
    for block in output("list", "attacks").split("\n\n"):
        heading, *rows = block.splitlines()
        groups[heading.partition(" knows ")[2]] = [row.split()[0] for row in rows]
    assert groups.pop("what its inner attack must know") == ["dual", "sleeper"]
    assert list(groups) == [KNOWLEDGE[level] for level in ("own", "rushing", "omniscient")]
    assert "sign-flip" in groups[KNOWLEDGE["own"]]
    for knowledge, members in groups.items():
        for name in members:
            attack = read_page("attack", name).component
            assert KNOWLEDGE[attack(**attack.example).knowledge] == knowledge, name


@pytest.mark.parametrize("command", ["fit", "run"])
def test_help_has_about_twenty_options_and_help_all_has_every_one(command):
    def options(text):
        return re.findall(r"^  (?:-\w, )?(--[a-z-]+)", text, re.MULTILINE)

    brief = output(command, "--help")
    whole = options(output(command, "--help-all"))
    assert len(options(brief)) <= 23
    assert {"--loss", "--byzantine", "--topology", "--help-all"} <= {*options(brief)}
    assert f"shows {len(whole) - len(options(brief))} more options" in brief
    declared = [parameter for parameter in cli.commands[command].params if parameter.param_type_name == "option"]
    assert all({*parameter.opts} & {*whole} for parameter in declared)


def test_one_kind_can_be_listed_in_singular_and_plural():
    assert output("list", "screen") == output("list", "screens")
    assert [line.split()[0] for line in output("list", "screen").splitlines()] == [
        "screen",
        *list_component_names("screen"),
    ]
    plurals = {"topology": "topologies", "data": "data", "features": "features", "weights": "weights"}
    assert [parse_kind(plurals.get(kind, f"{kind}s")) for kind in list_component_kinds()] == list_component_kinds()


def test_the_json_has_types_defaults_and_descriptions_of_settings():
    components = {
        component["name"]: component for component in json.loads(output("list", "screens", "--json"))["screen"]
    }
    assert list(components) == list_component_names("screen")
    tau, b, _ = components["self-centred-clipping"]["settings"]
    assert (tau["name"], tau["type"], tau["default"], tau["required"]) == ("tau", "float | None", None, False)
    assert (b["name"], b["type"], b["default"], b["required"]) == ("b", "int", 1, False)
    assert b["doc"]
    assert components["trimmed-mean"]["settings"][0]["required"]


def test_a_name_finds_all_its_pages_and_a_kind_chooses_one():
    both = output("show", "laplacian")
    assert "laplacian (algorithm)" in both
    assert "laplacian (weights)" in both
    assert "laplacian (algorithm)" not in output("show", "laplacian", "--kind", "weights")
    assert output("show", "trimmed-mean:b=1") == output("show", "trimmed-mean")
    assert output("show", "file:abilene").startswith("file (topology)")


@pytest.mark.parametrize(
    ("arguments", "nearest"),
    [
        (("show", "lapacian"), "'laplacian'"),
        (("list", "screnes"), "'screen'"),
        (("show", "laplacian", "--kind", "screen"), "unknown screen 'laplacian'"),
    ],
)
def test_unknown_names_and_kinds_are_refused_with_the_nearest_one(arguments, nearest):
    done = dmtl(*arguments)
    assert done.code == 2
    assert nearest in done.stderr


def test_pages_describe_needs_knowledge_and_capacity():
    assert set(NEEDS) == set(Needs)
    page = output("show", "collaborative")
    for flag, text in NEEDS.items():
        assert (text in page) == (
            flag in Needs.PROX | Needs.FRESH | Needs.UNDIRECTED | Needs.EDGEWISE | Needs.UNSCREENED
        )
    assert "rushing    yes" in output("show", "alie")
    assert "rushing    no" in output("show", "two-faced")
    assert "of=mean" in output("show", "sign-flip").partition("rushing")[2]  # where it depends on a setting
    assert "capacity" in output("show", "trimmed-mean")
    assert "capacity" not in output("show", "average")


def test_a_component_that_cannot_be_imported_is_listed_and_has_a_page(foreign):
    listed = output("list", "screen")
    assert "A sieve: it keeps small vectors." in listed
    assert "no_module_here" in listed
    page = read_page("screen", "sieve")
    assert page.component is None
    assert page.settings == (
        ("mesh", "float", True, None, "width of a hole"),
        ("layers", "int", False, 3, "number\nof layers"),
        ("bare", "str", False, "", ""),
    )
    text = output("show", "sieve")
    assert "Long story." in text
    assert "no_such_package_anywhere" in text
    assert "sieve:mesh=MESH" in text


def test_on_a_terminal_the_last_column_of_a_table_folds(monkeypatch, capsys):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "40")
    print_table("", [("name", "word " * 20), ("[bold]", "short")])
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) > 3
    assert all(len(line) <= 40 for line in lines)
    assert lines[1].startswith(" " * 10 + "word")
    assert "[bold]" in lines[-1]


def test_in_a_pipe_an_entry_is_one_line_unless_it_has_line_breaks(capsys):
    print_table("title", [("a", "word " * 60 + "end"), ("bcd", "one\ntwo")])
    lines = capsys.readouterr().out.splitlines()
    assert lines == ["title", "  a    " + "word " * 60 + "end", "  bcd  one", "       two"]


def test_ranks_and_sizes_are_short():
    assert format_ranks([0, 1, 2, 3, 5, 7, 8]) == "0-3, 5, 7, 8"
    assert format_ranks(range(0, 100, 2), max_runs=3) == "0, 2, 4 ..."
    assert format_ranks([]) == ""
    sizes = {
        0: "0 bytes",
        999: "999 bytes",
        999_999: "1 MB",
        6272: "6.27 kB",
        2e9: "2 GB",
        3e12: "3 TB",
        5e15: "5000 TB",
    }
    assert [format_bytes(size) for size in sizes] == list(sizes.values())
