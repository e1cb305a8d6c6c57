"""Before round 0, neighbours in an MPI job exchange the contacts and keys that they need to reconnect over TCP.

A contact holds the addresses and the port on which a rank listens. A key is a secret that the two ends of an edge
share.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec
from mpi4py import MPI

from dmtl.mpi.shutdown import guard_collective_calls
from dmtl.runtime.links.contacts import AddressBook, Contact, generate_edge_key

_RECORD_BYTES = 2048
"""The fixed size in bytes of a message that holds a key and a contact."""
_TAG = 7001


def exchange_contacts(comm: MPI.Intracomm, local_contact: Contact, neighbours: Sequence[int]) -> AddressBook:
    """Swap contacts and keys with the neighbours, and return this rank's address book. The call is collective.

    The lower rank of each edge chooses the key of that edge.
    """
    book = AddressBook(comm.rank, local_contact, {neighbour: generate_edge_key() for neighbour in neighbours})
    outgoing_records = {
        rank: msgspec.json.encode((key, local_contact)).ljust(_RECORD_BYTES) for rank, key in book.keys.items()
    }
    incoming_records = {neighbour: bytearray(_RECORD_BYTES) for neighbour in neighbours}
    with guard_collective_calls(comm):
        requests = [comm.Irecv(record, rank, _TAG) for rank, record in incoming_records.items()]
        requests += [comm.Isend(record, rank, _TAG) for rank, record in outgoing_records.items()]
        for request in requests:
            request.Wait()
    for neighbour, record in incoming_records.items():
        with suppress(msgspec.DecodeError):  # That edge then cannot be reconnected.
            key, contact = msgspec.json.decode(record, type=tuple[bytes, Contact])
            book.contacts[neighbour] = [contact]
            if neighbour < comm.rank:
                book.keys[neighbour] = key
    return book
