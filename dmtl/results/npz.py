"""Builds the content of an npz file, and bypasses ``np.savez`` if the arrays are small.

``np.savez`` takes 40 microseconds for each array, however short, which is more than all rounds of a batched node take.
The headers of an array are the same on all nodes except for the checksum, so they are made once.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from io import BytesIO
from struct import Struct
from typing import Any
from zlib import crc32

import numpy as np
from numpy.lib import format as npy
from numpy.typing import NDArray

__all__ = ["pack_npz"]

_MAX_DIRECT_BYTES = 2**20
"""The largest total size that is written directly. Up to it Python's overhead dominates, and ZIP64 is not needed."""
_MAX_DIRECT_ARRAYS = 2**12
"""The largest number of arrays that are written directly, for the same reasons."""

# The records of PKWARE's APPNOTE.TXT, sections 4.3.7, 4.3.12 and 4.3.16.
_ENTRY = Struct("<5H3L2H")
"""The fields are version, flags, method, time, date, checksum, both sizes, and the lengths of name and extra field."""
_LOCATION = Struct("<3H2L")
"""The fields are the length of the comment, the disk, both kinds of attributes, and the offset of the local header."""
_END = Struct("<4s4H2LH")
_VERSION = 20
_UTF8 = 1 << 11
_FIRST_DAY = 0x21
_READ_WRITE = 0o600 << 16
_LOCAL = b"PK\x03\x04"
_CENTRAL = b"PK\x01\x02\x14\x03"


def pack_npz(arrays: Mapping[str, NDArray[Any]]) -> bytes:
    """Return the content of an uncompressed npz file with these arrays, which ``np.load`` can read."""
    values = arrays.values()
    is_large = len(values) > _MAX_DIRECT_ARRAYS or sum([array.nbytes for array in values]) > _MAX_DIRECT_BYTES
    if is_large or any(array.dtype.hasobject for array in values):
        file = BytesIO()
        np.savez(file, **arrays)  # type: ignore[arg-type]
        return file.getvalue()
    members = list[bytes]()
    directory = list[bytes]()
    offset = 0
    for key, array in arrays.items():
        name, header, checksum = _describe_array(key, array.dtype, array.shape, array.flags.fnc)
        content = array.tobytes("A")
        size = len(header) + len(content)
        entry = _ENTRY.pack(_VERSION, _UTF8, 0, 0, _FIRST_DAY, crc32(content, checksum), size, size, len(name), 0)
        members += (_LOCAL, entry, name, header, content)
        directory += (_CENTRAL, entry, _LOCATION.pack(0, 0, 0, _READ_WRITE, offset), name)
        offset += len(_LOCAL) + len(entry) + len(name) + size
    directory_bytes = b"".join(directory)
    return b"".join(
        (
            *members,
            directory_bytes,
            _END.pack(b"PK\x05\x06", 0, 0, len(arrays), len(arrays), len(directory_bytes), offset, 0),
        )
    )


@lru_cache(maxsize=_MAX_DIRECT_ARRAYS)
def _describe_array(
    key: str, dtype: np.dtype[Any], shape: tuple[int, ...], is_fortran_order: bool
) -> tuple[bytes, bytes, int]:
    """Return the name of an array's archive member, the header of its npy file, and the checksum of the header."""
    file = BytesIO()
    npy.write_array_header_1_0(
        file, {"descr": npy.dtype_to_descr(dtype), "fortran_order": is_fortran_order, "shape": shape}
    )
    return f"{key}.npy".encode(), file.getvalue(), crc32(file.getvalue())
