"""MNIST and Fashion-MNIST for the published studies: checked, and in an order that does not depend on the file."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.data._images.layouts import read_images
from dmtl.study.published._published import Source

__all__ = ["FASHION", "MNIST", "Images", "read"]


class Images(NamedTuple):
    """MNIST, pixels in [-1, 1] in single precision, in an order that does not depend on the file."""

    x: Mat
    """(60000, 784)"""
    y: NDArray[np.int64]
    """(60000,) digits"""
    test_x: Mat
    """(10000, 784)"""
    test_y: NDArray[np.int64]
    """(10000,)"""


def read(path: Path) -> Images:
    """Read the images that ``MNIST`` has prepared."""
    with np.load(path) as file:
        x, y, test = file["x"], file["y"].astype(np.int64), file["test"]
    scaled: Vec = x / np.float32(127.5) - np.float32(1)
    return Images(scaled[~test], y[~test], scaled[test], y[test])


class Kind(NamedTuple):
    """One of the two sets."""

    name: str
    where: str
    digest: str
    """of all images with their labels, whatever their order; empty: only their numbers are checked"""
    files: Sequence[str]
    """names of a single file that has all"""

    def source(self) -> Source:
        """Return where it is, and how it is read."""
        return Source(self.where, self.prepare)

    def prepare(self, given: Path, out: Path) -> None:
        """Write the images in the order of their digests."""
        x, y, test, *_ = read_images(next((given / name for name in self.files if (given / name).exists()), given))
        test = np.zeros(len(y), np.bool_) if test is None else test
        rows = np.column_stack([x.reshape(len(x), -1), y, test]).astype(np.uint8)
        digests = [hashlib.sha256(row).digest() for row in rows]
        order = sorted(range(len(digests)), key=digests.__getitem__)
        digest = hashlib.sha256(b"".join(digests[row] for row in order)).hexdigest()
        if digest != self.digest and (self.digest or np.bincount(y).tolist() != [7000] * 10):
            raise ConfigError(
                f"{given} has other images or labels than {self.name}: {len(rows)} rows, digest {digest[:12]}."
            )
        np.savez(out, x=rows[order, :-2], y=rows[order, -2], test=rows[order, -1].astype(np.bool_))


MNIST = Kind(
    "MNIST",
    "MNIST (LeCun, Cortes and Burges): a folder with the four files train-images-idx3-ubyte .. of "
    "https://ossci-datasets.s3.amazonaws.com/mnist/, or Keras' mnist.npz",
    "43e5bbb6ab0e76bb58e7a0cbb7274b54eb98098432b2dddfa4fae9c403c55bf3",
    ("mnist.npz",),
).source()
FASHION = Kind(
    "Fashion-MNIST",
    "Fashion-MNIST (Xiao, Rasul and Vollgraf): a folder with the four files train-images-idx3-ubyte .. of "
    "https://github.com/zalandoresearch/fashion-mnist",
    "",
    ("fashion_mnist.npz",),
).source()
