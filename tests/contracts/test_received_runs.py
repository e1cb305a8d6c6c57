"""No command and no member of ``Trained`` runs the code that a received run names, whichever file its folder lacks.

A new command or member needs a line in ``COMMANDS`` or ``MEMBERS``.
"""

from __future__ import annotations

import copy
import pickle
import shutil
import sys
import warnings
from contextlib import chdir, suppress
from importlib.util import find_spec
from pathlib import Path

import click
import msgspec
import numpy as np
import pandas as pd
import pytest

import dmtl as package
from dmtl.cli.main import cli
from dmtl.core.errors import DmtlError
from dmtl.inputs import places
from dmtl.planner.common.saved_models import read_models
from dmtl.results.models.model_file import pack_arrays
from tests.support.archives import unpack
from tests.support.commands import dmtl

CODE = """
from dataclasses import dataclass
from dmtl.tasks.least_squares import LeastSquares
open("ran", "w").close()

@dataclass(frozen=True, slots=True)
class Loss(LeastSquares):
    def build(self, data):
        return LeastSquares.build(self, data)
"""
TABLE = "rows.csv --target y --task site"
SETTINGS = ("--resume run --rounds 99", "--config run/config.toml --out next", "--start-from run --rounds 1 --out next")
STUDY = "run/study.toml --over rounds=1,2 --seeds 1 --jobs 1 --out next"
JOBS = (f"run {SETTINGS[1]}", f"study {STUDY}", f"fit {TABLE} --config run/config.toml")
COMMANDS = {
    "run": [*SETTINGS, f"{SETTINGS[0]} --print-config"],
    "check": SETTINGS[1:],
    "fit": ["new.csv --from run --out next", f"{TABLE} --config run/config.toml --out next"],
    "summary": ["run"],
    "predict": ["run --data rows.csv", "run --data rows.csv --interval 0.9"],
    "export": ["run --task s0 --out model.onnx"],
    "report": ["run --all", "run --json"],
    "watch": ["run --once"],
    "rejoin": ["run --rank 0"],
    "timeline": ["run"],
    "unpack": ["run --out next"],
    "study": [STUDY],
    "leaderboard": ["--config run/config.toml --out next"],
    "launch": [f"-n 4 -- {settings}" for settings in SETTINGS[:2]],
    **{name: [f"--ranks 2 --time 01:00:00 -- {job}" for job in JOBS] for name in ("slurm", "pbs", "lsf")},
    "show": ["run"],
    "list": ["run"],
    "topology": ["run"],
    "reproduce": ["run"],
    "doctor": ["run"],
    "fetch": ["run"],  # No data set has this name, so nothing is downloaded.
}
ROWS = np.zeros((2, 2))
READ = (
    *("tasks", "features", "facts", "classes", "defence", "effects", "certified", "task_effects", "models"),
    "history",
)
MEMBERS = {
    **{name: lambda run, name=name: getattr(run, name) for name in READ},
    "summary": lambda run: str(run.summary()),
    "table": lambda run: run.table(),
    "predict": lambda run: run.predict(ROWS, "s0"),
    "probabilities": lambda run: run.probabilities(ROWS, "s0"),
    "outputs": lambda run: run.outputs(ROWS, {"s0": np.arange(2)}, str),
    "adapt": lambda run: run.adapt("new.csv"),
    "model": lambda run: run.model("s0"),
    "module": lambda run: run.module("s0"),
    "export": lambda run: run.export("model.onnx", "s0"),
    "in_memory": lambda run: run.in_memory({"s0": run.model("s0")}, []).predict(ROWS, "s0"),
}
FURTHER_USES = (
    lambda run: run.predict(ROWS, "a new task", interval=0.9),
    lambda run: pickle.loads(pickle.dumps(run)).predict(ROWS, "s0"),
    lambda run: copy.deepcopy(run).predict(ROWS, "s0"),
    lambda run: package.fit("rows.csv", target="y", task="site", config="run/config.toml", out="next"),
)


def forge_models(folder, **facts):
    """Replace the model files by some with other facts, as a sender can."""
    models = read_models(folder)
    for archive in folder.glob("*.tar"):
        archive.unlink()
    for rank, model in enumerate(models.values()):
        content = pack_arrays(model._replace(facts=msgspec.structs.replace(model.facts, layers=(), **facts)), {})
        (folder / f"rank-{rank:04d}.safetensors").write_bytes(content)


def has_run():
    """Whether the code has run since the last question. The process then forgets it."""
    places._load_file.cache_clear()
    for name in [name for name in sys.modules if "theirs" in name]:
        del sys.modules[name]
    marker = Path("ran")
    existed = marker.exists()
    marker.unlink(missing_ok=True)
    shutil.rmtree("next", ignore_errors=True)
    return existed


