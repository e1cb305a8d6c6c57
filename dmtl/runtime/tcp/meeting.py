"""How a rank outside of any MPI job finds its neighbours: all at the start of a network, or those that run already."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from dmtl.core.errors import TransportError
from dmtl.core.node import Node
from dmtl.legacy import former_names
from dmtl.runtime.links.addresses import is_loopback
from dmtl.runtime.links.arrivals import Arrivals, Reached, ask, edge_key, reach
from dmtl.runtime.links.contacts import Contact, read_contacts
from dmtl.runtime.links.failures import listed
from dmtl.runtime.links.link import Link

__all__ = ["Edge", "RankAssignment", "find_running", "meet"]

START = 120.0
"""Seconds in which all ranks of a network must start."""
PAUSE = 1e-3
"""Seconds between two looks for arrivals."""
CALLS = 64
"""Neighbours that a rank connects to at a time, at the start."""


class Edge(NamedTuple):
    """A connection to a neighbour."""

    link: Link
    first: int
    """the round from which on it is used"""


class RankAssignment(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What the launcher tells one rank of a network without MPI."""

    rank: int
    size: int
    place: int
    """its number among the ranks of its host"""
    relay: int
    """descriptor of its socket to the launcher"""


def meet(node: Node, contacts: Mapping[int, Contact], arrivals: Arrivals, identity: str, first: int) -> dict[int, Edge]:
    """Return the edge to each of the ``contacts``, from round ``first`` on; raise TransportError if one is missing.

    The contacts have the keys of the edges. Of two neighbours the one with the higher rank connects.
    """
    size, rank = node.message_bytes, node.view.rank
    edges: dict[int, Edge] = {}
    failed: list[int] = []
    end = monotonic() + START

    def call(neighbour: int) -> None:
        contact = contacts[neighbour]
        reached = None if failed else reach(contact, bytes.fromhex(contact.key), rank, neighbour, identity, START)
        if reached and ask(reached) is not None:
            edges[neighbour] = Edge(Link(reached.connection, size), first)
        else:
            failed.append(neighbour)

    pool = ThreadPoolExecutor(CALLS)
    pool.map(call, [neighbour for neighbour in contacts if neighbour < rank])
    while (missing := {other for other in contacts if other not in edges}) and not failed and monotonic() < end:
        for neighbour, connection, secret in arrivals.proven(missing):
            with suppress(OSError):  # it has gone again, which its link will show
                connection.sendall(arrivals.welcome(secret, neighbour, first))
            edges[neighbour] = Edge(Link(connection, size), first)
        sleep(PAUSE)
    pool.shutdown(wait=False, cancel_futures=True)
    if missing:
        other = failed[0] if failed else min(missing)
        raise TransportError(
            f"rank {rank} has no connection to rank {other}, which listens on {', '.join(contacts[other].hosts)}, "
            f"port {contacts[other].port}. Give the --interface of a network on which hosts reach each other's ports."
        )
    return edges


def find_running(folder: Path, node: Node, identity: str, patience: float) -> tuple[Mapping[int, Edge], str]:
    """Return the edge to each neighbour that runs and takes this rank in; raise TransportError if there is none.

    ``folder`` has their contacts. A neighbour must answer within ``patience`` seconds, 0: without limit. The second
    result is where this rank is to listen: on all addresses (empty) if they do, else on the one that has reached them.
    """
    rank, neighbours = node.view.rank, sorted({*node.view.sources, *node.view.targets})
    contacts = read_contacts(folder, neighbours)
    if not contacts:
        raise TransportError(
            f"no neighbour of rank {rank} can be reached: none has a contact in {folder}. A rank joins while the "
            f"others run, which 'dmtl launch' or mpirun --with-ft ulfm have started. To go on with a run that has "
            f"ended: dmtl run --resume {folder}"
        )
    known = [contact for found in contacts.values() for contact in found]
    if all(not contact.routes() and all(map(is_loopback, contact.hosts)) for contact in known):
        raise TransportError(
            f"rank {rank} cannot reach {listed(sorted(contacts))}: the job in {folder} is on another machine, and "
            f"listens on its loopback only. Start the rank there, or start or resume the job with --interface all."
        )

    def call(to: int) -> Reached | None:
        tries = (reach(contact, edge_key(contact.key, rank), rank, to, identity, patience) for contact in contacts[to])
        return next(filter(None, tries), None)

    with ThreadPoolExecutor(len(contacts)) as pool:
        reached = {to: found for to, found in zip(contacts, pool.map(call, contacts), strict=True) if found}
        # All at the same time, because from then on each of them waits for this rank.
        rounds = list(pool.map(ask, reached.values()))
    edges = {
        to: Edge(Link(connection, node.message_bytes), first)
        for (to, (connection, _)), first in zip(reached.items(), rounds, strict=True)
        if first is not None
    }
    if not edges:
        raise TransportError(
            f"no neighbour takes rank {rank} in: {len(contacts)} have a contact in {folder}, {len(reached)} answer. "
            f"The run has ended, rank {rank} still runs, or it was started with other data."
        )
    everywhere = all(any(len(contact.hosts) > 1 for contact in contacts[to]) for to in edges)
    return edges, "" if everywhere else reached[min(edges)].connection.getsockname()[0]


if not TYPE_CHECKING:
    __getattr__ = former_names(__name__, Seat="RankAssignment")
