"""Summaries as they travel: sealed or signed by their task, so that a relay can neither alter nor invent one.

Theory of operation
-------------------
Before round 0 each rank announces the SHA-256 hash of its first summary and an Ed25519 public key. The first summary is
accepted only with that hash. So it is the same for everyone, and was fixed before its author saw any other. Summaries
of later passes, which classes, counts and groups of rows need, are signed. Two different signed summaries of one pass
prove that their author equivocates.

A record has the summaries of all ``subsets`` of its task's rows, under that one hash or signature.

A rank's secrets are derived from its rows and from a secret of its site, so that a resumed or returning rank has them
again without a file of keys. The rows enter rounded, because their last bits differ between processors.

Messages are arrays of floating-point numbers. A record is written into them as whole numbers of three or six bytes,
which single and double precision hold exactly:

    origin + 1, pass, hash of the content | content: summaries, origin, pass, nonce | signature
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import DTypeLike

from dmtl._mixed.summary import Design, PseudoRows, factorise, factorise_all
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Vec

if TYPE_CHECKING:  # the planner imports this module for every method
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

__all__ = ["Author", "Codec", "Record", "Seal", "digest_rows", "factorise_records"]

HASH_BYTES = 32
SIGNATURE_BYTES = 64
SECRET_ROWS = 1000
"""About so many rows enter the secrets of a rank."""
SECRET_DECIMALS = 6
_TRAILER = struct.Struct("<qq32s")


@cache
def _index_upper_triangle(size: int) -> tuple[Any, ...]:
    return np.triu_indices(size)


class Seal(NamedTuple):
    """What a rank announces before round 0."""

    first_hash: bytes
    public_key: bytes

    @classmethod
    def parse(cls, announcement: bytes) -> Seal | None:
        """Return the seal of an announcement, or None for a rank that will share no summary."""
        if len(announcement) != 2 * HASH_BYTES:
            return None
        return cls(announcement[:HASH_BYTES], announcement[HASH_BYTES:])

    def has_signed(self, message: bytes, signature: bytes) -> bool:
        """Return whether the owner of this seal has made that signature."""
        from cryptography.exceptions import InvalidSignature
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

        try:
            Ed25519PublicKey.from_public_bytes(self.public_key).verify(signature, message)
        except (InvalidSignature, ValueError):
            return False
        return True


@dataclass(frozen=True, eq=False)
class Record:
    """The authentic summaries of one task in one pass."""

    origin: int
    pass_number: int
    header: bytes
    """The first numbers of ``words`` as bytes, which identify the record."""
    words: Vec
    """The record as it is sent."""
    summary: Summary
    """That of all rows, unless ``select`` has put another here."""
    design: Design
    further: tuple[bytes, ...] = ()
    """Those of the other subsets, which are read only while they are fitted."""

    def select(self, index: int) -> Record:
        """Return the record with the summary of the subset at ``index``."""
        return replace(self, summary=_parse_summary(self.further[index - 1], self.design)) if index else self

    @cached_property
    def pseudo_rows(self) -> PseudoRows | None:
        """The summary as the fit reads it, or None if it is impossible."""
        return factorise(self.summary, self.design)


def _write_summary(summary: Summary) -> bytes:
    upper = summary.curvature[_index_upper_triangle(len(summary.linear))]
    numbers = np.concatenate((upper, summary.linear, summary.dispersion_sums, [summary.squares, summary.rows]))
    return numbers.astype("<f8").tobytes()


def _parse_summary(content: bytes, design: Design) -> Summary:
    parameters = design.parameters
    numbers = np.frombuffer(content, "<f8")
    curvature = np.zeros((parameters, parameters))
    upper = _index_upper_triangle(parameters)
    curvature[upper] = numbers[: len(upper[0])]
    curvature.T[upper] = numbers[: len(upper[0])]
    rows = int(numbers[-1]) if np.isfinite(numbers[-1]) else 0
    vectors = numbers[len(upper[0]) : -2]
    return Summary(curvature, vectors[:parameters], float(numbers[-2]), rows, vectors[parameters:])


def factorise_records(records: Iterable[Record]) -> None:
    """Compute the ``pseudo_rows`` of many records at once, which is several times faster."""
    lacking = [record for record in records if "pseudo_rows" not in vars(record)]
    if lacking:
        summaries = [record.summary for record in lacking]
        for record, rows in zip(lacking, factorise_all(summaries, lacking[0].design), strict=True):
            vars(record)["pseudo_rows"] = rows


def digest_rows(rows: Observations, is_exact: bool) -> bytes:
    """Return what the secrets of a rank take from its rows. With ``is_exact`` all bits, as in format 4."""
    if is_exact:
        return rows.x.tobytes() + rows.y.tobytes()
    step = len(rows.y) // SECRET_ROWS + 1
    numbers = np.concatenate((rows.x[::step].ravel(), rows.y[::step]))
    return (numbers.round(SECRET_DECIMALS) + 0.0).tobytes()  # Adding 0 makes -0 and 0 the same.


class Author:
    """The secrets with which one rank seals and signs."""

    def __init__(self, rank: int, rows: bytes, site_secret: bytes) -> None:
        """``rows`` is the result of ``digest_rows``."""
        self.rank = rank
        self._seed = hmac.digest(site_secret, rows + str(rank).encode(), "sha256")
        self._nonce = hmac.digest(self._seed, b"nonce", "sha256")

    @cached_property
    def _key(self) -> Ed25519PrivateKey:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        return Ed25519PrivateKey.from_private_bytes(hmac.digest(self._seed, b"key", "sha256"))

    @property
    def public_key(self) -> bytes:
        """The key by which others check its signatures."""
        return self._key.public_key().public_bytes_raw()

    def write(self, summaries: Sequence[Summary], pass_number: int) -> bytes:
        """Return the content of a record. Its nonce keeps the announced hash from giving the summaries away."""
        return b"".join(map(_write_summary, summaries)) + _TRAILER.pack(self.rank, pass_number, self._nonce)

    def announce(self, first: Sequence[Summary], signs: bool = True) -> bytes:
        """Return the seal of the ``first`` summaries as bytes. Only a rank that ``signs`` later ones needs a key."""
        key = self.public_key if signs else bytes(HASH_BYTES)
        return hashlib.sha256(self.write(first, 0)).digest() + key

    def sign(self, message: bytes) -> bytes:
        """Return the signature of a message."""
        return self._key.sign(message)


class Codec:
    """Writes records into messages, and reads and checks them."""

    def __init__(self, design: Design, dtype: DTypeLike, subsets: int = 1) -> None:
        self.design = design
        self.dtype = np.dtype(dtype)
        self._word_bytes = 3 * self.dtype.itemsize // 4
        parameters = design.parameters
        self._summary_bytes = 8 * (parameters * (parameters + 3) // 2 + design.dispersion_numbers + 2)
        self._content_bytes = subsets * self._summary_bytes + _TRAILER.size
        self.header_words = 2 + -(-HASH_BYTES // self._word_bytes)
        self.record_words = self.header_words + -(-(self._content_bytes + SIGNATURE_BYTES) // self._word_bytes)
        self.record_bytes = self.record_words * self.dtype.itemsize

    def read_hash(self, record: Record) -> bytes:
        """Return the hash of a record's content, which for a first summary is that of its seal."""
        return (self._decode(record.words[2 : self.header_words]) or b"")[:HASH_BYTES]

    def issue(self, author: Author, summaries: Sequence[Summary], pass_number: int, run: bytes) -> Record:
        """Return a record of the rank's own; ``run`` identifies the run, so that no other can replay it."""
        content = author.write(summaries, pass_number)
        signature = bytes(SIGNATURE_BYTES)
        if pass_number:
            signature = author.sign(run + hashlib.sha256(content).digest())
        return self._assemble(content, signature)

    def read(self, words: Vec, seals: Mapping[int, Seal], run: bytes) -> Record | None:
        """Return the record in ``words`` from another rank, or None unless it is authentic."""
        body = self._decode(words[self.header_words :])
        if body is None:
            return None
        content = body[: self._content_bytes]
        signature = body[self._content_bytes : self._content_bytes + SIGNATURE_BYTES]
        origin, pass_number, _ = _TRAILER.unpack(content[-_TRAILER.size :])
        if origin not in seals or pass_number < 0:
            return None
        digest = hashlib.sha256(content).digest()
        if pass_number:
            if not seals[origin].has_signed(run + digest, signature):
                return None
        elif digest != seals[origin].first_hash or any(signature):
            return None
        record = self._assemble(content, signature)
        return record if np.array_equal(record.words, words) else None

    def restore(self, words: Vec) -> Record | None:
        """Return a record of the rank's own checkpoint, which was checked when it arrived; None if it is damaged."""
        body = self._decode(words[self.header_words :])
        if body is None:
            return None
        record = self._assemble(body[: self._content_bytes], body[self._content_bytes :][:SIGNATURE_BYTES])
        return record if np.array_equal(record.words, words) else None

    def _assemble(self, content: bytes, signature: bytes) -> Record:
        origin, pass_number, _ = _TRAILER.unpack(content[-_TRAILER.size :])
        parts = (
            [origin + 1, pass_number],
            self._encode(hashlib.sha256(content).digest()),
            self._encode(content + signature),
        )
        words = np.concatenate(parts).astype(self.dtype)
        size = self._summary_bytes
        first, *further = (content[start : start + size] for start in range(0, len(content) - _TRAILER.size, size))
        header = words[: self.header_words].tobytes()
        return Record(origin, pass_number, header, words, _parse_summary(first, self.design), self.design, (*further,))

    def _encode(self, data: bytes) -> Any:
        count = -(-len(data) // self._word_bytes)
        digits = np.zeros((count, 8), np.uint8)
        digits[:, : self._word_bytes] = np.frombuffer(data.ljust(count * self._word_bytes, b"\0"), np.uint8).reshape(
            count, -1
        )
        return digits.view("<i8")[:, 0]

    def _decode(self, words: Vec) -> bytes | None:
        if not (words.min() >= 0 and words.max() < 256.0**self._word_bytes):
            return None
        return words.astype("<i8").view(np.uint8).reshape(-1, 8)[:, : self._word_bytes].tobytes()
