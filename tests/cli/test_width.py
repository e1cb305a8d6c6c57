"""The output of all commands fits a terminal of 80 columns, and folding it breaks no name and loses no word."""

from __future__ import annotations

import re

import pytest

from dmtl.cli.main import GROUPS, cli
from dmtl.settings.registry import list_component_kinds, list_component_names
from tests.support.commands import dmtl

DATA = ("--data", "synthetic:rows=40", "--ranks", "8", "--rounds", "20")
CLIPPED = [
    "--topology",
    "complete",
    "--byzantine",
    "2",
    "--attack",
    "two-faced",
    "--screen",
    "self-centred-clipping:b=2",
]
LONG = "attacked_and_clipped_by_all_of_its_ranks"


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """A folder with two runs and a study, with names of all lengths."""
    folder = tmp_path_factory.mktemp("runs")
    for out, more in (("alone", ("--algorithm", "local")), (LONG, (*CLIPPED, "--algorithm", "laplacian-diffusion"))):
        assert dmtl("run", *DATA, *more, "--out", str(folder / out)).code == 0
    over = [
        "screen=self-centred-clipping:b=1,median",
        "algorithm=diffusion,laplacian-diffusion,gradient-tracking",
    ]
    given = [*DATA, "--topology", "complete", "--over", over[0], "--over", over[1], "--seeds", "1", "--jobs", "1"]
    assert dmtl("study", *given, "--out", str(folder / "study")).code == 0
    return folder


def words(text):
    """The words of an output, without the lines between heads and rows, or a command's continuation marks."""
    return set(re.sub(r"─+|-{3,}| \\\n", " ", text).split())


def check(monkeypatch, *arguments):
    printed = {}
    for module in ("_commands.catalogue", "check"):  # 'dmtl check' prints times, and both outputs need the same
        monkeypatch.setattr(f"dmtl.cli.{module}.process_time", lambda: 0.25)
    for width in (80, 10_000):
        monkeypatch.setenv("COLUMNS", str(width))
        done = dmtl(*arguments)
        assert done.code in (0, 4), done.stderr  # dmtl doctor may find a problem of this machine
        printed[width] = done.stdout
    assert max(map(len, printed[80].splitlines())) <= 80
    assert words(printed[80]) == words(printed[10_000])


@pytest.mark.parametrize("command", ["", *cli.commands])
def test_a_help_text_fits(command, monkeypatch):
    check(monkeypatch, *filter(None, [command]), "--help")


def test_the_help_has_all_commands():
    assert sorted(name for group in GROUPS.values() for name in group) == sorted(cli.commands)


@pytest.mark.parametrize(
    "arguments",
    [
        "list",
        "topology torus:3x4",
        "check " + " ".join((*DATA, *CLIPPED)),
        "doctor",
        "report alone",
        f"report {LONG}",
        f"report alone {LONG}",
        f"report alone {LONG} --all",
        "report study",
        f"watch {LONG} --once",
        "leaderboard",
        "reproduce list",
    ],
)
def test_an_output_fits(arguments, runs, monkeypatch):
    monkeypatch.chdir(runs)
    check(monkeypatch, *arguments.split())


@pytest.mark.parametrize("kind", list_component_kinds())
def test_a_manual_page_fits(kind, monkeypatch):
    for name in list_component_names(kind):
        check(monkeypatch, "show", name, "--kind", kind)
