"""Opening a data file, which may be compressed, as bytes or as text within the size limits."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import os
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any
from zipfile import ZipFile

from dmtl.core.errors import ConfigError
from dmtl.data.tables.table import make_unreadable_error
from dmtl.inputs.advice import advise
from dmtl.inputs.files import BYTES, check_unpacked, find_encoding, open_regular

OPENERS: Mapping[str, Callable[[Any], Any]] = MappingProxyType({".gz": gzip.open, ".bz2": bz2.open, ".xz": lzma.open})
BLOCK_BYTES = 2**22


class EncodingError(ConfigError):
    """The error for a text file that is not in the expected encoding."""


def get_format_suffix(path: Path) -> str:
    """Return a file's suffix in lower case, ignoring a compression suffix such as ``.gz``."""
    last_suffix = path.suffix.lower()
    return Path(path.stem).suffix.lower() if last_suffix in OPENERS else last_suffix


def strip_suffixes(path: Path) -> str:
    """Return a file's name without its format suffix and its compression suffix."""
    return Path(path.stem).stem if path.suffix.lower() in OPENERS else path.stem


def is_parquet(path: Path) -> bool:
    """Return whether a file is in Parquet; its first bytes decide where its suffix names no format."""
    if get_format_suffix(path) not in ("", ".snappy", ".c000") or not (path.is_file() and os.access(path, os.R_OK)):
        return get_format_suffix(path) in (".parquet", ".parq", ".pq")
    with open_regular(path, sys.maxsize) as file:
        return file.read(4) == b"PAR1"


def check_file(path: Path) -> None:
    """Raise ConfigError unless a file is a regular file within the size limits, before and after decompression."""
    try:
        with open_regular(path, sys.maxsize) as file:
            BYTES.check(path, path.stat().st_size)
            if opener := OPENERS.get(path.suffix.lower()):
                stream = opener(file)
                size = 0
                while block := stream.read(BLOCK_BYTES):
                    size += len(block)
                    check_unpacked(path, file.tell(), size)  # Checking each block stops a huge file early.
    except (OSError, EOFError, lzma.LZMAError, zlib.error) as error:
        raise make_unreadable_error(repr(str(path)), error, "Give a complete file.") from None


def check_archive(path: Path) -> None:
    """Raise ConfigError if a zip file declares too large a size.

    Its members are never read beyond their declared size.
    """
    with ZipFile(path) as archive:
        check_unpacked(path, path.stat().st_size, sum(member.file_size for member in archive.infolist()))


@contextmanager
def open_bytes(path: Path) -> Iterator[IO[bytes]]:
    """Open a file that has passed ``check_file`` as a stream of decompressed bytes."""
    with open_regular(path, sys.maxsize) as file:
        opener = OPENERS.get(path.suffix.lower())
        yield opener(file) if opener else file


@contextmanager
def open_text(path: Path, encoding: str, may_be_utf8: bool = False) -> Iterator[io.TextIOWrapper]:
    """Open a file as text with Unix line endings. A byte order mark overrides ``encoding``.

    With ``may_be_utf8``, so does a text in UTF-8 without a mark, for which the whole file is read once more.
    """
    with open_bytes(path) as file, translate_decoding_errors(path, encoding):
        is_whole = may_be_utf8 and encoding != "utf-8"
        content = file.read(-1 if is_whole else 8)
        if content.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
            raise ConfigError(f"{str(path)!r} is a workbook or an archive, and no text. Save it as .csv or .xlsx.")
        actual_encoding = find_encoding(content, path, encoding, is_whole)
        del content
        file.seek(0)
        yield io.TextIOWrapper(file, actual_encoding)


@contextmanager
def translate_decoding_errors(path: Path, encoding: str) -> Iterator[None]:
    """Turn a UnicodeError into the error for a file that is not in this encoding."""
    try:
        yield
    except UnicodeError:
        raise explain_encoding(path, encoding.upper()) from None


def explain_encoding(path: Path, encoding: str) -> EncodingError:
    """Return the error for a file that is not in this encoding."""
    advice = advise("data.encoding", None, ", or state the one that it has with {}")
    return EncodingError(f"{str(path)!r} is not in {encoding}. Save it in the encoding UTF-8" + advice + ".")
