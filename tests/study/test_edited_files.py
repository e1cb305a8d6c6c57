"""A stored run belongs to the code and the data that its key names."""

import importlib
import os
import sys

import pytest

import dmtl
from dmtl.inputs.own_code import follow_imports
from dmtl.study._files import hash_files, keep_first_files
from tests.support import commands
from tests.support.studies import CALLS_PER_RUN, STUDY, Project

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
OPTIONS = {"data": "rows.csv", "target": "y", "task": "site", "topology": "complete", "rounds": 2}
RULES = "src/project/rules.py"


def restart_interpreter():
    dmtl.inputs.places.forget_files()
    for name in ("mine.py", "mine", "project", "project.rules"):
        sys.modules.pop(name, None)


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(tmp_path / "src"), str(tmp_path), *sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield Project(tmp_path)
    restart_interpreter()


def run_study(out=None, **options):
    study = dmtl.run_study(
        {"screen": ["mine.py:screen"]}, seeds=2, out=out, algorithm="diffusion", **OPTIONS, **options
    )
    return study.summary()["mean"].tolist()


def start(out="kept"):
    return commands.dmtl(*STUDY, "--resume", "--seeds", "2", "--jobs", "1", "--out", out)


def simulate():
    dmtl.simulate(
        "complete", data="synthetic:rows=9", ranks=3, rounds=1, algorithm="diffusion", screen="mine.py:screen"
    )


@pytest.mark.parametrize("load", [simulate, lambda: run_study("kept"), lambda: importlib.import_module("mine")])
def test_an_interpreter_runs_the_edited_file(project, load):
    load()
    project.edit("mine.py", 1)
    means = run_study("kept")
    restart_interpreter()
    assert means == run_study()


def test_a_file_takes_the_names_of_a_reloaded_module_anew(project):
    (project.folder / "mine.py").write_text("from project.rules import SHIFT\ndef screen(rows): return rows[0] + SHIFT")
    simulate()
    project.edit(RULES, 1)
    importlib.reload(sys.modules["project.rules"])
    means = run_study()
    restart_interpreter()
    assert means == run_study()


def test_a_module_that_the_user_has_imported_keeps_its_state(project):
    plain_means = run_study()
    restart_interpreter()
    importlib.import_module("project.rules").SHIFT = 1
    os.utime(RULES)
    assert run_study() != plain_means


def test_only_the_runs_that_import_an_edited_file_are_computed_again(project):
    start()
    (project.folder / "src/project/plots.py").write_text("")
    assert "6 runs, 6 of them done" in start().stderr
    for version, done_count in ((1, 4), (0, 6)):
        project.edit(RULES, version)
        restart_interpreter()
        assert f"6 runs, {done_count} of them done" in start().stderr


def test_imports_are_followed_through_packages_but_not_into_libraries(project):
    files = {
        "project/rules.py": "import numpy, dmtl, json\nfrom . import near\ndef late():\n from spaced.inner import far",
        "project/near.py": "from .plugins import X",
        "project/plugins/__init__.py": "import importlib",
        "project/plugins/computed.py": "from ..rules import *",
        "spaced/inner/far.py": "not Python",
        "project/unused.py": "",
    }
    for name, text in files.items():
        (project.folder / "src" / name).parent.mkdir(parents=True, exist_ok=True)
        (project.folder / "src" / name).write_text(text)
    names = {os.path.relpath(file, "src") for file in follow_imports([os.path.abspath("mine.py")])}
    assert names == {"../mine.py", "project/__init__.py", *files} - {"project/unused.py"}
    assert "project" not in sys.modules


@pytest.mark.parametrize(
    ("statement", "code"),
    [
        ("shutil.copy('rows.csv.1', 'rows.csv')", 2),
        ("os.replace(shutil.copy('rows.csv', 'copy'), 'rows.csv')", 0),
        ("shutil.copy('mine.py.1', 'mine.py')", 0),
    ],
)
def test_a_study_keeps_to_its_first_files_or_stops(project, statement, code):
    project.plan_accident(CALLS_PER_RUN, statement)
    done = start()
    assert (done.code, "rows.csv has changed while" in done.stderr) == (code, bool(code))
    for name in Project.FILES:
        project.edit(name, 0)
    assert start().code == start("new").code == 0
    assert project.read_results("kept") == project.read_results("new")