@pytest.fixture(scope="module")
def sent(tmp_path_factory):
    """The working folder of a colleague, with a run of each kind."""
    folder = tmp_path_factory.mktemp("colleague")
    with chdir(folder), pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("their-home")))
        rows = pd.DataFrame(np.random.default_rng(0).normal(size=(100, 3)), columns=["u", "v", "y"])
        rows["site"] = np.repeat([f"s{site}" for site in range(5)], 20)
        rows[:80].to_csv("rows.csv", index=False)
        rows[80:].to_csv("new.csv", index=False)
        Path("theirs.py").write_text(CODE)
        done = dmtl(*f"fit {TABLE} --loss theirs.py:Loss --algorithm mixed-model --folds 0 --out loss".split())
        assert (done.code, has_run()) == (0, True), done.stderr
        Path("loss/study.toml").write_text('task = "theirs.py:Loss"\nranks = 4\n')
        for kind, facts in {
            "module": {"task": {"name": "torch", "module": "theirs:Loss"}},
            "features": {"task": {"name": "least-squares"}, "mapping": {"name": "theirs.py:Loss"}, "classes": 2},
        }.items():
            forge_models(Path(shutil.copytree("loss", kind)), **facts)
        unpack(Path(__file__).parents[1] / "releases/stored/ef2b844.tar.xz", "first")
        (first,) = Path("first").rglob("finished")
        shutil.copy(first.parent / "sites.csv", ".")
        settings = Path(shutil.copytree(first, "format-1"), "config.toml")
        settings.write_text(settings.read_text().replace('name = "ring"', 'name = "theirs.py:Loss"'))
    return folder


@pytest.fixture
def receive(sent, tmp_path, monkeypatch):
    """``receive(kind)`` yields once for the whole folder ``run``, and once for each kind of file that it lacks."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "home"))
    for file in ("theirs.py", "rows.csv", "new.csv", "sites.csv"):
        shutil.copy(sent / file, file)

    def copy_run(kind):
        names = {path.suffix if path.match("rank-*") else path.name: path.name for path in (sent / kind).iterdir()}
        for missing in ("", *sorted(names.values())):
            shutil.rmtree("run", ignore_errors=True)
            shutil.copytree(sent / kind, "run", ignore=shutil.ignore_patterns(missing))
            yield missing

    yield copy_run
    has_run()


def test_every_command_and_member_is_tried():
    assert set(COMMANDS) == set(cli.list_commands(click.Context(cli)))
    assert set(MEMBERS) == {name for name in dir(package.Trained) if not name.startswith("_")}


@pytest.mark.parametrize("kind", ["loss", "format-1"])
@pytest.mark.parametrize("command", COMMANDS)
def test_no_command_runs_received_code(receive, command, kind):
    for missing in receive(kind):
        for arguments in COMMANDS[command]:
            done = dmtl(command, *arguments.split())
            assert not has_run(), (arguments, missing)
            assert "--trust-code" not in done.stdout, "a batch script would give consent for the user"


@pytest.mark.parametrize("kind", ["loss", "features", "module", "format-1"])
def test_no_member_runs_received_code(receive, kind):
    if kind == "module" and not find_spec("torch"):
        pytest.skip("needs PyTorch")
    for missing in receive(kind):
        for name, use in [*MEMBERS.items(), *enumerate(FURTHER_USES)]:
            with suppress(DmtlError), warnings.catch_warnings(action="ignore"):
                use(package.load("run"))
            assert not has_run(), (name, missing)


@pytest.mark.parametrize(
    "words",
    [f"{name} {COMMANDS[name][0]}" for name in ("run", "check", "fit", "predict", "study")]
    + [f"slurm {COMMANDS['slurm'][0]}"],
)
def test_a_command_says_how_to_consent_and_then_runs_the_code(receive, words):
    next(receive("loss"))
    assert "theirs.py" in (refusal := dmtl(*words.split()).stderr)
    assert "--trust-code" in refusal
    dmtl(*words.split(), "--trust-code")
    assert has_run()


@pytest.mark.parametrize("name", ["predict", "outputs", "adapt", "in_memory"])
def test_a_member_says_how_to_consent_and_then_runs_the_code(receive, name):
    next(receive("loss"))
    with pytest.raises(package.ConfigError, match=r"theirs\.py:Loss.*trust_code=True"):
        MEMBERS[name](package.load("run"))
    MEMBERS[name](package.load("run", trust_code=True))
    assert has_run()


@pytest.mark.parametrize("is_linked_onwards", [False, True])
def test_a_symbolic_link_to_received_settings_needs_consent_too(receive, is_linked_onwards):
    next(receive("loss"))
    if is_linked_onwards:  # The sender has put the file itself where it has no neighbours.
        Path("run/inner").mkdir()
        Path("run/config.toml").rename("run/inner/plain.toml")
        Path("run/config.toml").symlink_to("inner/plain.toml")
    Path("mine.toml").symlink_to("run/config.toml")
    for words in ("run --out next", "check", f"fit {TABLE} --out next", "launch -n 4 -- --out next"):
        assert "--trust-code" in dmtl(*words.split(), "--config", "mine.toml").stderr
    with pytest.raises(package.ConfigError, match="trust_code=True"):
        package.fit("rows.csv", target="y", task="site", config="mine.toml", out="next")
    assert not has_run()


def test_naming_an_installed_class_does_not_open_the_working_folder_to_imports(receive):
    sys.path[:] = [folder for folder in sys.path if not Path(folder, "theirs.py").exists()]
    Path("dmtl.py").touch()
    places.load_object("dmtl.tasks.least_squares:LeastSquares", "the loss")
    assert find_spec("theirs") is None
    places.load_object("theirs:Loss", "the loss")
    assert has_run()
