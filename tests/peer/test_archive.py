"""The file of a checkpoint returns what it was given, notices damage, and runs nothing."""

from __future__ import annotations

import argparse
import datetime
import enum
import json
import pickle
import random
import zipfile
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
import pytest

from dmtl.core.errors import ConfigError, ResultsError
from dmtl.peer._checkpoints import archive
from dmtl.peer._checkpoints.parts import extract_state, load_state


class Colour(enum.IntEnum):
    RED = 1


class Moments(NamedTuple):
    steps: int
    mean: np.ndarray


@dataclass(frozen=True, slots=True)
class Settings:
    rate: float
    colour: Colour


VALUES = [
    *(None, True, 2**200, -0.0, float("nan"), float("inf"), 1 + 2j, "é\ud800", b"\0", bytearray(b"a"), range(1, 9, 2)),
    *([], (1, [2]), {3}, frozenset({4}), {1: "a", (2, 3): None}, OrderedDict(a=1), Counter([1, 1]), ["list", []]),
    *(defaultdict(list, a=[1]), deque([1], 3), Path("a/b"), Fraction(1, 3), datetime.datetime(2020, 1, 2, 3, 4)),
    *(np.float32(0.1), np.float64(0.1), np.int64(3), np.bool_(True), np.str_("ab"), np.str_(""), np.array(1.5)),
    *(np.zeros((0, 2)), np.arange(12).reshape(3, 4)[::-1, ::2].T, np.array(["a", "bc"]), np.ones(2, ">f2")),
    *(np.array(["2020-01-01"], "M8[D]"), np.ones(2, [("a", "i4"), ("b", "f8", (2,))]), np.array([{}, [1]], object)),
    *(Moments(1, np.ones(2)), Settings(0.1, Colour.RED), argparse.Namespace(a=1), SimpleNamespace(a=[Colour.RED])),
]


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_a_value_comes_back_with_its_type(tmp_path, value):
    archive.write_archive(tmp_path / "file", {"value": value})
    restored = archive.read_archive(tmp_path / "file")["value"]
    assert (type(restored), repr(restored)) == (type(value), repr(value))
    assert not isinstance(restored, np.ndarray) or restored.flags.writeable


def test_tensors_come_back_with_their_bits(tmp_path):
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    x = torch.randn(3, 4)
    tensors = [x.T, x[:, 0], x[0, 0], x[:0], x.bfloat16(), x > 0, x.cfloat().conj(), torch.nn.Parameter(x)]
    others = [torch.float16, torch.device("cpu"), x.shape]
    state = torch.nn.BatchNorm1d(2).state_dict()
    archive.write_archive(tmp_path / "file", {"tensors": tensors, "others": others, "state": state})
    restored = archive.read_archive(tmp_path / "file")
    assert all(a.dtype == b.dtype and torch.equal(a, b) for a, b in zip(restored["tensors"], tensors, strict=True))
    assert (restored["others"], restored["state"]._metadata) == (others, state._metadata)


def test_what_could_not_come_back_is_refused_and_the_earlier_file_stays(tmp_path):
    archive.write_archive(tmp_path / "file", {"a": 1})
    circle: list = []
    circle.append(circle)
    for value, said in (({"f": [len]}, r"a\['f'\]\[0\] is a builtin"), (object(), "a is a object"), (circle, "itself")):
        with pytest.raises(ConfigError, match=said):
            archive.write_archive(tmp_path / "file", {"a": value})
    assert [archive.read_archive(path) for path in tmp_path.iterdir()] == [{"a": 1}]


def test_no_changed_byte_and_no_cut_gives_other_values(tmp_path):
    content = archive.to_bytes({"w": np.arange(3.0), "epoch": 7})
    flipped = (content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :] for at in range(len(content)))
    for damaged in (*flipped, *(content[:at] for at in range(len(content)))):
        try:
            restored = archive.from_bytes(damaged, tmp_path)
        except archive.DamagedError:
            continue
        assert (restored["w"].tolist(), restored["epoch"]) == ([0, 1, 2], 7)


class Touch(NamedTuple):
    path: Path

    def __reduce__(self):
        return Path.touch, (self.path,)


@pytest.mark.parametrize(
    "stored",
    [
        ["torch", "0"],
        ["array", "0", "|O", ["tuple", [1]]],
        ["fields", "subprocess", "Popen", []],
        ["enum", "this", "s", ""],
    ],
    ids=lambda stored: stored[0],
)
def test_a_file_runs_no_code(tmp_path, stored):
    if stored[0] == "torch":
        pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    with zipfile.ZipFile(tmp_path / "file", "w") as file:
        file.writestr("0", pickle.dumps(Touch(tmp_path / "ran"), 2))
        file.writestr("contents.json", json.dumps({"a": stored}))
        file.writestr("head.json", '{"format": 3}')
    with pytest.raises((ResultsError, ConfigError)):
        archive.read_archive(tmp_path / "file")
    assert not (tmp_path / "ran").exists()


def test_generators_and_containers_are_loaded_in_place(tmp_path):
    def parts(seed):
        generators = [random.Random(seed), np.random.default_rng(seed), np.random.RandomState(seed)]
        return {"generators": generators, "w": (np.full(2, seed),), "history": [0.5] * seed}

    saved, other = parts(3), parts(1)
    w, generators = other["w"][0], [*other["generators"]]
    archive.write_archive(tmp_path / "file", extract_state(saved))
    assert load_state(other, archive.read_archive(tmp_path / "file"), "part")
    assert (w.tolist(), other["history"]) == ([3, 3], [0.5] * 3)
    assert [one.random() for one in generators] == [one.random() for one in saved["generators"]]
    with pytest.raises(
        ConfigError, match=r"w is not what was saved: it has the shape \(2,\), and the checkpoint \(1,\)"
    ):
        load_state(w, np.ones(1), "w")
