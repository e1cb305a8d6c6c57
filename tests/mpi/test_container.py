"""The container image, built from its definition, in jobs of a real Slurm.

Its base is a Debian from debootstrap in place of the same one from Docker Hub, which test machines may not reach.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mpi.jobs import DATA
from tests.mpi.slurm_cluster import ended, missing, sbatch, slurm_cluster
from tests.support.runs import final

ROOT = Path(__file__).parent.parent.parent
BIN = Path(sys.prefix, "bin")
RUN = (*DATA[2:], "--rounds", "3000", "--checkpoint-every", "50")


def lacking() -> str:
    """Return why no image can be built here; empty if one can."""
    programs = [name for name in ("apptainer", "debootstrap", "newuidmap") if not shutil.which(name)]
    if programs:
        return f"there is no {', '.join(programs)}: install apptainer, debootstrap and uidmap"
    if "root:" not in Path("/etc/subuid").read_text():
        return "root has no line in /etc/subuid: root:100000:65536, and the same in /etc/subgid"
    return missing()


REASON = lacking()
pytestmark = [pytest.mark.mpi, pytest.mark.slow, pytest.mark.timeout(1800)]
pytestmark += [pytest.mark.skipif(bool(REASON), reason=REASON)]


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    folder = tmp_path_factory.mktemp("image")
    base, definition, pip = folder / "base", folder / "dmtl.def", folder / "pip.conf"
    subprocess.run(["debootstrap", "--variant=minbase", "trixie", str(base)], check=True, stdout=subprocess.DEVNULL)
    for device in (base / "dev").iterdir():  # which cannot be copied without all of root's rights
        shutil.rmtree(device) if device.is_dir() and not device.is_symlink() else device.unlink()
    text = (ROOT / "containers" / "dmtl.def").read_text()
    assert text.startswith("Bootstrap: docker\nFrom: debian:trixie")
    definition.write_text(f"Bootstrap: localimage\nFrom: {base}\n" + text.split("\n", 2)[2])
    flags = ["--fakeroot", "--sandbox", "--build-arg", "EXTRAS=mpi"]
    if certificates := os.environ.get("SSL_CERT_FILE"):  # this machine reaches PyPI through a proxy
        pip.write_text("[global]\ncert = /etc/proxy.crt\n")
        for source, target in ((pip, "/etc/pip.conf"), (certificates, "/etc/proxy.crt")):
            Path(f"{base}{target}").touch()
            flags += ["--bind", f"{source}:{target}:ro"]
    subprocess.run(["apptainer", "build", *flags, str(folder / "dmtl"), str(definition)], check=True, cwd=ROOT)
    return folder / "dmtl"


def test_jobs_in_a_container_resume_and_have_the_bits_of_one_process(image, tmp_path, monkeypatch):
    monkeypatch.setenv("APPTAINER_USERNS", "1")  # root of a test machine may lack some of root's rights
    with slurm_cluster(tmp_path / "slurm", nodes=2) as cluster:
        for name, start in {"inside": (), "outside": ("--nodes", "2", "--launcher", str(BIN / "mpirun"))}.items():
            folder = tmp_path / name
            folder.mkdir()
            size = ("--ranks", "2", "--time", "10", "--container", str(image))
            number = sbatch(cluster, folder, *size, *start, "--", *RUN, "--out", "out")
            cluster.until(lambda folder=folder: list(folder.glob("out/*.*.*.tar")))
            cluster.ask("scancel", "--batch", "--signal=USR1", number)  # as Slurm does before the time limit
            job = ended(cluster, number)
            assert (job["JobState"], job["Restarts"]) == ("COMPLETED", "1"), (folder / "printed").read_text()
    alone = ["apptainer", "exec", str(image), "dmtl", *RUN, "--ranks", "2", "--out", "alone"]
    subprocess.run(alone, check=True, cwd=tmp_path)
    for rank in range(2):
        models = [final(tmp_path / name, rank)["model.x"].tobytes() for name in ("alone", "inside/out", "outside/out")]
        assert models[0] == models[1] == models[2]
