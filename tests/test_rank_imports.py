"""A rank of screened gossip loads little more than it calls, because a thousand ranks may import at the same time."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

RANK = """
import sys
import dmtl.cli.main, dmtl.cli.start
from dmtl.planner.derived.twin_plan import plan_twin
from dmtl.settings.config import parse_config
from dmtl.planner.plan import plan_for_runner
from dmtl.results.recorder import score_baseline

settings = {"algorithm": "laplacian", "topology": "complete", "byzantine": {0: "sign-flip"}, "screen": "auto"}
plan = plan_for_runner(parse_config({**settings, "ranks": 4, "rounds": 5}))
score_baseline(plan, [plan.node(3), plan_twin(plan, None).node(3)])
print(*sys.modules)
"""
ROOT = Path(__file__).parents[1]
WHOLE_JOB = """
import sys
from dmtl.__main__ import main
from dmtl.mpi.backend import MpiBackend

end_job = MpiBackend.exit

def list_modules_and_end(backend, code):
    if backend.comm.rank == 3:
        print(*sys.modules, flush=True)
    end_job(backend, code)

MpiBackend.exit = list_modules_and_end
main()
"""
COMMAND = "import atexit, sys; from dmtl.__main__ import main; atexit.register(lambda: print(*sys.modules)); main()"
UNUSED = (
    *("scipy", "pandas", "sklearn", "torch", "numba", "matplotlib", "rich"),
    *(
        "dmtl.stats.mixed.fit",
        "dmtl.algorithms.auto.mixed_model",
        "dmtl.algorithms.auto.median_pull",
        "dmtl.algorithms.lifts",
    ),
    *("dmtl.algorithms.one_model", "dmtl.attacks.forge", "dmtl.data.file", "dmtl.data.tables.table"),
    *(
        "dmtl.planner.methods.auto",
        "dmtl.planner.building.tuning_folds",
        "dmtl.results.report",
        "dmtl.runtime.links.arrivals",
    ),
    *("importlib.metadata", "dmtl.algorithms.wrappers.certified", "dmtl.algorithms.wrappers.personal"),
    *("numpy.ma", "dmtl.tasks.torch", "dmtl.algorithms.wrappers.regrouped", "dmtl.cli._commands.models"),
    *("dmtl.algorithms.wrappers.streamed", "dmtl.algorithms.wrappers.tuned"),
    *("dmtl.core.device", "dmtl.runtime.devices", "dmtl.planner.building.devices"),
)


def test_a_rank_of_screened_gossip_loads_no_reader_of_tables_and_no_other_family_of_methods():
    done = subprocess.run([sys.executable, "-c", RANK], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert not set(UNUSED) & set(done.stdout.split())


@pytest.mark.mpi
def test_a_rank_that_does_not_report_loads_none_of_these_until_its_job_ends(mpirun, tmp_path):
    options = "--algorithm laplacian --topology complete --byzantine 1 --attack sign-flip --screen auto --rounds 5"
    done = mpirun(4, "-c", WHOLE_JOB, "run", *options.split(), "--quiet", "--out", str(tmp_path / "run"))
    assert done.returncode == 0, done.stderr
    modules = {*done.stdout.split(), "dmtl.mpi.roll_call"}  # A rank loads this if it has to wait.
    assert "dmtl.mpi.sync" in modules
    assert not set(UNUSED) & modules
    files = [name for name in modules if name.startswith("dmtl.") and not (ROOT / name.replace(".", "/")).is_dir()]
    assert len(files) <= 293


def test_the_rank_that_reports_a_plain_run_loads_neither_tuning_nor_the_method_for_neural_networks(tmp_path):
    command = [sys.executable, "-c", COMMAND, "run", "--ranks", "3", "--rounds", "2", "--out", str(tmp_path / "run")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert "dmtl.results.scores.reader" in done.stdout.split()
    assert not {"dmtl.algorithms.wrappers.tuned", "dmtl.algorithms.auto.median_pull"} & set(done.stdout.split())


def test_a_run_on_one_file_and_its_report_load_neither_plug_ins_nor_figures(tmp_path):
    def list_modules(words):
        command = [sys.executable, "-c", COMMAND, *words.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        return set(done.stdout.splitlines()[-1].split())

    x = np.random.default_rng(0).normal(size=(90, 3))
    np.savez(tmp_path / "rows.npz", X=x[:, :2], y=x.sum(axis=1), task=np.arange(90) % 3)
    unused = {"importlib.metadata", "networkx", "scipy", "matplotlib", "dmtl.algorithms.lifts", "dmtl.study"}
    assert not unused & list_modules("run --data rows.npz --algorithm pdmm --topology complete --out run")
    modules = list_modules("report run")
    assert not {*unused, "dmtl.planner.plan", "dmtl.runtime.runner"} & modules
    assert sum(name.startswith("dmtl.") for name in modules) <= 250
