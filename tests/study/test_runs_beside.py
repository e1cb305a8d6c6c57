"""A study takes over finished runs only from studies of its own format, whose results have the same corrections."""

from dmtl.formats.table import FORMAT
from dmtl.study._folder import _read_grid_if_possible, find_runs_beside
from tests.support.commands import dmtl


def test_runs_of_another_format_are_not_reused(tmp_path):
    folder = tmp_path / "study-0123abcd"
    options = ["--data=synthetic:rows=9,features=2", "--ranks=3", "--rounds=2", "--seeds=1", "--jobs=1"]
    assert dmtl("study", *options, "--over=topology=ring,path", f"--out={folder}").code == 0
    grid = _read_grid_if_possible(folder)
    runs = grid.runs
    assert len(find_runs_beside(tmp_path / "study", runs, FORMAT)) == len(runs) > 0
    grid.write(folder, FORMAT - 1)
    assert not find_runs_beside(tmp_path / "study", runs, FORMAT)
