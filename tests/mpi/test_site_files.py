"""Ranks that each read only their own text file agree on encodings, vectors and the place of a typing error."""

from contextlib import chdir

import numpy as np
import pytest

from tests.data.test_site_files import CITIES, LISTS, RUN, change, write_sites
from tests.support.commands import dmtl
from tests.support.runs import final

pytestmark = pytest.mark.mpi


def run_on_own_file(folder, settings=""):
    from mpi4py import MPI

    data = f"{'abc'[MPI.COMM_WORLD.rank]}.csv,encoding=cp1252{settings}"
    with chdir(folder):  # A rank writes its private error into the working folder.
        return tuple(dmtl(*RUN, "--data", data, "--out", "../mpi"))


def test_ranks_reach_the_models_of_one_process(shared_job, tmp_path):
    folder = write_sites(CITIES.assign(e=change(LISTS, "e", range(24), None).e), tmp_path / "sites", b="cp1252")
    clean = write_sites(CITIES.assign(e=change(LISTS, "e", range(24), None).e), tmp_path / "clean")
    results = shared_job(3, run_on_own_file, folder)
    assert [code for code, _, _ in results] == [0] * 3, results
    assert dmtl(*RUN, "--data", f"{clean},min_count=3", "--out", str(tmp_path / "one")).code == 0
    for rank in range(3):
        model = final(tmp_path / "mpi", rank)["model.x"]
        assert model.size == 11
        assert np.array_equal(model, final(tmp_path / "one", rank)["model.x"])


@pytest.mark.parametrize(("rows", "settings"), [([50], ""), (range(48, 72), ""), (range(48, 72), ",formula=y~city")])
def test_only_the_file_with_the_rarer_spelling_is_named(rows, settings, shared_job, tmp_path):
    folder = write_sites(change(CITIES, "city", rows, "zürich"), tmp_path / "sites")
    codes, _, errors = zip(*shared_job(3, run_on_own_file, folder, settings), strict=True)
    assert codes == (2, 2, 2)
    refusals = [line for line in "".join(errors).splitlines() if "error:" in line]
    assert refusals
    assert all("c.csv', column 'city'" in line for line in refusals)
    assert "zürich" not in errors[0] + errors[1]
