"""No command writes over its input, or over a file that neither dmtl wrote nor the user named as the output."""

import shutil
from pathlib import Path

import numpy as np
import pytest

from dmtl.cli.main import cli
from tests.support.commands import dmtl

TABLE = "x,y,site\n" + "".join(
    f"{x},{x + y},s{index % 3}\n" for index, (x, y) in enumerate(np.random.default_rng(0).normal(size=(90, 2)))
)
DATA = "--target y --task site --topology complete --algorithm diffusion --rounds 2"
STUDY = f"study --data rows.csv {DATA} --over test=0.2,0.3 --seeds 1 --jobs 1"
RUN = f"run --data rows.csv {DATA}"
FIT = "fit rows.csv --target y --task site"
INPUTS = [
    ("table.csv", STUDY.replace("rows.csv", "table.csv") + " --out ."),
    ("rows.csv", "predict model rows.csv --out ./rows.csv"),
    ("model/config.toml", "predict model rows.csv --out model/config.toml"),
    ("model/config.toml", "export model --task s0 --out model/config.toml"),
    ("run/config.toml", "timeline run --out run/config.toml"),
    ("run/config.toml", f"{RUN} --start-from run --out run --overwrite"),
    ("model/config.toml", "fit rows.csv --from model --out model --overwrite"),
    ("own.py", "leaderboard own.py:screen --table own.py"),
    *(("rows.csv", f"{name} --time 1:00:00 --out rows.csv -- {RUN}") for name in ("slurm", "pbs", "lsf")),
]
STUDY_FILES = ("study.json", "runs.jsonl", "results.csv", "table.csv", "table.tex", "table-notes.txt", "figure.pdf")
FOREIGN_FILES = [
    *((name, f"{STUDY} --out .") for name in STUDY_FILES),
    ("study/table.csv", f"{STUDY} --out study"),
    ("config.toml", f"{RUN} --out . --overwrite"),
    ("graph.json", f"{RUN} --out . --overwrite"),
    ("run/config.toml", f"{RUN} --out run --overwrite"),
    ("config.toml", f"{FIT} --out . --overwrite"),
    ("rank-0000.jsonl", "unpack run"),
    ("rank-0000.npz", "unpack run"),
    ("run/timeline.json", "timeline run"),
    ("convergence.png", "report run --plot convergence --out ."),
    ("mine.csv", "report run --figure mine.png"),
    ("report.html", "report run --html --out ."),
    ("study.html", "report study --html --out ."),
    ("results.csv", "reproduce localisation --quick --out ."),
    ("runs.jsonl", "leaderboard median --out ."),
]


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("outputs")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        Path("rows.csv").write_text(TABLE)
        for command in (f"{RUN} --out run", f"{FIT} --out model", f"{STUDY} --out study"):
            assert dmtl(*command.split()).code == 0
    return folder


@pytest.fixture(autouse=True)
def _project(original, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(original, tmp_path / "project"))


def test_every_command_is_tried_or_writes_no_file_of_its_own():
    others = {"check", "doctor", "list", "show", "summary", "watch", "topology", "fetch", "launch", "rejoin"}
    assert {command.split()[0] for _, command in INPUTS + FOREIGN_FILES} == cli.commands.keys() - others


@pytest.mark.parametrize(("name", "command"), INPUTS)
def test_no_command_writes_over_its_input(name, command):
    if not Path(name).exists():
        Path(name).write_text(TABLE)
    content = Path(name).read_bytes()
    done = dmtl(*command.split())
    assert (done.code, "which is an input" in " ".join(done.stderr.split())) == (2, True), done.stderr
    assert Path(name).read_bytes() == content


@pytest.mark.parametrize(("name", "command"), FOREIGN_FILES)
def test_no_command_replaces_a_foreign_file(name, command):
    Path(name).write_text("mine")
    done = dmtl(*command.split())
    assert (done.code, "dmtl did not write" in " ".join(done.stderr.split())) == (2, True), done.stderr
    assert Path(name).read_text() == "mine"


@pytest.mark.parametrize(
    "command",
    [
        f"{STUDY} --out . --over test=0.4",
        f"{RUN} --out . --overwrite",
        "unpack run",
        "report run --html --out .",
        "report run --figure named.png",
        "predict model rows.csv --out named.csv",
        f"slurm --out named.sh -- {RUN}",
    ],
)
def test_a_command_replaces_its_own_and_named_files_and_leaves_the_others(command):
    others = ("rank-0.csv", "rank-0001.csv", "figure.txt", "gap.tex", "study.html", "features.txt")
    for name in (*others, *(word for word in command.split() if word.startswith("named."))):
        Path(name).write_text("mine")
    for _ in range(2):
        done = dmtl(*command.split())
        assert (done.code, "would replace" in done.stderr) == (0, False), done.stderr
    assert {path.name for path in Path().glob("*.*") if path.read_bytes() == b"mine"} == {*others}
