"""Studies of attacks and screens keep the scales and the step sizes of the release that began them.

Releases 0.18.0 and 0.19.0 wrote the studies in the archive by the command ``STUDY``, with each of the ``ATTACKERS``.
"""

from pathlib import Path

import pytest

from dmtl.study.runs import read_stored_runs
from tests.support.archives import unpack
from tests.support.commands import dmtl

STUDY = (
    "study --data produc --tasks 0-5 --topology complete --rounds 5 --seeds 1 --jobs 1 --attack sign-flip "
    "--over screen=average,median"
)
ATTACKERS = {"varied": "--over byzantine=0,1", "fixed": "--byzantine 1"}


def read_errors(folder):
    runs = read_stored_runs(folder)
    return {(key, row["rank"]): row["test_rmse"] for key, run in runs.items() for row in run.rows}


@pytest.mark.parametrize("name", ATTACKERS)
@pytest.mark.parametrize("release", ["0.18.0", "0.19.0"])
def test_a_stored_study_computes_nothing_again_and_its_new_runs_are_those_of_its_release(release, name, tmp_path):
    unpack(Path(__file__).with_name("stored_studies.tar.xz"), tmp_path)
    folder = tmp_path / release / name
    command = [*STUDY.split(), *ATTACKERS[name].split(), "--out", str(folder)]
    lines = (folder / "runs.jsonl").read_text()
    errors = read_errors(folder)
    done = dmtl(*command)
    assert (done.code, (folder / "runs.jsonl").read_text()) == (0, lines)
    assert ("takes the step size of a screen" in " ".join(done.stderr.split())) == (release == "0.19.0")
    (folder / "runs.jsonl").unlink()
    assert dmtl(*command).code == 0
    assert read_errors(folder) == pytest.approx(errors, rel=1e-6)


@pytest.mark.parametrize("is_false", [False, True])
def test_a_new_study_leaves_the_scales_to_its_runs_and_names_false_ones(is_false, tmp_path):
    options = [*ATTACKERS["varied"].split(), *["--set", "truthful_scales=false"] * is_false]
    done = dmtl(*STUDY.split(), *options, "--out", str(tmp_path))
    assert ("with false means and variances" in " ".join(done.stdout.split())) == is_false
    assert "truthful" not in (tmp_path / "table-notes.txt").read_text()
