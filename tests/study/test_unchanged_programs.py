"""Ordinary programs, which a study that resumes must neither stop nor compute twice."""

import ast
import os
import shutil
import sys
import time
from pathlib import Path

import pytest

import dmtl
from dmtl.study.runs import read_stored_runs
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
    dmtl.inputs.places.forget_files()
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
    dmtl.run_study({"screen": ["mine.py:screen"]}, seeds=1, out="kept", resume=True, **options)
    return count_runs() - count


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


@pytest.mark.parametrize("log", ["slurm-17.out", "__pycache__/source.pyc", "work.ipynb"])
def test_a_log_in_the_folder_of_an_own_source_is_no_data(log):
    screen = f"def screen(rows):\n    with open('sites/{log}', 'a') as file: file.write('.')\n    return rows[0]"
    write({"mine.py": screen, "source.py": SOURCE.format(""), "sites/site.csv": ROWS, f"sites/{log}": ""})
    assert [start(data="source.py:Sites:root=sites") for _ in range(2)] == [2, 0]


@pytest.mark.parametrize(
    ("names", "options"),
    [
        (["sites/site.csv", "sites/README.md"], {"data": "source.py:Sites:root=sites"}),
        (["sites/log.txt", "sites/oak.txt"], {"data": "sites", "target": "y"}),
    ],
)
def test_data_with_the_name_of_a_log_count(names, options):
    rows = "x,y\n" * ("target" in options) + ROWS
    write({"mine.py": LOGGED["mine.py"], "source.py": SOURCE.format(""), **dict.fromkeys(names, rows)})
    start(**options)
    write({names[0]: f"{rows}1,1\n"})
    assert start(**options) == 2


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
    dmtl.inputs.own_code._list_imports.cache_clear()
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
    files = dmtl.inputs.own_code.follow_imports([os.path.abspath("mine.py")])
    assert {Path(file).name for file in files} == {"__init__.py", "mine.py", "rule.py"}
