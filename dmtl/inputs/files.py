"""Open untrusted files safely. Reading a pipe could block for ever, and a sparse file can be practically endless.

Each ``Limit`` on such a file lies far above ordinary use, and an environment variable raises it.
"""

from __future__ import annotations

import codecs
import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple

from dmtl.core.errors import ConfigError
from dmtl.inputs.variables import read_limit

MAX_FILE_BYTES = 2**33
"""The largest size of a file that is read in parts, in bytes."""
MAX_BYTES_PER_BLOCK = 1000 * 512
"""A file with more bytes than this per allocated disk block is sparse: most of it was never written."""
MAX_TEXT_BYTES = 2**28
"""The largest size of a text that is read as a whole, in bytes."""
_NO_BRACKET = re.compile(r"""(?:"(?:[^"\\\n]++|\\.)*+"|'[^'\n]*+'|#[^\n]*+|[^][{}"'#]++|["'])++""")
_STRING_OR_COMMENT = re.compile(r"""(?s)"{3}.*?"{3}|'{3}.*?'{3}|"(?:[^"\\\n]++|\\.)*+"|'[^'\n]*+'|#[^\n]*+""")
_INNER_KEYS = re.compile(r"(?:\.[ \t]*+[\w-]++[ \t]*+)++")


class Limit(NamedTuple):
    """An upper limit on some quantity in a file. The environment variable ``variable`` overrides its ``default``."""

    variable: str
    default: int
    what: str
    """The name of the things that are counted, in the plural."""

    @property
    def maximum(self) -> int:
        """The limit in force, which is the value of the environment variable or else the default."""
        return read_limit(self.variable, self.default)

    def check(self, source: object, count: int) -> None:
        """Raise ConfigError if ``count`` exceeds the limit. ``source`` names the file in the message."""
        if count > self.maximum:
            raise ConfigError(
                f"{str(source)!r} is beyond the limit of {self.maximum:,} {self.what}: it has {count:,} or more. "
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
RUNS = Limit("DMTL_MAX_RUNS", 100_000, "runs in a study")
LIMITS = (BYTES, TEXT, UNPACKED, COLUMNS, FEATURES, CELL, NODES, NESTING, RUNS)

MIN_PACKED_BYTES = 10**6
"""A smaller file counts as having this many bytes when its compression ratio is checked."""


def check_unpacked(source: object, packed_bytes: int, unpacked_bytes: int) -> None:
    """Raise ConfigError if a compressed file has too high a compression ratio, or is too large once unpacked."""
    UNPACKED.check(source, -(-unpacked_bytes // max(packed_bytes, MIN_PACKED_BYTES)))
    BYTES.check(source, unpacked_bytes)


def limit_unpacked_bytes(packed_bytes: int) -> int:
    """Return the largest unpacked size that passes ``check_unpacked``."""
    return min(UNPACKED.maximum * max(packed_bytes, MIN_PACKED_BYTES), BYTES.maximum)


def open_regular(path: str | Path, max_bytes: int = MAX_FILE_BYTES) -> IO[bytes]:
    """Open a regular file for reading.

    Raises OSError for a pipe, a device, a folder, a huge sparse file, or a file of more than ``max_bytes`` bytes.
    """
    handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # A pipe without a writer would block.
    status = os.fstat(handle)
    problem = ""
    if not stat.S_ISREG(status.st_mode):
        problem = "it is no regular file"
    elif status.st_size > max_bytes:
        problem = f"it has more than {max_bytes} bytes"
    elif status.st_size > MAX_TEXT_BYTES and status.st_size > MAX_BYTES_PER_BLOCK * status.st_blocks:
        problem = "nearly all of it is a hole"
    if problem:
        os.close(handle)
        raise OSError(problem)
    return open(handle, "rb")


def open_to_write(path: Path, append: bool) -> IO[bytes]:
    """Open a regular file for appending or overwriting. Raises OSError for a link, a pipe, a device or a folder."""
    mode = os.O_APPEND if append else os.O_TRUNC
    handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC | mode, 0o666)
    if not stat.S_ISREG(os.fstat(handle).st_mode):
        os.close(handle)
        raise OSError("it is no regular file")
    return open(handle, "r+b")


def read_regular(path: str | Path, max_bytes: int = MAX_TEXT_BYTES) -> bytes:
    """Return the content of a regular file. Raises OSError as ``open_regular`` does."""
    with open_regular(path, max_bytes) as file:
        return file.read(max_bytes)


def read_input(path: str | Path) -> str:
    """Return the text of a settings file that the user has named. It may be a pipe into which a program writes.

    Markdown code fences are dropped, and no-break spaces around keys become ordinary ones.

    Raises OSError for a folder, and ConfigError beyond a limit or for another encoding.
    """
    handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)  # A pipe without a writer is read as empty.
    os.set_blocking(handle, True)
    with open(handle, "rb") as file:
        TEXT.check(path, os.fstat(handle).st_size)
        content = file.read(TEXT.maximum + 1)
    TEXT.check(path, len(content))
    text = re.sub(r"(?m)^```\w*\s*$", "", decode_text(content, path))  # Drop code fences copied from a manual.
    text = re.sub(r"(?m)^[^\n\"'=]*=?\s*", lambda key: key[0].replace("\xa0", " "), text)  # as from a web page
    check_toml_nesting(path, text)
    return text


def read_text(path: str | Path, max_bytes: int = MAX_TEXT_BYTES) -> str:
    """Return the text of a regular file. Raises OSError as ``open_regular`` does, or ConfigError."""
    text = decode_text(read_regular(path, max_bytes), path)
    if Path(path).suffix == ".toml":
        check_toml_nesting(path, text)
    return text


def decode_text(content: bytes, source: object = "the file") -> str:
    """Return bytes in UTF-8 or marked UTF-16 as text with Unix line endings. Raises ConfigError for any others."""
    try:
        text = content.decode(find_encoding(content, source, is_whole=False))
    except UnicodeError:
        raise ConfigError(f"{str(source)!r} is not in UTF-8. Save it in that encoding.") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def find_encoding(content: bytes, source: object, stated: str = "utf-8", is_whole: bool = True) -> str:
    """Return the encoding of a text: that of its byte order mark, or else UTF-8 or the ``stated`` one.

    One setting serves the files of all sites, of which some may be in UTF-8. A text that is valid in both encodings is
    in UTF-8 if the stated one would split its characters. Otherwise no rule can tell, as for the bytes that are both
    the letter ü of UTF-8 and a Chinese character of GBK, and ConfigError is raised. UnicodeError is raised if neither
    encoding fits. Unless ``content`` is the whole text, only a mark overrules the stated encoding.
    """
    try:
        "".encode(stated)
    except LookupError:
        raise ConfigError(f"encoding is {stated!r}, which Python does not know. Check its spelling.") from None
    if content.startswith(codecs.BOM_UTF8):
        return "utf-8-sig"
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) and not content.startswith(codecs.BOM_UTF32_LE):
        return "utf-16"
    is_wide = len("aa".encode(stated)) - len("a".encode(stated)) > 1
    if not is_wide and b"\0" in content[:8]:  # This is UTF-16 without a mark, or UTF-32.
        raise UnicodeError
    if not is_whole or (is_wide and b"\0" in content):
        return stated
    lengths = {}
    for encoding in ("utf-8", stated):
        with suppress(UnicodeError):
            lengths[encoding] = len(content.decode(encoding))
    if not lengths:
        raise UnicodeError
    if len(lengths) == 1:
        return next(iter(lengths))
    if is_wide or lengths[stated] > lengths["utf-8"]:
        return "utf-8"
    if content.isascii() or codecs.lookup(stated).name.startswith("utf-8"):
        return stated
    raise ConfigError(
        f"{str(source)!r} is valid both in UTF-8 and in {stated}, with different letters. Save it as UTF-8 with a byte "
        "order mark, which Excel calls 'CSV UTF-8'."
    )


def check_nesting(source: object, text: str) -> None:
    """Raise ConfigError if the brackets of JSON, TOML or GML are nested too deeply for a recursive parser."""
    depth, max_depth = 0, NESTING.maximum
    for bracket in _NO_BRACKET.sub("", text):
        depth += 1 if bracket in "[{" else -1
        if depth > max_depth:
            NESTING.check(source, depth)


def check_toml_nesting(source: object, text: str) -> None:
    """Raise ConfigError if TOML is nested too deeply, by brackets or by the dots in a key."""
    check_nesting(source, text)
    keys = _INNER_KEYS.finditer(_STRING_OR_COMMENT.sub("key", text))
    NESTING.check(source, 1 + max((key[0].count(".") for key in keys), default=0))
