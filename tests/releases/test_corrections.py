"""A correction reaches the user by each way in which stored settings run again."""

import json

import pytest

import dmtl
from dmtl.formats.table import FORMAT
from dmtl.results.earlier.corrections import describe_correction
from tests.support import commands

CLASSES = {"data": "digits", "ranks": 3, "topology": "complete"}
BASELINE_NOTE = "local classifiers weigh"


def describe(**settings):
    return describe_correction(dmtl.plan(dmtl.load(CLASSES | settings)))


def test_no_correction_hides_another():
    warning = describe(algorithm="diffusion", screen="median", personalise=True, stop="stalled=50", format=7)
    assert all(words in warning for words in ("weakened the screen", "tests of convergence", BASELINE_NOTE))


@pytest.mark.parametrize(("algorithm", "number"), [("local:best=true", 12), ("local", 11), ("auto", FORMAT)])
def test_an_unaffected_run_has_no_warning(algorithm, number):
    assert not describe(algorithm=algorithm, format=number)


@pytest.mark.parametrize("number", [11, 12])
def test_a_continued_study_names_a_withdrawn_baseline_although_its_new_cells_are_unaffected(tmp_path, number):
    options = CLASSES | {"algorithm": "diffusion", "rounds": 3, "seeds": 1, "out": tmp_path}
    dmtl.run_study({"screen": ["average"]}, **options)
    grid_file = tmp_path / "study.json"
    grid_file.write_text(json.dumps(json.loads(grid_file.read_text()) | {"format": number}))
    words = "--data digits --ranks 3 --topology complete --algorithm diffusion --rounds 3 --seeds 1 --jobs 1"
    done = commands.dmtl("study", *words.split(), "--over", "screen=average,median", "--out", str(tmp_path))
    assert done.code == 0, done.stderr
    assert " ".join(done.stderr.split()).count(BASELINE_NOTE) == (number == 11)
    assert ("earlier release" in (tmp_path / "table.tex").read_text()) == (number == 11)
    assert ("earlier release" in commands.dmtl("report", str(tmp_path)).stdout) == (number == 11)
