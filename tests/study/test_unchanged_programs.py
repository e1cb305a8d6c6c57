"""Ordinary programs, which the watch over code and data must neither stop nor make compute anything twice."""

import ast
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

import dmtl
from dmtl.study.runs import read_stored_runs
from tests.support import commands
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
OPTIONS = {"topology": "complete", "rounds": 2, "algorithm": "diffusion"}
SYNTHETIC = {"data": "synthetic:rows=9", "ranks": 3, **OPTIONS}
HELPER = "K = 1.0\ndef centre(rows):\n    for row in rows:\n        return K * rows.mean(0)\n"
SCREEN = "import helper\ndef screen(rows): return helper.centre(rows)\n"
STUDY = f"""
import sys, dmtl
sys.modules["matplotlib"] = None
def study():
    return dmtl.run_study({{"screen": ["mine.py:screen"]}}, seeds=1, out="kept", **{SYNTHETIC}).summary()["mean"][0]
"""
SOURCE = """
import shutil
from dataclasses import dataclass
from pathlib import Path
import numpy as np
from dmtl.data.pool import Data, Pool

@dataclass(frozen=True)
class Sites(Data):
    root: str = "sites"

    def load(self, ranks, seed):
        {}
        rows = np.vstack([np.loadtxt(file, delimiter=",") for file in sorted(Path(self.root).glob("site*"))])
        return Pool(rows[:, :1], rows[:, 1], np.arange(len(rows)) % 3, np.arange(len(rows)))
"""
ROWS = "".join(f"{x},{x * x % 7}\n" for x in range(30))
LAB = {
    "mine.py": "from lab.robust import centre\ndef screen(rows): return centre(rows)\n",
    "src/lab/__init__.py": "from importlib.metadata import version\n",
    "src/lab/robust.py": HELPER,
    "src/lab/plots.py": "",
}
TARGET = {
    "mine.py": "import helper, tiny\ndef screen(rows): return helper.centre(rows)\n",
    "src/tiny/__init__.py": "from . import inner\n",
    "src/tiny/inner.py": "'the library'\n",
    "src/tiny-1.dist-info/RECORD": "tiny/__init__.py,,\ntiny/inner.py,,\n",
    "src/helper.py": HELPER,
}
LOGGED = {"mine.py": "def screen(rows): return rows[0]\n", "sites/a.csv": f"x,y\n{ROWS}", "sites/job.log": "started"}
LOGGED |= {"sites/b.csv": f"x,y\n{ROWS}1,1\n"}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [str(tmp_path / "src"), *sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    for name in ("PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX"):
        monkeypatch.delenv(name, raising=False)
    yield
    restart_interpreter()


def restart_interpreter():
    dmtl.places._load_file.cache_clear()
    dmtl._own_code._VERSIONS.clear()
    dmtl._own_code.RUN_SOURCES.clear()
    dmtl._own_code.FIRST_CONSTANTS.clear()
    for name in [*sys.modules]:
        if name.partition(".")[0] in ("mine", "source", "helper", "lab", "tiny"):
            del sys.modules[name]


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def count_runs():
    return len(Path("kept/runs.jsonl").read_text().splitlines()) if Path("kept/runs.jsonl").exists() else 0


def start(**options):
    """Return the number of runs that a start of the study computes."""
    restart_interpreter()
    count = count_runs()
    options = OPTIONS | options if options else SYNTHETIC
    dmtl.run_study({"screen": ["mine.py:screen"]}, seeds=1, out="kept", **options)
    return count_runs() - count


def start_script(before, after="", *flags):
    """Return the number of runs that a script computes, and of its warnings on its code."""
    count = count_runs()
    command = [sys.executable, *flags, "-c", f"{before}\n{STUDY}\n{after}\nstudy()"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    return count_runs() - count, done.stderr.count("of that code")


def test_bytecode_of_another_build_of_python_is_no_edit():
    write({"mine.py": SCREEN, "helper.py": HELPER})
    subprocess.run([sys.executable, "-X", "no_debug_ranges", "-m", "py_compile", "helper.py"], check=True)
    assert [start_script("import helper") for _ in range(2)] == [(2, 0), (0, 0)]


def test_a_script_that_sets_a_constant_computes_its_runs_once():
    write({"mine.py": SCREEN, "helper.py": HELPER})
    assert start() == 2
    assert [start_script("import helper", "helper.K = 0.5", "-B") for _ in range(2)] == [(1, 1), (0, 1)]
    assert start() == 0


def test_a_module_that_a_script_writes_and_imports_before_dmtl_is_not_in_doubt():
    write({"mine.py": SCREEN})
    assert (
        start_script(f"import time; time.sleep(0.1); open('helper.py', 'w').write({HELPER!r}); import helper")[1] == 0
    )


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells when a process began")
def test_a_module_that_was_edited_before_the_import_of_dmtl_is_in_doubt():
    write({"mine.py": SCREEN, "helper.py": HELPER})
    assert start_script("import helper, time; time.sleep(0.1); open('helper.py', 'a').write('K = 2')") == (2, 1)
    assert start() == 1


def test_a_notebook_goes_on_after_each_edit(tmp_path):
    manager = pytest.importorskip("jupyter_client.manager")
    write({"mine.py": SCREEN, "helper.py": HELPER})
    environment = os.environ | {"IPYTHONDIR": str(tmp_path / "ipython"), "JUPYTER_RUNTIME_DIR": str(tmp_path)}
    kernel = manager.KernelManager(transport="ipc", connection_file="kernel.json")
    kernel.start_kernel(env=environment)
    client = kernel.client()

    def run_cell(code):
        texts = []
        reply = client.execute_interactive(
            code, timeout=TIMEOUT, output_hook=lambda message: texts.append(message["content"].get("text", ""))
        )
        assert reply["content"]["status"] == "ok", reply["content"]
        return "".join(texts)

    def edit(factor, age):
        write({"helper.py": HELPER.replace("K *", f"{factor} *")})
        os.utime("helper.py", (time.time(), time.time() + age))  # Bytecode tells only whole seconds apart.

    def read_error(text):
        return float(text.partition("error=")[2].split()[0])

    try:
        client.start_channels()
        client.wait_for_ready(TIMEOUT)
        cell = "print(f'error={study()}')"
        first = run_cell(f"import importlib, helper\n{STUDY}\n{cell}")
        edit(0.5, 10)
        reloaded = run_cell(f"importlib.reload(helper)\n{cell}")
        run_cell("%load_ext autoreload\n%autoreload 2")
        edit(1.0, 20)
        automatic = run_cell(cell)
    finally:
        client.stop_channels()
        kernel.shutdown_kernel(now=True)
    assert read_error(first) == read_error(automatic) != read_error(reloaded)
    assert (first + reloaded).count("of that code") == 0
    assert automatic.count("of that code") <= 1


@pytest.mark.parametrize("log", ["slurm-17.out", "log.txt", "__pycache__/source.pyc", "work.ipynb"])
def test_a_log_in_the_folder_of_an_own_source_is_no_data(log):
    screen = f"def screen(rows):\n    with open('sites/{log}', 'a') as file: file.write('.')\n    return rows[0]"
    write({"mine.py": screen, "source.py": SOURCE.format(""), "sites/site.csv": ROWS, f"sites/{log}": ""})
    assert [start(data="source.py:Sites:root=sites") for _ in range(2)] == [2, 0]


def test_the_file_to_which_a_study_prints_is_no_data():
    write({"mine.py": LOGGED["mine.py"], "source.py": SOURCE.format("print('loaded', flush=True)")})
    write({"sites/site.csv": ROWS})
    output = os.dup(1)
    with open("sites/said.txt", "a") as file, pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", file)
        os.dup2(file.fileno(), 1)
        try:
            assert [start(data="source.py:Sites:root=sites") for _ in range(2)] == [2, 0]
        finally:
            os.dup2(output, 1)
            os.close(output)


@pytest.mark.parametrize(
    ("names", "options"),
    [
        (["sites/site.out", "sites/README.md"], {"data": "source.py:Sites:root=sites"}),
        (["sites/site.out", "sites/meta.json"], {"data": "source.py:Sites:root=sites"}),
        (["sites/log.txt", "sites/oak.txt"], {"data": "sites", "target": "y"}),
    ],
)
def test_data_with_the_name_of_a_log_count(names, options):
    rows = "x,y\n" * ("target" in options) + ROWS
    write({"mine.py": LOGGED["mine.py"], "source.py": SOURCE.format(""), **dict.fromkeys(names, rows)})
    start(**options)
    write({names[0]: f"{rows}1,1\n"})
    assert start(**options) == 2


def test_the_file_of_a_later_seed_counts_although_it_has_the_name_of_a_log():
    write({"mine.py": LOGGED["mine.py"], "source.py": SOURCE.format("").replace('"site*"', 'f"site{seed}.out"')})
    write({"sites/site0.out": ROWS, "sites/site1.out": ROWS, "sites/slurm-17.out": ""})

    def compute_error():
        options = {"data": "source.py:Sites:root=sites", "seeds": 2, "out": "kept", **OPTIONS}
        return dmtl.run_study({"screen": ["mine.py:screen"]}, **options).summary()["mean"][0]

    first_error = compute_error()
    first_count = count_runs()
    write({"sites/slurm-17.out": "more"})
    assert (compute_error(), count_runs()) == (first_error, first_count)
    write({"sites/site1.out": f"{ROWS}1,50\n"})
    assert compute_error() != first_error


@pytest.mark.parametrize("table", ["site.out", "site.jsonl"])
def test_a_log_that_the_source_only_writes_costs_nothing_and_is_named_when_runs_are_reused(table):
    write({"mine.py": LOGGED["mine.py"], f"sites/{table}": ROWS, "sites/job.out": "", "sites/work.ipynb": ""})
    write({"source.py": SOURCE.format("with open('sites/job.out', 'a') as log: log.write('.')")})
    words = [f"--{name}={value}" for name, value in OPTIONS.items()] + ["--over=screen=mine.py:screen", "--seeds=1"]
    command = ["study", "--data=source.py:Sites:root=sites", *words, "--jobs=1", "--out=kept"]
    warning = "are not checked: sites/job.out. If"
    assert [warning in commands.dmtl(*command).stderr for _ in range(2)] == [False, True]
    with pytest.warns(UserWarning, match=warning):
        start(data="source.py:Sites:root=sites")
    assert count_runs() == 2


def test_runs_during_which_the_files_of_an_own_source_change_warn_and_are_repeated():
    screen = "import os\ndef screen(rows):\n    os.path.exists('new') and os.replace('new', 'sites/site.csv')\n"
    write({"mine.py": f"{screen}    return rows[0]", "source.py": SOURCE.format("")})
    write({"sites/site.csv": ROWS, "new": f"{ROWS}1,1\n"})
    with pytest.warns(UserWarning, match=r"site\.csv has changed while the study ran"):
        start(data="source.py:Sites:root=sites")
    write({"sites/site.csv": ROWS})
    assert [start(data="source.py:Sites:root=sites") for _ in range(2)] == [2, 0]


def test_a_study_without_out_also_repeats_the_runs_whose_data_changed():
    screen = "import os\ndef screen(rows):\n    os.path.exists('new') and os.replace('new', 'sites/site.csv')\n"
    write({"mine.py": f"{screen}    return rows[0]", "source.py": SOURCE.format(""), "new": f"{ROWS}1,1\n"})
    words = [f"--{name}={value}" for name, value in OPTIONS.items()] + ["--over=screen=mine.py:screen", "--seeds=1"]
    for is_changed in (True, False):
        write({"sites/site.csv": ROWS})
        text = commands.dmtl("study", "--data=source.py:Sites:root=sites", *words, "--jobs=1").stderr
        assert ("2 runs, 0 of them done" in text, "has changed" in text) == (True, is_changed)


def test_a_source_that_refuses_the_last_seed_fails_only_those_runs():
    refusal = "if seed: raise __import__('dmtl').ConfigError('there is only one fold.')"
    write({"mine.py": LOGGED["mine.py"], "source.py": SOURCE.format(refusal), "sites/site.csv": ROWS})
    dmtl.run_study({"screen": ["mine.py:screen"]}, data="source.py:Sites:root=sites", seeds=2, out="kept", **OPTIONS)
    assert sorted(run.has_failed for run in read_stored_runs(Path("kept")).values()) == [False, False, True, True]


def test_a_source_that_unpacks_its_archive_computes_each_run_once(monkeypatch):
    write({"mine.py": LOGGED["mine.py"], "packed/site.csv": ROWS})
    write({"source.py": SOURCE.format("shutil.unpack_archive('sites/all.zip', 'sites')")})
    shutil.make_archive("sites/all", "zip", "packed")
    keys = []
    run_once = dmtl.study.runs.run_once

    def unpack_and_run(key, *arguments, **options):
        keys.append(key)
        shutil.unpack_archive("sites/all.zip", "sites")  # As a worker does, which has not loaded the data yet.
        return run_once(key, *arguments, **options)

    monkeypatch.setattr("dmtl.study._api.run_once", unpack_and_run)
    assert [start(data="source.py:Sites:root=sites") for _ in range(2)] == [2, 0]
    assert len(keys) == 2


@pytest.mark.parametrize("folder", ["src/", ""])
def test_libraries_in_a_target_folder_are_not_parsed_and_own_files_once(folder, monkeypatch):
    write({name.replace("src/", folder): text for name, text in TARGET.items()})
    sources = []
    parse = ast.parse
    monkeypatch.setattr(ast, "parse", lambda text, *more, **keys: sources.append(text) or parse(text, *more, **keys))
    dmtl._own_code._outline.cache_clear()
    start()
    assert [sources.count(text.encode()) for text in TARGET.values()] == [1, 0, 0, 0, 1]
    write({f"{folder}tiny/inner.py": ""})
    assert start() == 0


@pytest.mark.parametrize(
    ("imports", "count"),
    [
        ("from importlib.metadata import version", 0),
        ("from importlib import resources", 0),
        ("from importlib import import_module", 1),
        ("import importlib.metadata\nload = importlib.import_module", 1),
    ],
)
def test_only_a_package_that_may_import_by_computed_names_counts_whole(imports, count):
    write(LAB | {"src/lab/__init__.py": imports})
    start()
    write({"src/lab/plots.py": "COLOUR = 'blue'"})
    assert start() == count


def test_an_environment_inside_a_package_is_no_own_code():
    write({"__init__.py": "", "mine.py": "import importlib", "parts/rule.py": "", ".venv/lib/site-packages/big.py": ""})
    files = dmtl._own_code.follow_imports([os.path.abspath("mine.py")])
    assert {Path(file).name for file in files} == {"__init__.py", "mine.py", "rule.py"}
