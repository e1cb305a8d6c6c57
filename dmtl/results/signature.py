"""Marks the configurations that this user's dmtl has written.

A run folder may come from somebody else, and its configuration may name code. So a configuration that names code ends
with a signature: a hash of its text and of the folder in which dmtl was started, with a random key in this user's home.
That folder belongs to it because code is looked up from there: a colleague who sends a signed file back with other code
beside it has it in another place. All machines that share the home share the key. Where it cannot be written there is
no signature, and ``--trust-code`` replaces it.
"""

from __future__ import annotations

import contextlib
import hmac
import os
import re
import secrets
from pathlib import Path

__all__ = ["is_signed", "names_code", "sign"]

_MARK = "# signature: "


def names_code(text: str) -> bool:
    """Return whether a configuration seems to name code: FILE.py:NAME or package.module:NAME."""
    return bool(re.search(r"\w\.\w+:[A-Za-z_]", text))


def sign(text: str) -> str:
    """Return the text of a configuration, with a signature if it names code."""
    key = _key(make=True) if names_code(text) else b""
    return f"{text}{_MARK}{_signature(key, text)}\n" if key else text


def is_signed(text: str) -> bool:
    """Return whether this user's dmtl has written the text of a configuration, started in the present folder."""
    content, mark, signature = text.rpartition(_MARK)
    key = _key(make=False) if mark else b""
    return bool(key) and hmac.compare_digest(_signature(key, content).encode(), signature.strip().encode())


def _signature(key: bytes, text: str) -> str:
    return hmac.digest(key, f"{Path.cwd()}\0{text}".encode(), "sha256").hex()


def _key(make: bool) -> bytes:
    """Return this user's key; empty if there is none."""
    try:
        folder = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "dmtl"
        path = folder / "key"
        if make and not path.exists():
            folder.mkdir(parents=True, exist_ok=True)
            temporary = folder / f".key.{secrets.token_hex(8)}"
            temporary.touch(0o600)
            temporary.write_bytes(secrets.token_bytes(32))
            with contextlib.suppress(FileExistsError):  # Ranks begin at once, and the first key stays.
                os.link(temporary, path)
            temporary.unlink()
        key = path.read_bytes()
    except (OSError, RuntimeError):  # There is no home, or it cannot be written.
        return b""
    return key if len(key) == 32 else b""
