"""Before round 0, neighbours in an MPI job tell each other what they need to meet again over TCP."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec
from mpi4py import MPI

from dmtl.runtime.links.contacts import AddressBook, Contact, new_key
from dmtl.runtime.mpi.shutdown import collective_setup

__all__ = ["exchange_contacts"]

_RECORD = 2048
"""bytes of a key and a contact"""
_TAG = 7001


def exchange_contacts(comm: MPI.Intracomm, own: Contact, neighbours: Sequence[int]) -> AddressBook:
    """Return the address book of this rank; all ranks call it. The lower rank of each edge chooses its key."""
    book = AddressBook(comm.rank, own, {neighbour: new_key() for neighbour in neighbours})
    sent = {rank: msgspec.json.encode((key, own)).ljust(_RECORD) for rank, key in book.keys.items()}
    received = {neighbour: bytearray(_RECORD) for neighbour in neighbours}
    with collective_setup(comm):
        requests = [comm.Irecv(record, rank, _TAG) for rank, record in received.items()]
        requests += [comm.Isend(record, rank, _TAG) for rank, record in sent.items()]
        for request in requests:
            request.Wait()
    for neighbour, record in received.items():
        with suppress(msgspec.DecodeError):  # That edge then cannot be made again.
            key, contact = msgspec.json.decode(record, type=tuple[bytes, Contact])
            book.contacts[neighbour] = [contact]
            if neighbour < comm.rank:
                book.keys[neighbour] = key
    return book
