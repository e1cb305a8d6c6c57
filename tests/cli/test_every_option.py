"""Every option of every command takes ordinary values, alone and in drawn combinations.

No command ends in a traceback or a raw warning, JSON is JSON, the reading commands open what was stored, and a command
behind "Try:" is accepted. CI tries the first value of each option of the short help pages, and a seeded sample of the
other cases. The rest has the marker ``release``.
"""

import json
import random
import re
import shlex
import shutil
import socket
import sys
from contextlib import chdir
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from dmtl.cli.main import cli
from dmtl.study import leaderboard
from dmtl.study.published import two_domains
from tests.support.commands import Done, dmtl
from tests.support.option_values import LOOPBACK, MPI, VALUES, write_inputs

SAMPLE = 200
"""The number of cases that CI tries besides those of the short help pages."""
COMBINATIONS = {"run": 200, "fit": 150, "check": 40, "study": 30, "report": 30, "predict": 10, "slurm": 10}

TABLE = "--data sites.csv --target y --task site"
STUDY = f"{TABLE} --rounds 6 --over topology=ring,complete --seeds 1 --jobs 1"
STARTS = {
    "run": [f"{TABLE} --rounds 6 --out out"],
    "fit": [f"{TABLE} --out out"],
    "check": [TABLE],
    "study": [f"{STUDY} --out out"],
    "summary": ["model", "run"],
    "predict": ["model --data sites.csv", "run --data sites.csv"],
    "export": ["model --task Ely --out model.onnx", "run --task Ely --out model.onnx"],
    "report": ["study", "run", "model", "run model"],
    "watch": ["run"],
    "timeline": ["timed"],
    "unpack": ["run", "model 1"],
    "rejoin": ["run --rank 1"],
    "list": ["", "screens"],
    "show": ["median"],
    "doctor": [""],
    "topology": ["erdos-renyi", "file:edges.txt"],
    "leaderboard": ["--jobs 1", "median --jobs 1"],
    "reproduce": ["two-domains --quick --jobs 1"],
    "launch": [f"-n 2 -- --rounds 3 --interface {LOOPBACK}"],
    **{name: ["--time 1:00:00 -- run --rounds 6"] for name in ("slurm", "pbs", "lsf")},
}
"""The arguments to which the options are added. A first value must be accepted with the first of them."""
REPLACED = {
    "--formula": ("--target", "--task"),
    "--from": ("--target", "--data"),
    "--resume": ("--data", "--target", "--task", "--rounds", "--out"),
    "--script": ("--data", "--target", "--task", "--rounds"),
    "--task-column": ("--task",),
    "--name": ("--out",),
    "--hosts": ("-n",),
    "--topology": ("--over",),
}
"""The options of a start whose place another option takes."""
ADDED = {"--from": "--data new.csv", "--topology": "--over screen=average,median"}
REFUSED = {
    *(("study", flag) for flag in ("--timeline",)),
    *(("rejoin", flag) for flag in VALUES["rejoin"]),  # No job is running.
}
"""The options whose first value is refused, besides those that the help does not show."""


class Case(NamedTuple):
    command: str
    start: str
    options: tuple[str, ...]
    must_succeed: bool = False

    def __str__(self) -> str:
        return " ".join(filter(None, [self.command, self.start.partition("-")[0].strip(), *self.options]))

    def list_words(self) -> list[str]:
        """Return the arguments of ``dmtl``, in which the case's options replace those of its start."""
        options = split_options(" ".join(self.options))
        start = split_options(self.start)
        for flag in [*options]:
            if [start.pop(replaced) for replaced in REPLACED.get(flag, ()) if replaced in start]:
                start |= split_options(ADDED.get(flag, "")) | {"": start[""]}
        groups = start | options | {"": start[""]}
        if self.command == "fit":
            groups[""] = groups.pop("--data")
        order = sorted(groups, key=lambda flag: (flag != "", flag == "--"))
        return [self.command, *(word for flag in order for word in (flag, *groups[flag]) if word not in ("", MPI))]

    def needs_mpi(self) -> bool:
        return self.command in ("doctor", "timeline") or any(re.search(f"{MPI}$|--mpi", text) for text in self.options)


