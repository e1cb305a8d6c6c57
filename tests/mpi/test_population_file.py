"""The processes of a job store a large population once, and the summary survives the faults of any of them."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl import load
from dmtl.experiment.saved_models import read_models
from dmtl.results._model.new_tasks import find_largest_population
from dmtl.results.files import read_config
from tests.support.commands import dmtl

pytestmark = pytest.mark.mpi


def run_as_if_large(*arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.results._model.model_file.MAX_POPULATION_BYTES", 0)
        patch.setattr("dmtl.experiment._auto.mixed_setup.MAX_SEPARATE_RANKS", 2)
        return dmtl(*arguments)


def test_ranks_share_one_file_of_the_population(shared_job, tmp_path):
    job = tmp_path / "job"
    run = ["run", "-q", "--algorithm=mixed-model", "--data=synthetic:features=2,rows=20,tasks=3", "--overwrite"]
    shared_job(3, run_as_if_large, *run, f"--out={job}")
    assert dmtl(*run, f"--out={tmp_path / 'one'}").code == 0
    assert read_config(job)["algorithm"]["flooding"] == "processes"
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
