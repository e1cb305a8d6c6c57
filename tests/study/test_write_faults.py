"""Whichever write of a study fails, it ends with one sentence, and a second start gives the undisturbed table."""

import shutil

import pytest

from tests.support.commands import dmtl
from tests.support.write_faults import Fault, dmtl_with_fault

STUDY = "study --data synthetic:rows=9,features=2 --ranks 4 --topology complete --rounds 2 --seeds 1 --jobs 1"
SCREENS = "--byzantine 1 --attack sign-flip --over screen=average,median"


@pytest.mark.parametrize("is_lasting", [False, True])
@pytest.mark.parametrize(
    "stride", [9, pytest.param(1, marks=[pytest.mark.slow, pytest.mark.study_figure])], ids=["sample", "all"]
)
def test_a_study_outlives_any_failing_write(stride, is_lasting, tmp_path):
    folder = tmp_path / "study"
    command = [*STUDY.split(), *SCREENS.split(), "--out", str(folder)]
    dmtl_with_fault(undisturbed := Fault(folder), *command)
    table, names = (folder / "table.csv").read_text(), {path.name for path in folder.iterdir()}
    appends = [number for number, write in enumerate(undisturbed.writes, 1) if write[1].endswith("runs.jsonl")]
    for number in sorted({*range(1 + is_lasting, len(undisturbed.writes) + 1, stride), *appends[:2]}):
        shutil.rmtree(folder)
        done = dmtl_with_fault(fault := Fault(folder, number, is_lasting), *command)
        context = (undisturbed.writes[number - 1], done)
        assert "Traceback" not in done.stderr, context
        if fault.target in ("stdout", "stderr"):
            assert done.code in (0, 5), context
        else:
            assert (done.code, done.stderr.count("error: cannot write")) == (5, 1), context
        assert dmtl(*command).code == 0, context
        assert ((folder / "table.csv").read_text(), {path.name for path in folder.iterdir()}) == (table, names), context
