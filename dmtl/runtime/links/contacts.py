"""How to reach a rank: its addresses, port and key, and the files of a run folder that list them."""

from __future__ import annotations

import os
import secrets
import socket
import stat
from collections.abc import Container
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated

import msgspec

from dmtl._inputs.files import read_regular
from dmtl.formats.host_files import host
from dmtl.results.folder import writing
from dmtl.runtime.links.addresses import interfaces, is_loopback, machine, open_port

__all__ = ["Contact", "listen", "new_key", "read_contacts", "write_contact"]

_CONTACTS = ".contacts"
"""end of the name of a host's file of contacts"""


class Contact(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How to reach a rank."""

    hosts: tuple[str, ...]
    """addresses on which it listens; some may lead nowhere from here"""
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    key: str
    """hexadecimal digits"""
    machine: str = ""
    """see ``addresses.machine``"""

    def __post_init__(self) -> None:
        """Raise ValueError for a key that is none, and for a name in place of an address."""
        bytes.fromhex(self.key)
        for address in self.hosts:
            ip_address(address)

    def routes(self) -> list[str]:
        """Return the addresses that may lead to the rank from here.

        Two hosts have some addresses in common, those of loopback and of bridges for containers.
        """
        if self.machine == machine():
            return list(self.hosts)
        own = {address for _, address in interfaces()}
        return [address for address in self.hosts if not (address in own or is_loopback(address))]


class _Entry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A line in the file of contacts."""

    rank: int
    contact: Contact | None
    """None: the rank has left"""


def new_key() -> str:
    """Return a secret key for a port, as hexadecimal digits."""
    return secrets.token_hex(32)


def listen(address: str, key: str = "") -> tuple[socket.socket, Contact]:
    """Open a port on an address of this host, empty for all; return it and how to reach it."""
    listener, hosts = open_port(address)
    return listener, Contact(hosts, listener.getsockname()[1], key or new_key(), machine())


def write_contact(folder: Path, rank: int, contact: Contact | None) -> None:
    """Append the contact of a rank, None once it leaves, to the file of its host, readable by this user only."""
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
    with writing(folder):
        file = os.open(folder / f".{host()}{_CONTACTS}", flags, stat.S_IRUSR | stat.S_IWUSR)
        try:
            if not _is_private(os.fstat(file)):
                raise OSError("others can read the contacts")
            os.write(file, b"\n" + msgspec.json.encode(_Entry(rank, contact)) + b"\n")
        finally:
            os.close(file)


def read_contacts(folder: Path, ranks: Container[int]) -> dict[int, list[Contact]]:
    """Return the contacts of those of ``ranks`` that have not left: one for each host on which a rank has run.

    A rank that was killed leaves its contact behind. Files that another user could have written are not read.
    """
    found = dict[int, list[Contact]]()
    for path in sorted(folder.glob(f".*{_CONTACTS}")):
        last = dict[int, Contact | None]()
        with suppress(OSError):
            for line in read_regular(path).splitlines() if _is_private(path.lstat()) else ():
                with suppress(msgspec.DecodeError):
                    entry = msgspec.json.decode(line, type=_Entry)
                    last[entry.rank] = entry.contact
        for rank, contact in last.items():
            if contact and rank in ranks:
                found.setdefault(rank, []).append(contact)
    return found


def _is_private(status: os.stat_result) -> bool:
    return status.st_uid == os.geteuid() and not stat.S_IMODE(status.st_mode) & (stat.S_IRWXG | stat.S_IRWXO)
