"""The bytes in which ``empirical-bayes`` sends a message, unless the user names a compressor.

The folds are nearly equal copies of the common mean and its directions. So each number travels as the centre and the
radius of its values in all folds, and four bits for its place in each fold. The error is a fifteenth of the radius,
whatever the unit of the number. The rounding of a centre only adds to the radius. A message depends on no earlier one,
so it may be late or lost. Sealed records lose nothing, and neither does a message that only repeats one number, as the
checks of a stopping rule do.

The bytes of the directions come last. They are all 0 if the directions are, and then they do not travel.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache, cached_property
from math import prod
from typing import Any, ClassVar

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.algorithms.auto.empirical_bayes.votes import VOTE_WIDTHS
from dmtl.core.types import Block, Compressor, Mat
from dmtl.network.compressors._numbers import as_float32

_MAX_CODE = 15
_CODE_PAIRS = np.stack(np.divmod(np.arange(256), _MAX_CODE + 1), axis=1).astype(np.uint8).view(np.uint16)[:, 0]
"""The two codes in each value of a byte, as the two bytes of one number."""
_WORD_BYTES = 4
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

    def _count_optional_bytes(self, dtype: DTypeLike) -> int:
        layout: Any = _make_layout(self, np.dtype(dtype))
        return layout.itemsize - layout.fields["direction_codes"][1] if self.folds else 0

    @np.errstate(all="ignore")  # A number that is not finite spoils its centre, so the receiver rejects the message.
    def pack(self, vectors: Mat, rng: np.random.Generator | None = None) -> NDArray[np.uint8]:
        """Encode the flat messages ``vectors`` (m, f d)."""
        votes_start, others_start, records_start = self._bounds
        packed = np.zeros(len(vectors), _make_layout(self, vectors.dtype))
        if others_start < records_start:
            packed["others"] = vectors[:, others_start:records_start]
        if self.folds:
            folds = vectors[:, :votes_start].reshape(len(vectors), self.folds, self.fold_vectors, -1)
            has_directions = np.count_nonzero(folds[:, 0, 1:, 0]) or folds[:, :, 1:].any()  # The first test is faster.
            self._pack_folds(folds if has_directions else folds[:, :, :1], packed)
            packed["votes"] = vectors[:, votes_start : votes_start + len(VOTE_WIDTHS)]
        if self.records[0]:
            headers, signatures, payloads = self._split_records(vectors)
            packed["headers"] = headers
            packed["signatures"] = np.fmin(np.fmax(signatures, 0), np.iinfo(np.uint16).max)
            packed["payloads"] = payloads
        if np.count_nonzero(vectors[:, 0] == vectors[:, -1]):
            packed["is_constant"] = (vectors == vectors[:, :1]).all(axis=1)
            packed["unit"] = np.where(packed["is_constant"], vectors[:, 0], packed["unit"])
        return np.frombuffer(packed, np.uint8).reshape(len(vectors), -1)

    @np.errstate(all="ignore")
    def unpack(self, raw: NDArray[np.uint8], d: int, dtype: DTypeLike, rng: np.random.Generator | None = None) -> Mat:
        """Decode the bytes ``raw`` (m, size) into flat messages (m, f d)."""
        votes_start, others_start, records_start = self._bounds
        packed = np.frombuffer(np.ascontiguousarray(raw), _make_layout(self, np.dtype(dtype)))
        vectors = np.zeros((len(raw), d), dtype)
        if others_start < records_start:
            vectors[:, others_start:records_start] = packed["others"]
        if self.folds:
            folds = vectors[:, :votes_start].reshape(len(raw), self.folds, self.fold_vectors, -1)
            has_directions = np.count_nonzero(packed["direction_radii"]) or np.count_nonzero(packed["directions"])
            self._unpack_folds(packed, folds if has_directions else folds[:, :, :1])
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
        """Write the ``folds`` (m, F, v, d) into the fields of ``packed`` (m,). With v = 1 the directions stay 0."""
        count, _, vector_count, d = folds.shape
        slope_count = d - self.intercepts
        folds = np.ascontiguousarray(folds.swapaxes(0, 1))  # Each step below then runs over long rows.
        lows = np.minimum.reduce(folds)
        highs = np.maximum.reduce(folds)
        # In this unit, single precision holds the numbers of a run in double precision too.
        packed["unit"] = np.ldexp(0.5, np.frexp(np.maximum.reduce(np.maximum(highs, -lows), (1, 2)))[1])
        units = packed["unit"][:, None, None]
        lows /= units
        highs /= units
        centres = (lows + highs) / 2
        packed["slopes"] = centres[:, 0, :slope_count]
        packed["intercepts"] = centres[:, 0, slope_count:]
        if vector_count > 1:
            packed["directions"] = _to_bfloat16(centres[:, 1:, :slope_count], 0)
        centres = self._read_centres(packed, vector_count)
        radii = np.maximum(highs - centres, centres - lows)
        packed["mean_radii"] = radii[:, 0]
        if vector_count > 1:
            packed["direction_radii"] = _to_bfloat16(radii[:, 1:, :slope_count], 0xFFFF)
        lows, steps = self._read_scales(packed, centres)
        places = folds - lows
        places /= steps
        places += 0.5
        codes = np.zeros((count, 2 * self._count_code_bytes(self.fold_vectors)), np.uint8)
        # A radius of 0 gives NaN, which becomes the code 0.
        self._arrange_codes(codes, vector_count)[...] = np.fmin(np.fmax(places, 0, out=places), _MAX_CODE, out=places)
        pairs = codes[:, ::2] * (_MAX_CODE + 1) + codes[:, 1::2]
        packed["mean_codes"] = pairs[:, : self._count_code_bytes(1)]
        packed["direction_codes"] = pairs[:, self._count_code_bytes(1) :]

    def _unpack_folds(self, packed: NDArray[Any], folds: Block) -> None:
        """Write the values of ``packed`` (m,) into the ``folds`` (m, F, v, d)."""
        vector_count = folds.shape[2]
        lows, steps = self._read_scales(packed, self._read_centres(packed, vector_count))
        pairs = packed["mean_codes"]
        if vector_count > 1:
            pairs = np.concatenate((pairs, packed["direction_codes"]), axis=1)
        values = self._arrange_codes(_CODE_PAIRS.take(pairs).view(np.uint8), vector_count).astype(folds.dtype, "C")
        values *= steps
        values += lows
        folds[...] = values.swapaxes(0, 1)

    def _count_code_bytes(self, vector_count: int) -> int:
        """Return the bytes of the codes for the first vectors of all folds."""
        return -(-vector_count * self.folds * self.shape[1] // 2)

    def _arrange_codes(self, codes: NDArray[np.uint8], vector_count: int) -> NDArray[np.uint8]:
        """Return a view (F, m, v, d) of the flat ``codes`` of m messages, in which those of the means come first."""
        shape = len(codes), vector_count, self.folds, self.shape[1]
        return codes[:, : prod(shape[1:])].reshape(shape).transpose(2, 0, 1, 3)

    def _read_centres(self, packed: NDArray[Any], vector_count: int) -> Block:
        """Return the centres (m, v, d) in the unit of their message. Directions have no intercepts."""
        slope_count = self.shape[1] - self.intercepts
        intercepts = packed["intercepts"]
        centres = np.zeros((len(packed), vector_count, self.shape[1]), intercepts.dtype)
        centres[:, 0, :slope_count] = packed["slopes"]
        centres[:, 0, slope_count:] = intercepts
        if vector_count > 1:
            centres[:, 1:, :slope_count] = as_float32(packed["directions"])
        return centres

    def _read_scales(self, packed: NDArray[Any], centres: Block) -> tuple[Block, Block]:
        """Return the values (m, v, d) of the code 0, and the steps from one code to the next."""
        radii = np.zeros(centres.shape, centres.dtype)
        radii[:, 0] = packed["mean_radii"]
        if centres.shape[1] > 1:
            radii[:, 1:, : self.shape[1] - self.intercepts] = as_float32(packed["direction_radii"])
        units = packed["unit"][:, None, None]
        return (centres - radii) * units, radii * (units * (2 / _MAX_CODE))


@cache
def _make_layout(encoding: FoldEncoding, dtype: np.dtype[Any]) -> np.dtype[Any]:
    """Return the fields of a packed message of a run in this precision.

    Those of the directions, and those before them, each fill whole words and end with floating-point numbers.
    """
    d = encoding.shape[1]
    _, others_start, records_start = encoding._bounds
    slope_count = d - encoding.intercepts
    mean_code_bytes = encoding._count_code_bytes(1)
    fields: list[tuple[Any, ...]] = [
        ("unit", dtype),  # The unit of the folds, or the number of a constant message.
        ("is_constant", np.uint8),
        ("mean_codes", np.uint8, (mean_code_bytes,)),
        ("mean_padding", np.uint8, (-(1 + mean_code_bytes) % _WORD_BYTES,)),
        ("others", dtype, (records_start - others_start,)),
    ]
    if encoding.folds:
        fields += [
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
    if encoding.folds:
        direction_code_bytes = encoding._count_code_bytes(encoding.fold_vectors) - mean_code_bytes
        direction_shape = encoding.fold_vectors - 1, slope_count
        fields += [
            ("direction_codes", np.uint8, (direction_code_bytes,)),
            ("direction_padding", np.uint8, (-direction_code_bytes % _WORD_BYTES,)),
            ("directions", np.uint16, direction_shape),
            ("direction_radii", np.uint16, direction_shape),
        ]
    return np.dtype(fields)


def _to_bfloat16(values: Block, carry: int) -> NDArray[np.uint32]:
    """Return the bfloat16 bits of ``values``, NaN as infinity. The ``carry`` 0 rounds towards 0, and 0xFFFF away."""
    bits: NDArray[np.uint32] = np.fmin(values, np.inf).astype(np.float32).view(np.uint32)
    return (bits + np.uint32(carry)) >> np.uint32(16)
