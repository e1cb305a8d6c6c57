"""The processes of a job store a large population once, and the summary survives the faults of any of them."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl import load
from dmtl.mpi.collective import MpiCollective
from dmtl.planner.common.saved_models import read_models
from dmtl.planner.plan import plan_for_runner
from dmtl.results.models.new_tasks import find_largest_population
from dmtl.results.storage.files import read_config
from tests.support.commands import dmtl

pytestmark = pytest.mark.mpi

DYING_WRITER = """
import contextlib, os, signal
from dmtl.__main__ import main
from dmtl.results.models import model_file

open_atomically = model_file.open_atomically

@contextlib.contextmanager
def kill_first_writer(path, mode):
    with open_atomically(path, mode) as file:
        yield file
        with contextlib.suppress(FileExistsError):
            (path.parent / "killed").touch(exist_ok=False)
            file.truncate(100)
            os.kill(os.getpid(), signal.SIGKILL)

model_file.MAX_POPULATION_BYTES = 0
model_file.open_atomically = kill_first_writer
main()
"""


def run_as_if_large(*arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.results.models.model_file.MAX_POPULATION_BYTES", 0)
        patch.setattr("dmtl.planner.methods.mixed_setup.MAX_SEPARATE_RANKS", 2)
        return dmtl(*arguments)


def test_ranks_share_one_file_of_the_population(shared_job, tmp_path):
    job = tmp_path / "job"
    run = ["run", "-q", "--algorithm=mixed-model", "--data=synthetic:features=2,rows=20,tasks=3", "--overwrite"]
    shared_job(3, run_as_if_large, *run, f"--out={job}")
    assert dmtl(*run, f"--out={tmp_path / 'one'}").code == 0
    assert read_config(job)["algorithm"]["flooding"] == "processes"
    assert "mixed-model:flooding=ranks" in dmtl("rejoin", str(job), "--rank", "1").stderr
    (file,) = job.glob("population-*")
    assert not any(b"population.effects" in archive.read_bytes() for archive in job.glob("*.tar"))
    assert str(load(job).summary()) == str(load(tmp_path / "one").summary())
    assert all(model.population for rank in range(3) for model in read_models(job, rank).values())

    models = read_models(job)
    name, liar = next(iter(models.items()))
    models[name] = liar._replace(population=liar.population._replace(rows=np.ones(4, np.int64)))
    assert find_largest_population(models)[1] is liar.population

    assert dmtl("unpack", str(job), "2", f"--out={tmp_path / 'part'}").code == 0
    assert find_largest_population(read_models(tmp_path / "part"))

    file.write_bytes(file.read_bytes()[:-1] + b"\x01")
    assert "missing or damaged" in " ".join(load(job).summary().notes)
    assert dmtl("run", "--rounds=1", "--overwrite", f"--out={job}").code == 0
    assert not file.exists()


def test_the_population_survives_a_rank_that_is_killed_while_it_writes(mpirun, ulfm, tmp_path):
    run = ["run", "-q", "--algorithm=mixed-model", "--data=synthetic:features=2,rows=20,tasks=3"]
    mpirun(3, "-c", DYING_WRITER, *run, f"--out={tmp_path / 'job'}", launcher=ulfm)
    assert dmtl(*run, f"--out={tmp_path / 'one'}").code == 0
    survivors = read_models(tmp_path / "job")
    assert len(survivors) == 2
    expected_population = find_largest_population(read_models(tmp_path / "one"))[1]
    np.testing.assert_array_equal(find_largest_population(survivors)[1].effects, expected_population.effects)


def plan_large_job(is_fault_tolerant, returns):
    from mpi4py import MPI

    settings = {"algorithm": "auto", "data": "synthetic:features=2,rows=20,tasks=3", "returns": returns}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OMPI_MCA_mpi_ft_enable", str(is_fault_tolerant))
        collective = MpiCollective(MPI.COMM_WORLD)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.planner.methods.mixed_setup.MAX_SEPARATE_RANKS", 2)
        return plan_for_runner(load(settings), 0, collective).config.algorithm["flooding"]


@pytest.mark.parametrize(
    ("is_fault_tolerant", "returns", "relay"),
    [(True, True, "ranks"), (True, False, "processes"), (False, True, "processes")],
)
def test_a_job_that_can_take_a_rank_back_keeps_the_relay_for_that(is_fault_tolerant, returns, relay, shared_job):
    assert shared_job(3, plan_large_job, is_fault_tolerant, returns) == [relay] * 3