def split_options(text: str) -> dict[str, list[str]]:
    """Return the words behind each option. The key of the arguments before all options is empty."""
    groups = {"": []}
    flag = ""
    for word in shlex.split(text):
        if flag != "--" and re.fullmatch(r"-n|--[a-z-]*", word):
            flag = word
            groups[flag] = []
        else:
            groups[flag].append(word)
    return groups


def list_flags(command: str) -> dict[str, click.Option]:
    """Return the options of a command, each under the name that has values, and the negation of a switch too."""
    options = [option for option in cli.commands[command].params if isinstance(option, click.Option)]
    return {
        next((name for name in names if name in VALUES.get(command, ())), names[0]): option
        for option in options
        for names in (option.opts, option.secondary_opts)
        if names and option.name != "help_all"
    }


def list_values(command: str) -> dict[str, list[str]]:
    """Return each option of a command with its values in place."""
    known = VALUES.get(command, {})
    return {flag: [f"{flag} {value}".strip() for value in known.get(flag, ())] for flag in list_flags(command)}


def list_short_help(command: str) -> set[str]:
    """Return the names of the options that ``--help`` lists."""
    page = cli.commands[command].get_help(click.Context(cli.commands[command]))
    rows = re.findall(r"^  (-\S+(?:(?:,| /) -\S+)*)", page, re.MULTILINE)
    return {name for row in rows for name in re.findall(r"-[\w-]+", row)}


def list_single_cases(command: str) -> list[Case]:
    flags = list_flags(command)
    return [
        Case(command, start, (text,), not (number or index or flags[flag].hidden or (command, flag) in REFUSED))
        for number, start in enumerate(STARTS.get(command, ()))
        for flag, texts in list_values(command).items()
        for index, text in enumerate(texts)
    ]


def draw_combination(command: str, number: int) -> Case:
    """Return two or three options of a command. In one case of four, a letter of the first one is doubled."""
    rng = random.Random(f"{command} {number}")
    values = [texts for texts in list_values(command).values() if texts]
    options = [rng.choice(texts) for texts in rng.sample(values, rng.choice([2, 3]))]
    if rng.random() < 0.25:
        options[0] = options[0][:4] + options[0][3:]
    return Case(command, rng.choice(STARTS[command]), tuple(options))


def list_parameters() -> list:
    """Return all cases with their markers."""
    cases = [case for command in cli.commands for case in list_single_cases(command)]
    short_help = {command: list_short_help(command) for command in cli.commands}
    first_cases = {(case.command, case.options[0].split()[0]): case for case in reversed(cases)}
    in_ci = {case for (command, flag), case in first_cases.items() if flag in short_help[command]}
    cases += [draw_combination(command, number) for command, count in COMBINATIONS.items() for number in range(count)]
    cases = [*dict.fromkeys(cases)]
    in_ci.update(random.Random(0).sample([case for case in cases if case not in in_ci], SAMPLE))
    return [
        pytest.param(
            case,
            id=str(case),
            marks=[*[pytest.mark.release] * (case not in in_ci), *[pytest.mark.mpi] * case.needs_mpi()],
        )
        for case in cases
    ]


@pytest.fixture(scope="module")
def inputs(tmp_path_factory) -> Path:
    """A folder with the files that the values name, a run, a fit and a study."""
    folder = tmp_path_factory.mktemp("inputs")
    write_inputs(folder)
    with chdir(folder), pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.study._outputs.write_table_figure", lambda *_, **__: None)
        for command in (
            f"run {TABLE} --rounds 6 --out run",
            "fit sites.csv --target y --task site --calibration 0.3 --out model",
            f"study {STUDY} --over algorithm=diffusion,laplacian --out study",
        ):
            call(command.split(), must_succeed=True)
    return folder


@pytest.fixture
def _small_tables(monkeypatch):
    """The published tables take many minutes, so each keeps a single short run."""
    settings = {"schools": leaderboard.SETTINGS["schools"] | {"tasks": "0-4", "rounds": 2}}
    board = leaderboard.Screens(settings, (1,), leaderboard.SCREENS.file)
    monkeypatch.setattr("dmtl.cli.leaderboard.SCREENS", board)
    monkeypatch.setattr(board, "list_rows", lambda: ["median"])
    monkeypatch.setattr(two_domains, "EPOCHS", 1)
    monkeypatch.setattr(leaderboard, "list_board_attacks", lambda: ["sign-flip"])
    monkeypatch.setattr(two_domains, "STUDY", two_domains.STUDY._replace(figures=two_domains.STUDY.figures[:1]))


