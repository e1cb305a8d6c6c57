"""Resuming tells an edit of the user's code from a change of the data."""

import sys
from pathlib import Path

import pytest

from dmtl import load
from tests.support.commands import dmtl

CODE = """from dmtl.tasks import LeastSquares
class Loss(LeastSquares):
    def build(self, data):
        return LeastSquares.build(self, data)
"""
ROWS = "task,x,y\n" + "".join(f"t{row % 2},{row / 7},{row % 5 / 3}\n" for row in range(24))
RUN = ("run", "--data", "file:rows.csv,target=y,task=task", "--loss", "own.py:Loss", "--algorithm", "laplacian")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("own.py").write_text(CODE)
    Path("rows.csv").write_text(ROWS)


def resume(rounds, *flags):
    done = dmtl("run", "--resume", "run", "--rounds", str(rounds), *flags)
    return done.code, " ".join(done.stderr.split())


@pytest.mark.parametrize("has_hashes", [True, False])
def test_an_edit_is_named_and_needs_force_once(has_hashes, monkeypatch):
    assert dmtl(*RUN, "--rounds", "9", "--out", "whole").code == 0
    with monkeypatch.context() as patch:
        if not has_hashes:
            patch.setattr("dmtl.results.recorder.describe_code", lambda plan: {})
        assert dmtl(*RUN, "--rounds", "3", "--out", "run").code == 0
    Path("own.py").write_text(CODE + "# A comment.\n")
    change = f"the code in own.py{'' if has_hashes else ', the data or the graph'} has changed"
    for arguments, expected in (((6,), (5, True)), ((6, "--force"), (0, True)), ((9,), (0, False))):
        code, text = resume(*arguments)
        assert (code, change in text) == expected, text
    assert load("run").predict([[1.0]], "t0") == load("whole").predict([[1.0]], "t0")
    Path("own.py").write_text(CODE)
    assert resume(12)[0] == 5


def test_force_does_not_accept_other_data():
    assert dmtl(*RUN, "--rounds", "3", "--out", "run").code == 0
    Path("own.py").write_text(CODE + "# A comment.\n")
    Path("rows.csv").write_text(ROWS + "t0,0.5,0.5\n")
    code, text = resume(6, "--force")
    assert (code, "data or graph are not those of that run" in text) == (5, True)


@pytest.mark.parametrize("loss", ["own.py:Loss", "resumed.loss:Loss"])
def test_an_edit_of_an_imported_file_is_named_once_and_needs_no_force(loss, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    Path("resumed").mkdir()
    Path("resumed/helper.py").write_text("")
    for file in ("own.py", "resumed/loss.py"):
        Path(file).write_text(f"import resumed.helper\n{CODE}")
    try:
        assert dmtl(*(word.replace("own.py:Loss", loss) for word in RUN), "--rounds", "3", "--out", "run").code == 0
        for rounds, is_edited in ((4, False), (5, True), (6, False)):
            if is_edited:
                Path("resumed/helper.py").write_text("# A comment.")
            code, text = resume(rounds)
            assert (code, "has changed" in text, "resumed/helper.py" in text) == (0, is_edited, is_edited), text
    finally:
        for name in ("resumed", "resumed.helper", "resumed.loss"):
            sys.modules.pop(name, None)
