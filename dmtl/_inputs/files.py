"""Opens files that somebody else may have made: a pipe would wait for ever, and a sparse file has no end.

Each limit of such a file lies far above ordinary use, and an environment variable raises it.
"""

from __future__ import annotations

import codecs
import os
import re
import stat
from pathlib import Path
from typing import IO, NamedTuple

from dmtl.core.errors import ConfigError

__all__ = [
    "BYTES",
    "CELL",
    "COLUMNS",
    "FEATURES",
    "LIMITS",
    "NESTING",
    "NODES",
    "TEXT",
    "Limit",
    "check_nesting",
    "check_unpacked",
    "decoded",
    "encoding_of",
    "open_regular",
    "open_to_write",
    "read_input",
    "read_regular",
    "read_text",
]

LARGEST = 2**33
"""bytes of a file that is read in parts"""
HOLLOW = 1000 * 512
"""bytes of a file per block on the disk above which nothing was ever written to most of it"""
LARGEST_TEXT = 2**28
"""bytes of a text that is read as a whole"""
_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark is the beginning of this one
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_NO_BRACKET = re.compile(r"""(?:"(?:[^"\\\n]++|\\.)*+"|'[^'\n]*+'|#[^\n]*+|[^][{}"'#]++|["'])++""")


class Limit(NamedTuple):
    """The largest value of something in a file."""

    variable: str
    default: int
    what: str
    """what is counted, in the plural"""

    @property
    def most(self) -> int:
        """The limit in force."""
        text = os.environ.get(self.variable, "")
        try:
            return int(float(text)) if text else self.default
        except (ValueError, OverflowError):
            raise ConfigError(f"{self.variable} is {text!r}. Give a number, such as {self.default}.") from None

    def check(self, source: object, count: int) -> None:
        """Raise ConfigError if the file at ``source`` has a larger ``count``."""
        if count > self.most:
            raise ConfigError(
                f"{str(source)!r} is beyond the limit of {self.most:,} {self.what}: it has {count:,} or more. "
                f"Raise the limit with the environment variable {self.variable}."
            )


BYTES = Limit("DMTL_MAX_BYTES", 2**35, "bytes in a data file")
TEXT = Limit("DMTL_MAX_TEXT", 2**28, "bytes in a file of settings or links")
UNPACKED = Limit("DMTL_MAX_UNPACKED", 200, "unpacked bytes for each byte of a file")
COLUMNS = Limit("DMTL_MAX_COLUMNS", 200_000, "columns in a table")
FEATURES = Limit("DMTL_MAX_FEATURES", 2**26, "features in an array")
CELL = Limit("DMTL_MAX_CELL", 1_000_000, "characters in a cell")
NODES = Limit("DMTL_MAX_NODES", 100_000, "nodes in a graph")
NESTING = Limit("DMTL_MAX_NESTING", 100, "levels of nesting")
LIMITS = (BYTES, TEXT, UNPACKED, COLUMNS, FEATURES, CELL, NODES, NESTING)

SMALL = 10**6
"""bytes that a smaller file counts as, when it is unpacked"""


def check_unpacked(source: object, packed: int, unpacked: int) -> None:
    """Raise ConfigError if so many ``packed`` bytes of a file stand for too many ``unpacked`` ones."""
    UNPACKED.check(source, -(-unpacked // max(packed, SMALL)))
    BYTES.check(source, unpacked)


def open_regular(path: str | Path, most: int = LARGEST) -> IO[bytes]:
    """Open a regular file to read it; raise OSError for a pipe, a device or a folder, and beyond ``most`` bytes."""
    handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # a pipe without a writer would block
    status = os.fstat(handle)
    why = ""
    if not stat.S_ISREG(status.st_mode):
        why = "it is no regular file"
    elif status.st_size > most:
        why = f"it has more than {most} bytes"
    elif status.st_size > LARGEST_TEXT and status.st_size > HOLLOW * status.st_blocks:
        why = "nearly all of it is a hole"
    if why:
        os.close(handle)
        raise OSError(why)
    return open(handle, "rb")


def open_to_write(path: Path, append: bool) -> IO[bytes]:
    """Open a regular file to write it, at its end or anew; raise OSError for a link, a pipe, a device and a folder."""
    mode = os.O_APPEND if append else os.O_TRUNC
    handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC | mode, 0o666)
    if not stat.S_ISREG(os.fstat(handle).st_mode):
        os.close(handle)
        raise OSError("it is no regular file")
    return open(handle, "r+b")


def read_regular(path: str | Path, most: int = LARGEST_TEXT) -> bytes:
    """Return the content of a regular file; raise OSError as ``open_regular`` does."""
    with open_regular(path, most) as file:
        return file.read(most)


def read_input(path: str | Path) -> str:
    """Return the text of settings that the user has named, which may be a pipe that a program is writing into.

    Raises OSError for a folder, UnicodeDecodeError, or ConfigError beyond a limit.
    """
    handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # without a writer it is empty
    os.set_blocking(handle, True)
    with open(handle, "rb") as file:
        TEXT.check(path, os.fstat(handle).st_size)
        content = file.read(TEXT.most + 1)
    TEXT.check(path, len(content))
    text = re.sub(r"(?m)^```\w*\s*$", "", decoded(content))  # as copied from a manual
    text = re.sub(r"(?m)^[^\n\"'=]*=?\s*", lambda key: key[0].replace("\xa0", " "), text)  # as from a web page
    check_nesting(path, text)
    return text


def read_text(path: str | Path, most: int = LARGEST_TEXT) -> str:
    """Return a regular file as text; raise OSError as ``open_regular`` does, or UnicodeDecodeError."""
    return decoded(read_regular(path, most))


def encoding_of(start: bytes, otherwise: str = "utf-8") -> str:
    """Return the encoding that the byte order mark at the ``start`` of a file names."""
    return next((name for mark, name in _MARKS if start.startswith(mark)), otherwise)


def decoded(content: bytes) -> str:
    """Return text in UTF-8 or with a byte order mark, with the line ends of Unix; raise UnicodeDecodeError."""
    return content.decode(encoding_of(content)).replace("\r\n", "\n").replace("\r", "\n")


def check_nesting(source: object, text: str) -> None:
    """Raise ConfigError if the brackets of JSON, TOML or GML are nested too deeply for a recursive parser."""
    depth, most = 0, NESTING.most
    for bracket in _NO_BRACKET.sub("", text):
        depth += 1 if bracket in "[{" else -1
        if depth > most:
            NESTING.check(source, depth)
