"""Traffic, memory and start-up of each rank, measured on its node before the run."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields
from typing import NamedTuple

import numpy as np

from dmtl.cli._console import Line, format_bytes, format_range, plural
from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset, Pool
from dmtl.data.sparse import arrays
from dmtl.experiment.placement import divided
from dmtl.experiment.plan import Plan
from dmtl.results.checkpoints import checkpoint, flatten

__all__ = ["Share", "host_lines", "measure", "memory_lines", "share_lines", "start_lines", "traffic_lines"]

WITH_MPI = 1.3
"""processor time of a rank's start with MPI over that without: ``benchmarks/speed/scaling.py --start`` compares both"""


class Share(NamedTuple):
    """Data, messages and memory of one rank; sizes in bytes."""

    rows: int
    training: int
    parameters: int
    message: tuple[int, int]
    """(f, d)"""
    message_bytes: int
    """of one message"""
    sent: int
    """to all neighbours in one round; on a time-varying graph the mean of the first 200"""
    mailbox: int
    state: int
    data: int
    """the local rows, without the data set that they come from"""


def measure(job: Plan, rank: int) -> Share:
    """Make the node of a rank and return its costs."""
    node, data = job.node(rank), job.dataset(rank)
    k_in, k_out = len(node.view.sources), len(node.view.targets)
    kept = checkpoint(node.start())._replace(received=())  # received messages count with the mailbox
    rounds = max(1, min(job.config.rounds, 200))
    return Share(
        rows=len(job.rows[rank]),
        training=len(data.y),
        parameters=node.task.dim,
        message=node.message_shape,
        message_bytes=node.message_bytes,
        sent=node.bytes_sent(rounds) // rounds,
        mailbox=(1 + k_in + k_out) * node.message_bytes,
        state=sum(array.nbytes for array in flatten(kept).values()),
        data=_bytes(data),
    )


def share_lines(shares: Sequence[Share]) -> list[Line]:
    """Return the fewest and most rows and parameters of a rank."""
    counts = {
        "data_rows_per_rank": [share.rows for share in shares],
        "training_rows_per_rank": [share.training for share in shares],
        "parameters": [share.parameters for share in shares],
    }
    return [
        Line(key, [min(values), max(values)], format_range(str(min(values)), str(max(values))))
        for key, values in counts.items()
    ]


def traffic_lines(job: Plan, shares: Sequence[Share]) -> list[Line]:
    """Return the section of ``dmtl check`` about messages."""
    f, d = shares[0].message
    one = shares[0].message_bytes
    total = sum(share.sent for share in shares) * job.config.rounds
    shape = f"{f} x {d} of {job.config.dtype}" if f else "none: the method sends no messages"
    if f and job.config.compressor:
        shape += f", compressed by {job.config.compressor['name']}"
    return [
        Line("message", {"f": f, "d": d, "dtype": job.config.dtype}, shape),
        Line("per_link_and_round", one, f"{format_bytes(one)} in each direction"),
        _sizes("sent_per_rank_and_round", [share.sent for share in shares]),
        Line("whole_run", total, f"{'at most ' * bool(job.config.stop)}{format_bytes(total)}"),
    ]


def host_lines(job: Plan, shares: Sequence[Share], hosts: int) -> list[Line]:
    """Return what travels between machines that have equally many ranks, in their order or with ``--place``."""
    links, costs = job.topology.mixing.links, [1.0] * job.topology.size
    if hosts > links.size:
        raise ConfigError(f"--hosts is {hosts}, and there are {links.size} ranks. Each host has at least one.")
    found = []
    for key, near in (("between_hosts_and_round", False), ("the_same_with_--place", True)):
        host = divided(costs, links, hosts, near)
        crossing = int((host[links.source] != host[links.target]).sum()) * shares[0].message_bytes
        found.append(Line(key, crossing, f"{'at most ' * bool(job.changing)}{format_bytes(crossing)}"))
    return found


def memory_lines(pool: Pool, shares: Sequence[Share]) -> list[Line]:
    """Return the section of ``dmtl check`` about memory; every rank reads the whole data set and takes its rows."""
    pool_bytes = _bytes(pool)
    return [
        _sizes("mailbox", [share.mailbox for share in shares]),
        _sizes("state", [share.state for share in shares]),
        _sizes("local_data", [share.data for share in shares]),
        Line("whole_data_set", pool_bytes, format_bytes(pool_bytes)),
        _sizes("total", [share.mailbox + share.state + share.data + pool_bytes for share in shares]),
    ]


def start_lines(loading: float, planning: float, ranks: int, cores: int) -> list[Line]:
    """Return the section of ``dmtl check`` about the time until round 0, from processor seconds of this process.

    ``ranks`` and ``cores`` are those of a host.
    """
    one = WITH_MPI * loading + planning
    host = one * max(1.0, ranks / cores)
    fewer = "; with fewer processes each has several tasks, and they start sooner" * (ranks > cores)
    return [
        Line("of_a_rank", one, f"{one:.2f} s of processor time, {planning:.2f} s of them for data and graph"),
        Line("until_round_0", host, f"{host:.1f} s with {plural(ranks, 'rank')} on {plural(cores, 'core')}{fewer}"),
    ]


def _sizes(key: str, values: Sequence[int]) -> Line:
    return Line(key, [min(values), max(values)], format_range(format_bytes(min(values)), format_bytes(max(values))))


def _bytes(data: Dataset | Pool) -> int:
    """Return the bytes of all arrays of a data set."""
    values = (getattr(data, field.name) for field in fields(data))
    return sum(
        part.nbytes for one in values if isinstance(one, np.ndarray) or hasattr(one, "tocsr") for part in arrays(one)
    )