def call(words: list[str], must_succeed: bool = False, mpirun=None) -> Done:
    """Run a command, which must succeed or be refused clearly, and then any command that it proposes."""
    if mpirun:
        job = mpirun(2, "-m", "dmtl", *words)
        done = Done(job.returncode, job.stdout, job.stderr)
    else:
        done = dmtl(*words)
    account = f"dmtl {shlex.join(words)}\n{done.stderr}"
    assert not re.search(r"Traceback|\w(Error|Warning): ", done.stderr), account
    is_refused = done.code in (2, 3, 4, 5) or (done.code == 1 and "error: no run has results." in done.stderr)
    assert done.code == 0 or (is_refused and not must_succeed), account
    if done.code:
        assert re.search("[Ee]rror: ", done.stderr), account
    elif "--json" in words or ("json" in words and "--format had no effect" not in done.stderr):
        json.loads(done.stdout)
    if done.code and (hint := re.search("Try: dmtl (.*)", done.stderr)):
        call(shlex.split(hint[1]), must_succeed=True, mpirun=mpirun)
    return done


def read_results(folder: Path, words: list[str]) -> None:
    """Open a folder with each reading command, which may refuse it only for what its command was given."""
    call(["report", str(folder), "--all"], must_succeed="--from" not in words)
    call(["report", str(folder), "--json"], must_succeed="--from" not in words)
    if words[0] != "study":
        call(["summary", str(folder), "--json"], must_succeed="--shift" not in words)
        call(["unpack", str(folder), "--out", "files"], must_succeed="--from" not in words)
        done = call(["predict", str(folder), "new.csv" if "--from" in words else "sites.csv"])
        assert done.code != 5, done.stderr  # Other tasks may be refused, the folder not.
        if find_spec("onnx"):
            done = call(["export", str(folder), "--task", "Ely", "--out", "model.onnx"])
            assert done.code != 5, done.stderr


def find_free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


@pytest.mark.quick
@pytest.mark.parametrize("command", cli.commands)
def test_every_option_has_values(command):
    assert [flag for flag, texts in list_values(command).items() if not texts] == []
    assert bool(list_flags(command)) == (command in STARTS)
    assert call([command, "--help"], must_succeed=True).stdout.count("\n  -") >= bool(list_short_help(command))


@pytest.mark.long
@pytest.mark.every_case
@pytest.mark.parametrize("case", list_parameters())
def test_ordinary_values_work_or_are_refused_clearly(case, inputs, tmp_path, monkeypatch, request):
    words = case.list_words()
    if "sites.xlsx" in words:
        pytest.importorskip("openpyxl")
    if case.command == "export":
        pytest.importorskip("onnx")
    monkeypatch.chdir(shutil.copytree(inputs, tmp_path / "work"))
    mpirun = request.getfixturevalue("mpirun") if case.needs_mpi() else None
    if case.command == "timeline":
        call(["run", "--timeline", "--rounds", "3", "--out", "timed"], must_succeed=True, mpirun=mpirun)
    if case.command in ("leaderboard", "reproduce"):
        request.getfixturevalue("_small_tables")
    if case.command == "launch":
        words = [word.format(python=sys.executable, port=find_free_port()) for word in words]
    former_files = {path: path.stat().st_mtime_ns for path in Path().rglob("*")}
    done = call(words, case.must_succeed, mpirun if case.command in ("run", "fit") else None)
    is_stored = case.command in ("run", "fit", "study") and not {"--print-config", "--dry-run", "--part"} & {*words}
    if is_stored and not done.code:
        new_files = [path for path in Path().rglob("*") if former_files.get(path) != path.stat().st_mtime_ns]
        folders = {path.parent for path in new_files if path.suffix in (".jsonl", ".tar", ".safetensors")}
        assert folders or "--resume" in words
        for folder in folders:
            read_results(folder, words)
