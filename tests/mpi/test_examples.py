"""The examples do what they show: few changed lines, and no error."""

from __future__ import annotations

import difflib
import json
import sys
from pathlib import Path

import pytest

from dmtl.results.storage.files import read_rank_logs
from dmtl.runtime.observers import RunWarning

pytestmark = pytest.mark.mpi

EXAMPLES = Path(__file__).parents[2] / "examples"


@pytest.mark.parametrize(("name", "options"), [("mnist", ("--epochs", "1")), ("text", ("--steps", "20"))])
@pytest.mark.slow
def test_a_script_becomes_a_network_by_five_changed_lines(mpirun, tmp_path, name, options):
    pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    alone, network = ((EXAMPLES / "own_loop" / f"{name}{kind}.py").read_text() for kind in ("_alone", ""))
    changes = difflib.ndiff(alone.splitlines()[1:], network.splitlines()[1:])  # the first line says what it is
    assert sum(line.startswith("+ ") and line != "+ " for line in changes) <= 5
    script = str(EXAMPLES / "own_loop" / f"{name}.py")
    settings = ("--dmtl", "--out", str(tmp_path / "run"), "--screen", "median")
    done = mpirun(3, script, *options, *settings)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("test error") == 3
    assert len(read_rank_logs(tmp_path / "run")) == 3


@pytest.mark.slow
def test_the_notebook_runs_from_its_first_cell_to_its_last(mpirun, tmp_path, monkeypatch, capsys):
    for package in ("cloudpickle", "sklearn", "pandas"):
        pytest.importorskip(package, reason=f"the notebook needs the optional package {package}")
    monkeypatch.chdir(tmp_path)
    cells = json.loads((EXAMPLES / "network.ipynb").read_text())["cells"]
    names = {"__name__": "notebook"}
    program = "\n".join("".join(cell["source"]) for cell in cells if cell["cell_type"] == "code")
    with pytest.warns(RunWarning, match="beyond the guarantee"):
        exec(program, names)
    assert "median 0" in capsys.readouterr().out
    assert "notebook" not in sys.modules