def test_a_run_whose_data_are_replaced_and_put_back_is_computed_again(project, monkeypatch):
    versions = [1]

    def run_once(*arguments, **options):
        if versions:
            project.edit("rows.csv", versions.pop())
        result = dmtl.study.runs.run_once(*arguments, **options)
        if (project.folder / "rows.csv").read_text() != (project.folder / "rows.csv.0").read_text():
            project.edit("rows.csv", 0)
        return result

    monkeypatch.setattr("dmtl.study._api.run_once", run_once)
    assert run_study() == run_study()


@pytest.mark.parametrize(
    ("name", "out", "code"),
    [
        ("study.log", "kept", 0),
        ("log.txt", "kept", 0),
        ("log", "kept", 0),
        ("notes.md", "sites", 0),
        ("a.csv", "kept", 2),
    ],
)
def test_only_the_data_in_a_folder_must_stay_unchanged(project, name, out, code):
    (project.folder / "sites").mkdir()
    for site in "abc":
        (project.folder / f"sites/{site}.csv").write_text("x,y\n" + "".join(f"{x},{x * x % 7}\n" for x in range(20)))
    project.plan_accident(2, f"with open('sites/{name}', 'a') as file: file.write('1,2\\n')")
    options = "study --data sites --target y --rounds 2 --seeds 2 --jobs 1 --over screen=mine.py:screen --out"
    assert commands.dmtl(*options.split(), out).code == code


@pytest.mark.parametrize(
    ("source", "names", "is_read"),
    [
        ("file", ["a.csv", "notes.txt"], True),
        ("file", ["results/old.csv", "a.csv"], False),
        ("file", ["train/X_train.txt", "train/subject_train.txt", "features.txt"], True),
        ("images", ["MNIST/raw/labels", "MNIST/raw/train-images-idx3-ubyte", "a.csv"], True),
        ("file", ["notes.txt", "MNIST/raw/train-images-idx3-ubyte", "a.csv"], False),
        ("start_from", ["host.tar", "convergence.csv"], True),
    ],
)
def test_a_folder_is_watched_as_it_was_first_read(tmp_path, source, names, is_read):
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("x,y\n1,2\n")
    settings = {source: str(tmp_path)} if source == "start_from" else {"data": {"name": source, "path": str(tmp_path)}}
    with keep_first_files():
        digests = hash_files(settings)
        (tmp_path / names[0]).unlink()
        if is_read:
            with pytest.raises(dmtl.ConfigError, match=f"{names[0]} has changed while"):
                hash_files(settings)
        else:
            assert hash_files(settings) == digests


def test_a_passing_error_is_tried_again_also_by_a_part_and_a_refusal_is_not(project):
    project.plan_accident(CALLS_PER_RUN, "raise RuntimeError('the device is full')")
    assert "the device is full" in start().stderr
    for part in ("1/2", "2/2"):
        commands.dmtl(*STUDY, "--seeds", "2", "--jobs", "1", "--out", "kept", "--part", part, "--resume")
    assert "6 of them done" in start().stderr
    start("new")
    assert project.read_results("kept") == project.read_results("new")
    options = "study --ranks 4 --rounds 2 --seeds 1 --jobs 1 --link age=3 --over algorithm=extra,diffusion --out other"
    assert "1 run failed" in commands.dmtl(*options.split()).stderr
    assert "3 runs, 3 of them done" in commands.dmtl(*options.split()).stderr


def test_the_study_that_ends_last_takes_the_whole_folder(project):
    other_study = [*STUDY[:-1], "screen=average", "--seeds", "1", "--jobs", "1", "--out", "kept"]
    project.plan_accident(CALLS_PER_RUN, f"from tests.support.commands import dmtl; dmtl(*{other_study})")
    assert "another study has used kept meanwhile" in start().stderr
    report = commands.dmtl("report", "kept", "--format", "csv").stdout
    assert "mine.py" in report
    assert report == (project.folder / "kept/table.csv").read_text()
