"""Archives that are written directly are what numpy and tarfile read."""

from __future__ import annotations

import tarfile
import zipfile
from io import BytesIO

import numpy as np
import pytest
from safetensors.numpy import save

from dmtl.formats.host_files import HostFiles
from dmtl.results._model._tensors import pack_tensors
from dmtl.results.files import read_arrays
from dmtl.results.npz import pack_npz
from tests.support.shortcuts import find_run_members

ARRAYS = {
    "model.x": np.arange(5.0),
    "round": np.asarray(3),
    "empty": np.zeros((0, 4), np.float32),
    "by columns": np.arange(6.0).reshape(2, 3).T,
    "gaps": np.arange(12).reshape(3, 4)[:, ::2],
    "größe": np.asarray("text"),
    "mask": np.array([True, False]),
}


@pytest.mark.parametrize("more", [{}, {"long": np.ones(2**18)}])
def test_an_npz_file_has_the_members_that_numpy_writes(more):
    arrays, file = {**ARRAYS, **more}, BytesIO()
    np.savez(file, **arrays)
    with zipfile.ZipFile(BytesIO(pack_npz(arrays))) as ours, zipfile.ZipFile(file) as theirs:
        assert ours.namelist() == theirs.namelist()
        assert [ours.read(name) for name in ours.namelist()] == [theirs.read(name) for name in theirs.namelist()]


@pytest.mark.parametrize("more", [{}, {"long": np.ones(2**14)}, {"swapped": np.ones(3, ">f8")}])
def test_a_safetensors_file_has_the_bytes_that_the_library_writes(more):
    arrays = ARRAYS | more | {"größe": np.ones(3, np.float32)}
    metadata = {"label": '"Zürich"\n'}
    expected = save({name: np.ascontiguousarray(array) for name, array in arrays.items()}, metadata)
    assert pack_tensors(arrays, metadata) == expected


def test_members_before_an_error_are_written_and_tarfile_reads_them(tmp_path):
    contents = {f"rank-{rank:04d}.npz": pack_npz({"x": np.arange(rank)}) for rank in range(400)}

    def failing():
        yield from contents.items()
        raise KeyError

    files = HostFiles(tmp_path, 1)
    with pytest.raises(KeyError):
        files.add_all(failing())
    files.close()
    with tarfile.open(next(tmp_path.glob("*.tar"))) as archive:
        assert {member.name: archive.extractfile(member).read() for member in archive} == contents
    assert read_arrays(find_run_members(tmp_path)["rank-0399.npz"])["x"].tolist() == list(range(399))
