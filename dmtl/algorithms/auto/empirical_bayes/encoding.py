"""The bytes in which ``empirical-bayes`` sends a message, unless the user names a compressor.

The folds are nearly equal copies of the common mean and its directions. So each number travels as the centre and the
radius of its values in all folds, and four bits for its place in each fold. The error is a fifteenth of the radius,
whatever the unit of the number. The rounding of a centre only adds to the radius. A message depends on no earlier one,
so it may be late or lost. Sealed records lose nothing, and neither does a message that only repeats one number, as the
checks of a stopping rule do.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any, ClassVar

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.algorithms.auto.empirical_bayes.votes import VOTE_WIDTHS
from dmtl.core.types import Block, Compressor, Mat
from dmtl.network.compressors._numbers import as_float32

_MAX_CODE = 15
_HEADER_FLOATS = 2
"""A record begins with its author and its edition, which precede its signature."""


@dataclass(frozen=True)
class FoldEncoding(Compressor):
    """The encoding of a message that holds folds and votes, then other vectors, and at last records.

    Each part may be absent, and the other vectors keep their precision.
    """

    shape: tuple[int, int]
    """The number f of vectors in a message, and their length d."""
    folds: int
    fold_vectors: int
    """The number 1 + r of vectors for the mean and the directions of a fold."""
    intercepts: int
    records: tuple[int, int, int] = (0, 0, 0)
    """The number of records, the length of each, and the length of its signature."""

    _packs_whole_messages: ClassVar[bool] = True

    @cached_property
    def _bounds(self) -> tuple[int, int, int]:
        """The positions in a flat message at which the votes, the other vectors and the records begin."""
        f, d = self.shape
        fold_length = self.folds * self.fold_vectors * d
        vote_vectors = -(-len(VOTE_WIDTHS) // d) if self.folds else 0
        record_vectors = -(-self.records[0] * self.records[1] // d)
        return fold_length, fold_length + vote_vectors * d, (f - record_vectors) * d

    def size(self, d: int, dtype: DTypeLike) -> int:
        """Return the bytes of a whole message."""
        return _make_layout(self, np.dtype(dtype)).itemsize

    @np.errstate(all="ignore")  # A number that is not finite spoils its centre, so the receiver rejects the message.
    def pack(self, vectors: Mat, rng: np.random.Generator | None = None) -> NDArray[np.uint8]:
        """Encode the flat messages ``vectors`` (m, f d)."""
        votes_start, others_start, records_start = self._bounds
        packed = np.zeros(len(vectors), _make_layout(self, vectors.dtype))
        packed["others"] = vectors[:, others_start:records_start]
        if self.folds:
            self._pack_folds(vectors[:, :votes_start].reshape(len(vectors), self.folds, self.fold_vectors, -1), packed)
            packed["votes"] = vectors[:, votes_start : votes_start + len(VOTE_WIDTHS)]
        if self.records[0]:
            headers, signatures, payloads = self._split_records(vectors)
            packed["headers"] = headers
            packed["signatures"] = np.fmin(np.fmax(signatures, 0), np.iinfo(np.uint16).max)
            packed["payloads"] = payloads
        if (vectors[:, 0] == vectors[:, -1]).any():
            packed["is_constant"] = (vectors == vectors[:, :1]).all(axis=1)
            packed["unit"] = np.where(packed["is_constant"], vectors[:, 0], packed["unit"])
        return packed.view(np.uint8).reshape(len(vectors), -1)

    @np.errstate(all="ignore")
    def unpack(self, raw: NDArray[np.uint8], d: int, dtype: DTypeLike, rng: np.random.Generator | None = None) -> Mat:
        """Decode the bytes ``raw`` (m, size) into flat messages (m, f d)."""
        votes_start, others_start, records_start = self._bounds
        packed = np.frombuffer(raw.tobytes(), _make_layout(self, np.dtype(dtype)))
        vectors = np.empty((len(raw), d), dtype)
        vectors[:, votes_start:] = 0
        vectors[:, others_start:records_start] = packed["others"]
        if self.folds:
            self._unpack_folds(packed, vectors[:, :votes_start].reshape(len(raw), self.folds, -1))
            vectors[:, votes_start : votes_start + len(VOTE_WIDTHS)] = packed["votes"]
        if self.records[0]:
            for part, name in zip(self._split_records(vectors), ("headers", "signatures", "payloads"), strict=True):
                part[...] = packed[name]
        for row in packed["is_constant"].nonzero()[0]:
            vectors[row] = packed["unit"][row]
        return vectors

    def _split_records(self, vectors: Mat) -> list[Block]:
        """Return views of the headers, the signatures and the payloads of the records in flat messages."""
        count, length, signature_length = self.records
        records = vectors[:, self._bounds[2] :][:, : count * length].reshape(len(vectors), count, length)
        return np.split(records, [_HEADER_FLOATS, _HEADER_FLOATS + signature_length], axis=2)

    def _pack_folds(self, folds: Block, packed: NDArray[Any]) -> None:
        """Write the ``folds`` (m, F, 1 + r, d) into the fields of ``packed`` (m,)."""
        count = len(folds)
        slope_count = self.shape[1] - self.intercepts
        lows = folds.min(axis=1)
        highs = folds.max(axis=1)
        # In this unit, single precision holds the numbers of a run in double precision too.
        packed["unit"] = np.ldexp(0.5, np.frexp(np.maximum(highs, -lows).max(axis=(1, 2)))[1])
        units = packed["unit"][:, None, None]
        lows /= units
        highs /= units
        centres = (lows + highs) / 2
        packed["slopes"] = centres[:, 0, :slope_count]
        packed["intercepts"] = centres[:, 0, slope_count:]
        packed["directions"] = _to_bfloat16(centres[:, 1:, :slope_count], 0)
        centres = self._read_centres(packed)
        radii = np.maximum(highs - centres, centres - lows)
        packed["mean_radii"] = radii[:, 0]
        packed["direction_radii"] = _to_bfloat16(radii[:, 1:, :slope_count], 0xFFFF)
        lows, steps = self._read_scales(packed, centres)
        places = ((folds.reshape(count, self.folds, -1) - lows) / steps).reshape(count, -1)
        codes = np.zeros((count, 2, packed["codes"].shape[1]), np.uint8)
        codes.reshape(count, -1)[:, : places.shape[1]] = np.fmin(np.fmax(places + 0.5, 0), _MAX_CODE)
        packed["codes"] = codes[:, 0] * (_MAX_CODE + 1) + codes[:, 1]

    def _unpack_folds(self, packed: NDArray[Any], folds: Block) -> None:
        """Write the values of ``packed`` (m,) into the flat ``folds`` (m, F, (1 + r) d)."""
        lows, steps = self._read_scales(packed, self._read_centres(packed))
        pairs = packed["codes"]
        codes = np.concatenate((pairs >> 4, pairs & _MAX_CODE), axis=1)
        folds[...] = codes[:, : folds[0].size].reshape(folds.shape)
        folds *= steps
        folds += lows

    def _read_centres(self, packed: NDArray[Any]) -> Block:
        """Return the centres (m, 1 + r, d) in the unit of their message. Directions have no intercepts."""
        slope_count = self.shape[1] - self.intercepts
        centres = np.zeros((len(packed), self.fold_vectors, self.shape[1]), packed.dtype["unit"])
        centres[:, 0, :slope_count] = packed["slopes"]
        centres[:, 0, slope_count:] = packed["intercepts"]
        centres[:, 1:, :slope_count] = as_float32(packed["directions"])
        return centres

    def _read_scales(self, packed: NDArray[Any], centres: Block) -> tuple[Block, Block]:
        """Return the values (m, 1, (1 + r) d) of the code 0, and the steps from one code to the next."""
        radii = np.zeros(centres.shape, centres.dtype)
        radii[:, 0] = packed["mean_radii"]
        radii[:, 1:, : self.shape[1] - self.intercepts] = as_float32(packed["direction_radii"])
        units = packed["unit"][:, None, None]
        shape = len(packed), 1, -1
        return ((centres - radii) * units).reshape(shape), (radii * (units * (2 / _MAX_CODE))).reshape(shape)


@cache
def _make_layout(encoding: FoldEncoding, dtype: np.dtype[Any]) -> np.dtype[Any]:
    """Return the fields of a packed message of a run in this precision. The last one holds floating-point numbers."""
    d = encoding.shape[1]
    fold_length, others_start, records_start = encoding._bounds
    slope_count = d - encoding.intercepts
    direction_shape = encoding.fold_vectors - 1, slope_count
    fields: list[tuple[Any, ...]] = [
        ("is_constant", np.uint8),
        ("unit", dtype),  # The unit of the folds, or the number of a constant message.
        ("others", dtype, (records_start - others_start,)),
    ]
    if encoding.folds:
        fields += [
            ("codes", np.uint8, (-(-fold_length // 2),)),
            ("directions", np.uint16, direction_shape),
            ("direction_radii", np.uint16, direction_shape),
            ("intercepts", dtype, (encoding.intercepts,)),  # They may be far larger than the noise.
            ("slopes", np.float32, (slope_count,)),
            ("mean_radii", np.float32, (d,)),
            ("votes", np.float32, VOTE_WIDTHS.shape),
        ]
    count, length, signature_length = encoding.records
    if count:
        fields += [
            ("signatures", np.uint16, (count, signature_length)),
            ("headers", np.float32, (count, _HEADER_FLOATS)),
            ("payloads", np.float32, (count, length - _HEADER_FLOATS - signature_length)),
        ]
    return np.dtype(fields)


def _to_bfloat16(values: Block, carry: int) -> NDArray[np.uint32]:
    """Return the bfloat16 bits of ``values``, NaN as infinity. The ``carry`` 0 rounds towards 0, and 0xFFFF away."""
    bits: NDArray[np.uint32] = np.fmin(values, np.inf).astype(np.float32).view(np.uint32)
    return (bits + np.uint32(carry)) >> np.uint32(16)
