"""Stored states and populations are reproducible, and tarfile reads the archives."""

from __future__ import annotations

import tarfile

import numpy as np
import pytest
from safetensors.numpy import load

from dmtl.formats.host_files import HostFiles
from dmtl.results.models.model_file import pack_tensors
from dmtl.results.storage.checkpoints import pack_npz
from dmtl.results.storage.files import read_arrays
from tests.support.shortcuts import find_run_members


def test_equal_states_have_equal_bytes_at_any_time(monkeypatch):
    arrays = {"model.x": np.arange(5.0), "round": np.asarray(3)}
    content = pack_npz(arrays)
    monkeypatch.setattr("time.time", lambda: 1e9)
    assert pack_npz(arrays) == content


def test_a_population_with_gaps_in_memory_has_its_values_and_always_the_same_bytes():
    arrays = {"by columns": np.arange(6.0).reshape(2, 3).T, "gaps": np.arange(12).reshape(3, 4)[:, ::2]}
    (content,) = {pack_tensors(arrays, {"dmtl.tasks": '["Zürich"]'}) for _ in range(20)}
    np.testing.assert_equal(load(content), arrays)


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
