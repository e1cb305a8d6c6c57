"""How a rank reaches its neighbours: their addresses and ports, and the keys of its own edges.

Each edge has one secret key, which only its two ends know. A rank keeps its ``AddressBook`` in a private file of its
own run folder, so that it can return without any file of another host. Where hosts do share the folder, it also reads
what its neighbours have written there: that is how a new rank gets its keys.
"""

from __future__ import annotations

import os
import secrets
import socket
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated

import msgspec

from dmtl._inputs.files import read_regular
from dmtl.formats.host_files import host
from dmtl.results.folder import CONTACTS, PRIVATE, writing
from dmtl.runtime.links.addresses import interfaces, is_loopback, machine, open_port

__all__ = ["KEY_BYTES", "AddressBook", "Contact", "listen", "new_key"]

KEY_BYTES = 32
MOST_ADDRESSES = 32
"""Addresses of one host that its neighbours are told."""


class Contact(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where a rank listens."""

    hosts: Annotated[tuple[str, ...], msgspec.Meta(max_length=MOST_ADDRESSES)]
    """its addresses; some may lead nowhere from here"""
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    machine: str = ""
    """see ``addresses.machine``"""
    in_mpi_job: bool = False
    """whether it is a rank of an MPI job, which takes in returning ranks and no running ones"""

    def __post_init__(self) -> None:
        """Raise ValueError for a name in place of an address."""
        for address in self.hosts:
            ip_address(address)

    def routes(self) -> list[str]:
        """Return the addresses that may lead to the rank from here.

        Two hosts have some addresses in common, those of loopback and of bridges for containers.
        """
        if self.machine == machine():
            return list(self.hosts)
        return [address for address in self.hosts if not _is_own(address)]


class _Entry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A line in the file of contacts."""

    rank: int
    contact: Contact | None
    """None: the rank has left"""
    keys: dict[int, bytes] = {}
    neighbours: dict[int, list[Contact]] = {}


@dataclass
class AddressBook:
    """What one rank needs to connect to its neighbours."""

    rank: int
    own: Contact | None = None
    keys: dict[int, bytes] = field(default_factory=dict)
    """neighbour -> the key of their edge"""
    contacts: dict[int, list[Contact]] = field(default_factory=dict)
    """neighbour -> where it may listen, the likeliest first"""
    folder: Path | None = None
    """where the book is kept up to date; None: nowhere"""

    @classmethod
    def read(cls, folder: Path, rank: int, neighbours: Collection[int]) -> AddressBook:
        """Return what a run folder knows of a rank's edges; neighbours that are known to have left have no contact."""
        book = cls(rank)
        published = dict[int, list[Contact]]()
        for entry, has_left in _last_entries(folder):
            if entry.rank == rank:
                book.own = entry.contact
                book.keys = entry.keys | book.keys
                for neighbour, contacts in entry.neighbours.items():
                    book.contacts.setdefault(neighbour, []).extend(contacts)
            elif rank in entry.keys:
                book.keys[entry.rank] = entry.keys[rank]
                contacts = published.setdefault(entry.rank, [])
                if entry.contact and not has_left:
                    contacts.append(entry.contact)
        book.contacts = {
            neighbour: contacts
            for neighbour, contacts in (book.contacts | published).items()
            if contacts and neighbour in neighbours and neighbour in book.keys
        }
        return book

    def keep_in(self, folder: Path, neighbours: Collection[int]) -> None:
        """Write the book into a run folder, with a new key for each of the ``neighbours`` that has not joined yet."""
        for neighbour in neighbours:
            self.keys.setdefault(neighbour, new_key())
        self.folder = folder
        with writing(folder):
            self._append(_Entry(self.rank, self.own, self.keys, self.contacts))

    def note_move(self, neighbour: int, address: str, port: int) -> None:
        """Take note that a neighbour has returned from that ``address``, and listens on that ``port``."""
        contact = Contact((address,), port, machine() if _is_own(address) else "")
        earlier = [known for known in self.contacts.get(neighbour, [])[:1] if not known.in_mpi_job]
        if earlier and earlier[0].port == port and address in earlier[0].routes():
            return
        self.contacts[neighbour] = [contact, *earlier]
        with suppress(OSError):  # The next evaluation reports a full disk.
            self._append(_Entry(self.rank, self.own, self.keys, self.contacts))

    def note_leave(self) -> None:
        """Write that this rank listens no longer."""
        with suppress(OSError):  # Its closed port says the same.
            self._append(_Entry(self.rank, None))

    def _append(self, entry: _Entry) -> None:
        if self.folder is None:
            return
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        file = os.open(self.folder / f".{host()}{CONTACTS}", flags, PRIVATE)
        try:
            if not _is_private(os.fstat(file)):
                raise OSError("others can read the contacts")
            os.write(file, b"\n" + msgspec.json.encode(entry) + b"\n")
        finally:
            os.close(file)


def new_key() -> bytes:
    """Return a secret key for an edge."""
    return secrets.token_bytes(KEY_BYTES)


def listen(address: str, port: int = 0) -> tuple[socket.socket, Contact]:
    """Open a port, 0 for any, on an address of this host, empty for all; return it and how to reach it."""
    listener, hosts = open_port(address, port)
    return listener, Contact(hosts[:MOST_ADDRESSES], listener.getsockname()[1], machine())


def _last_entries(folder: Path) -> Iterator[tuple[_Entry, bool]]:
    """Yield the last entry of each rank on each host, and whether the rank has left since.

    Files that another user could have written are not read.
    """
    for path in sorted(folder.glob(f".*{CONTACTS}")):
        entries = dict[int, _Entry]()
        has_left = dict[int, bool]()
        with suppress(OSError):
            for line in read_regular(path).splitlines() if _is_private(path.lstat()) else ():
                with suppress(msgspec.DecodeError):
                    entry = msgspec.json.decode(line, type=_Entry)
                    has_left[entry.rank] = entry.contact is None
                    if entry.contact:
                        entries[entry.rank] = entry
        for rank, entry in entries.items():
            yield entry, has_left[rank]


def _is_own(address: str) -> bool:
    return is_loopback(address) or any(address == own for _, own in interfaces())


def _is_private(status: os.stat_result) -> bool:
    return status.st_uid == os.geteuid() and not stat.S_IMODE(status.st_mode) & (stat.S_IRWXG | stat.S_IRWXO)
