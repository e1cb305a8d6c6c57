"""The largest coordinates in two bits each."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core.types import Compressor, Mask, Mat
from dmtl.network.compressors._numbers import Raw, as_bytes, check_gamma, check_share, from_bytes, number_kept

__all__ = ["SparseLoCo"]

CHUNK = 4096
"""most coordinates among which the largest are chosen, so that an index has 12 bits at most"""
_SIZE = np.dtype(np.float32)
Bits = NDArray[np.uint8]
"""(f, b) ones and zeros"""


@dataclass(frozen=True, slots=True)
class SparseLoCo(Compressor):
    """Top-k in two bits a number (SparseLoCo), with error feedback: for the rare messages between many local steps.

    v is cut into chunks of up to 4096 numbers. The k largest of each are sent, as a sign and one of two sizes a > b:
    C(v)_i = sign(v_i) a for the largest of these numbers, sign(v_i) b for the others, a and b being the means of |v_i|
    in both groups. The groups are those that leave the smallest error. v is the difference from what was sent before:
    the rest is sent later. C is a projection, and the largest number alone could be a group: so
    |C(v) - v|^2 = |v|^2 - |C(v)|^2 <= (1 - 1 / d) |v|^2.
    Made for ``fedavg-gossip`` and loops of one's own, whose ranks take many steps between two messages.
    Differences from the paper: gossip in place of an all-reduce; ranks send models, and both ends of an edge add up the
    differences (CHOCO), which is the paper's error feedback without decay; the two sizes, where the paper has four
    levels by mean and standard deviation; a mask replaces the indices where it is shorter.

    Message: k indices of up to 12 bits and k times 2 bits for each chunk, and two numbers for each vector.
    Sarfi, Thérien, Lidin and Belilovsky, "Communication efficient LLM pre-training with SparseLoCo", arXiv:2508.15706,
    2025.
    """

    share: float = 0.1
    """part of the numbers that are sent, in (0, 1]; the paper, for large networks: 0.01 to 0.03"""
    gamma: float | None = None
    """step towards the average, for consensus methods; left out: min(1, 1.5 share), as of ``top-k``"""

    feedback: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_share("sparse-loco", self.share)
        check_gamma("sparse-loco", self.gamma)

    @property
    def step(self) -> float:
        return min(1.0, 1.5 * self.share) if self.gamma is None else self.gamma

    def size(self, d: int, dtype: DTypeLike) -> int:
        chunks, length = _chunks(d)
        k = number_kept(self.share, length)
        return -(-chunks * (_index_bits(k, length) + 2 * k) // 8) + 2 * _SIZE.itemsize

    def pack(self, vectors: Mat, rng: np.random.Generator | None = None) -> Raw:
        """Return (f, size) the indices, the signs, which numbers are large, and the two sizes."""
        (f, d), (chunks, length) = vectors.shape, _chunks(vectors.shape[1])
        k = number_kept(self.share, length)
        chunk = np.pad(vectors, ((0, 0), (0, chunks * length - d))).reshape(-1, length)
        indices = np.argpartition(np.abs(chunk), length - k, axis=1)[:, length - k :]
        indices.sort(axis=1)
        values = np.take_along_axis(chunk, indices, axis=1).reshape(f, -1)
        sizes, large = _two_sizes(np.abs(values).astype(np.float64))
        bits = np.concatenate((_to_bits(indices, length).reshape(f, -1), values > 0, large), axis=1, dtype=np.uint8)
        with np.errstate(over="ignore"):  # what overflows is infinity, which the receiver rejects
            return np.concatenate((np.packbits(bits, axis=1), as_bytes(sizes.astype(_SIZE))), axis=1)

    def unpack(self, raw: Raw, d: int, dtype: DTypeLike, rng: np.random.Generator | None = None) -> Mat:
        """Return (f, d) the coordinates sent, 0 elsewhere."""
        (chunks, length), cut = _chunks(d), raw.shape[1] - 2 * _SIZE.itemsize
        k = number_kept(self.share, length)
        bits, number, start = np.unpackbits(raw[:, :cut], axis=1), chunks * k, chunks * _index_bits(k, length)
        positive, large = bits[:, start : start + number], bits[:, start + number : start + 2 * number]
        with np.errstate(invalid="ignore"):  # a malicious NaN may be a signalling one
            sizes = from_bytes(raw[:, cut:], _SIZE).astype(dtype)
            values = np.where(large, sizes[:, 1:], sizes[:, :1]) * np.where(positive, 1, -1).astype(dtype)
        vectors = np.zeros((len(raw) * chunks, length), dtype)
        indices = _from_bits(bits[:, :start].reshape(len(vectors), -1), k, length)
        np.put_along_axis(vectors, indices, values.reshape(-1, k), axis=1)
        return vectors.reshape(len(raw), -1)[:, :d]


def _chunks(d: int) -> tuple[int, int]:
    """Return into how many chunks of which length d coordinates are cut; the last one may have a few less."""
    chunks = -(-d // CHUNK)
    return chunks, -(-d // chunks)


def _two_sizes(values: Mat) -> tuple[Mat, Mask]:
    """Return (f, 2) the means of the small and of the large ones of ``values`` (f, k), and (f, k) which are large."""
    k, ordered = values.shape[1], np.sort(values, axis=1)[:, ::-1]
    with np.errstate(all="ignore"):  # a vector that is not finite stays so
        total, count = np.cumsum(ordered / ordered[:, :1], axis=1), np.arange(1, k + 1)
        kept = total**2 / count + (total[:, -1:] - total) ** 2 / np.maximum(k - count, 1)
        # Equal numbers are in the same group, whatever their order.
        large: Mask = values >= np.take_along_axis(ordered, kept.argmax(axis=1)[:, None], axis=1)
        means = [(group * values).sum(axis=1) / np.maximum(group.sum(axis=1), 1) for group in (~large, large)]
    return np.stack(means, axis=1), large


def _index_bits(k: int, length: int) -> int:
    """Return the bits of k indices below ``length``, one after the other, or as a mask where that is shorter."""
    return min(k * (length - 1).bit_length(), length)


def _to_bits(indices: NDArray[np.intp], length: int) -> Bits:
    """Return (m, b) the bits of ``indices`` (m, k), ascending."""
    digits = np.arange((length - 1).bit_length())
    if indices.shape[1] * len(digits) < length:
        return (indices[:, :, None] >> digits & 1).astype(np.uint8).reshape(len(indices), -1)
    mask = np.zeros((len(indices), length), np.uint8)
    np.put_along_axis(mask, indices, 1, axis=1)
    return mask


def _from_bits(bits: Bits, k: int, length: int) -> NDArray[np.intp]:
    """Return (m, k) the indices, ascending; malicious ones beyond the end become the last."""
    digits = np.arange((length - 1).bit_length())
    if k * len(digits) < length:
        numbers: NDArray[np.intp] = (bits.reshape(len(bits), k, -1).astype(np.intp) << digits).sum(axis=2)
        return np.minimum(numbers, length - 1)
    return np.argsort(1 - bits, axis=1, kind="stable")[:, :k]  # a malicious mask may have any number of ones
