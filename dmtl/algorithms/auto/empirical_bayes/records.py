"""The records that ranks relay: a model and the z-scores of the features, sealed or signed by their author.

A ``Letter`` is a payload of bytes with its author (origin), edition, nonce and signature, and a record is a letter
encoded as a single-precision vector. It holds, in this order, the author's rank plus 1, the edition, 64 numbers whose
low bytes are the signature and whose high bytes the nonce, the slopes and the z-scores. An edition is one of the
successive versions of a rank's record. Edition 0 is sealed by a hash before its author has seen any other record. A
later edition is signed, and its author may know all earlier ones.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._relay.seal import HASH_BYTES, SIGNATURE_BYTES, Letter, Seals
from dmtl.core.types import Mat, Task, Vec

EDITIONS = 3
RECORDS_PER_MESSAGE = 3
"""The number of records in a message."""
MAX_ORIGINS = 41
"""A rank keeps its own records and those of the first 40 other authors that reach it."""
HEADER_LENGTH = 2 + SIGNATURE_BYTES
_MAX_MAGNITUDE = 1e10
"""With larger entries, a record could raise the norm of an honest relay's message above the valid limit."""


def count_record_numbers(task: Task) -> int:
    """Return the length of a record of this ``task``, including its header."""
    return HEADER_LENGTH + task.dim + task.dim // max(task.intercepts, 1)


def encode_payload(task: Task, slopes: Vec, z_scores: Vec) -> bytes:
    """Encode ``slopes`` and ``z_scores`` as the payload of a letter, clipped and in single precision."""
    numbers = np.zeros(count_record_numbers(task) - HEADER_LENGTH)
    numbers[: len(slopes)] = slopes
    numbers[task.dim :][: len(z_scores)] = z_scores
    return numbers.clip(-_MAX_MAGNITUDE, _MAX_MAGNITUDE).astype("<f4").tobytes()


def encode_record(letter: Letter) -> Vec:
    """Encode a letter as a record, a single-precision vector."""
    signature_and_nonce = np.frombuffer(letter.signature, np.uint8).astype(np.float32)
    signature_and_nonce[:HASH_BYTES] += 256.0 * np.frombuffer(letter.nonce, np.uint8)
    parts = ([letter.origin + 1, letter.pass_number], signature_and_nonce, np.frombuffer(letter.payload, "<f4"))
    return np.concatenate(parts, dtype=np.float32)


def decode_letter(record: Vec) -> Letter | None:
    """Decode a record into a letter whose authenticity is unchecked, or return None if it encodes no letter."""
    if not np.abs(record).max() <= _MAX_MAGNITUDE:
        return None
    nonce, signature = (
        part.astype(np.uint8).tobytes() for part in np.divmod(record[2:HEADER_LENGTH].astype(np.int64), 256)
    )
    payload = record[HEADER_LENGTH:].astype("<f4").tobytes()
    letter = Letter(payload, int(record[0]) - 1, int(record[1]), nonce[:HASH_BYTES], signature)
    return letter if np.array_equal(encode_record(letter), record) else None


class Store(NamedTuple):
    """The first and the latest record of each origin, in the order of their arrival.

    A second version of the latest record is kept and relayed too, as the proof that its author equivocates.
    """

    records: Mat
    sent: NDArray[np.int64]
    """The number of times that each record has been relayed."""

    @property
    def origins(self) -> NDArray[np.int64]:
        """The author of each record."""
        return self.records[:, 0].astype(np.int64) - 1

    def choose_next_records(self) -> NDArray[np.intp]:
        """Return the indices of the records for the next message, which are those that have been sent least often."""
        return np.argsort(self.sent, kind="stable")[:RECORDS_PER_MESSAGE]

    def mark_as_sent(self) -> Store:
        """Return the store in which the records of the next message count as sent once more."""
        return self._replace(sent=self.sent + np.bincount(self.choose_next_records(), minlength=len(self.sent)))

    def get_first_and_latest(self, excluded_origin: int) -> tuple[Mat, Mat]:
        """Return the first and the latest records by ascending origin, without one origin and proven equivocators."""
        rows_by_origin = [
            np.flatnonzero(self.origins == origin) for origin in np.unique(self.origins) if origin != excluded_origin
        ]
        first_rows, latest_rows = ([int(rows[end]) for rows in rows_by_origin if len(rows) <= 2] for end in (0, -1))
        return self.records[first_rows], self.records[latest_rows]

    def add(self, candidates: list[Vec], seals: Seals) -> Store:
        """Return the store after adding those ``candidates`` that are new and authentic.

        An unknown author's record is new only if it is edition 0 and there is room. A later edition replaces the
        previous one, but never edition 0. A second version of the latest edition is kept beside it, and ends that
        author's updates.
        """
        records = list(self.records)
        send_counts = self.sent.tolist()
        rows_by_origin: dict[float, list[int]] = {}
        for row, origin in enumerate(self.records[:, 0].tolist()):
            rows_by_origin.setdefault(origin, []).append(row)
        has_changed = False
        for candidate in candidates:
            origin, edition = candidate[:2].tolist()
            origin_rows = rows_by_origin.get(origin, [])
            row = len(records)
            if not origin_rows:
                is_new = not edition and len(rows_by_origin) < MAX_ORIGINS
            elif edition == records[origin_rows[-1]][1]:
                can_prove_equivocation = len(origin_rows) == 2
                is_new = can_prove_equivocation and not np.array_equal(
                    candidate[HEADER_LENGTH:], records[origin_rows[-1]][HEADER_LENGTH:]
                )
            else:
                is_new = len(origin_rows) <= 2 and records[origin_rows[-1]][1] < edition < EDITIONS
                row = origin_rows[1] if len(origin_rows) == 2 else row
            if is_new and (letter := decode_letter(candidate)) and seals.is_authentic(letter):
                rows_by_origin[origin] = sorted({*origin_rows, row})
                records[row : row + 1] = [candidate.astype(np.float32)]
                send_counts[row : row + 1] = [0]
                has_changed = True
        return Store(np.array(records), np.array(send_counts, np.int64)) if has_changed else self
