"""Human activity recognition with smartphones, thirty people, in whatever form the user has it."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

import numpy as np

from dmtl._inputs.files import open_regular
from dmtl.core.errors import ConfigError
from dmtl.study.published._published import Source, reading

__all__ = ["ACTIVITIES", "PEOPLE"]

PEOPLE = 30
DIGEST = "76ee974f289d36ce739833e786d101352cda67a8690d0806d0f797ae7eea51d2"
"""of the number of windows of each person and activity"""
WHERE = (
    "Human Activity Recognition Using Smartphones (Anguita et al., ESANN 2013): the unpacked folder 'UCI HAR Dataset' "
    "of https://archive.ics.uci.edu/dataset/240"
)


def _prepare(given: Path, out: Path) -> None:
    """Write the rows as a file for the data source 'file'."""
    with reading(given, WHERE):
        x, y, person = _folder(given) if (given / "train").is_dir() else _file(given)
    counts = np.zeros((PEOPLE, 6), np.int64)
    np.add.at(counts, (person, y), 1)
    if hashlib.sha256(counts.tobytes()).hexdigest() != DIGEST:
        raise ConfigError(f"{given} has other people or activities than the published data. Give {WHERE}.")
    np.savez(out, x=x.astype(np.float64), y=y, task=person)


def _folder(given: Path) -> tuple[Any, Any, Any]:
    """Read the features of the authors, and the numbers of activities and people, which count from 1."""
    parts = []
    for name in ("X", "y", "subject"):
        texts = [np.loadtxt(given / part / f"{name}_{part}.txt", ndmin=1) for part in ("train", "test")]
        parts.append(np.concatenate(texts))
    return parts[0], parts[1].astype(np.int64) - 1, parts[2].astype(np.int64) - 1


def _file(given: Path) -> tuple[Any, Any, Any]:
    path = given / "har_features561.npz" if given.is_dir() else given
    with open_regular(path) as opened, np.load(opened) as file:
        return file["X"], file["y"].astype(np.int64), file["task"].astype(np.int64)


ACTIVITIES = Source(WHERE, _prepare)
