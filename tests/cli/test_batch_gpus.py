"""Batch scripts that request GPUs, written on a machine that has none."""

from pathlib import Path

import pytest

from tests.support.commands import dmtl

DATA = ("--data", "synthetic:rows=20,features=4,tasks=2", "--rounds", "2")
UNUSED = "on processors only"


@pytest.fixture(autouse=True)
def _in_a_folder_with_an_image(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("dmtl.sif").touch()


def write_command_script(scheduler, *options):
    return dmtl(scheduler, "--container", "dmtl.sif", "--time", "1:00:00", *options, "--", "python", "train.py")


@pytest.mark.parametrize(
    ("scheduler", "line"), [("slurm", "#SBATCH --gpus-per-node=a100:2"), ("lsf", '#BSUB -gpu "num=2:gmodel=a100"')]
)
def test_gpus_may_have_a_type_and_each_gets_a_rank(scheduler, line):
    text = write_command_script(scheduler, "--gpus", "a100:2").stdout
    assert line in text.splitlines()
    assert "mpirun -n 2 " in text


@pytest.mark.parametrize(
    ("scheduler", "gpus", "advice"),
    [("pbs", "a100:2", "--constraint"), ("slurm", "a100", "as in a100:2"), ("slurm", "a\nb:2", "as in a100:2")],
)
def test_gpus_that_cannot_be_requested_are_refused(scheduler, gpus, advice):
    done = write_command_script(scheduler, "--gpus", gpus)
    assert done.code == 2
    assert advice in done.stderr


@pytest.mark.parametrize(
    ("scheduler", "directive", "has_gpus"),
    [
        ("slurm", "--gres=gpu:a100:2", True),
        ("slurm", "--gres=tmp:5G,gpu:1", True),
        ("slurm", "--gpus-per-task=1", True),
        ("slurm", "-G a100:2", True),
        ("pbs", "-l ngpus=1", True),
        ("lsf", "-gpu num=1", True),
        ("slurm", "--gres=tmp:5G", False),
        ("lsf", "-G physics", False),
    ],
)
def test_a_container_gets_the_gpus_of_a_directive(scheduler, directive, has_gpus):
    text = write_command_script(scheduler, "--ranks", "2", f"--directive={directive}").stdout
    assert text.count("apptainer exec --nv") == has_gpus * text.count("apptainer exec")
    assert "apptainer exec" in text


@pytest.mark.parametrize("command", [("run", *DATA), ("study", *DATA, "--over", "algorithm=local,diffusion")])
def test_a_script_warns_of_gpus_that_no_loss_can_use(command):
    assert UNUSED in dmtl("slurm", "--gpus", "1", "--", *command).stderr
    assert UNUSED not in dmtl("slurm", "--", *command).stderr


def test_a_machine_without_the_gpu_writes_the_script_of_a_study():
    pytest.importorskip("torch")
    study = ("study", *DATA, "--algorithm", "diffusion:0.1", "--over", "loss=cnn:device=cuda:63,least-squares")
    done = dmtl("slurm", "--gpus", "64", "--", *study)
    assert done.code == 0, done.stderr
    assert UNUSED not in done.stderr
    assert "GPUs that PyTorch sees" in dmtl("slurm", "--", *study).stderr
