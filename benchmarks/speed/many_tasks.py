"""Time, memory and bytes of one rank of the three recommended methods, with up to 3,000 tasks.

    python benchmarks/speed/many_tasks.py [--ranks 8] [--replayed 100 3000] [--problems numbers] [--methods auto]

It needs Linux and Open MPI. Jobs of --ranks are real. For the others, one rank runs on recorded messages; see
many_tasks_replay.py. benchmarks/speed.md explains the table.
"""

from __future__ import annotations

import json
import math
import pickle
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from itertools import product
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from typing import Any

import networkx as nx
import numpy as np
from scipy.sparse.csgraph import shortest_path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table
from benchmarks.speed import many_tasks_data, many_tasks_replay
from benchmarks.speed.scaling_jobs import Run, measure_command
from dmtl.algorithms._relay.seal import Author
from dmtl.algorithms.auto.mixed_model.flooding import ProcessFlooding
from dmtl.algorithms.auto.mixed_model.records import encode_summaries
from dmtl.core._joint import Member
from dmtl.planner.plan import Plan, plan_for_runner

PROBLEMS = {"numbers": "rows=60,features=20", "classes": "rows=200,features=40,classes=5"}
METHODS = {
    "auto": {"algorithm": "auto"},
    "empirical-bayes": {"algorithm": "empirical-bayes"},
    "gossip": {"algorithm": "laplacian:strength=auto", "screen": "median"},
}
DEGREE = 6
HEAD = ("problem", "method", "tasks", "ranks are", "processor seconds", "peak memory, MB", "sent, MB")


def make_settings(problem: str, method: str) -> dict[str, str]:
    data = f"{many_tasks_data.__file__}:Scattered:{PROBLEMS[problem]}"
    return {"data": data, "topology": f"random-regular:d={DEGREE}", **METHODS[method]}


@cache
def record_gossip(problem: str, method: str) -> list[Any]:
    """Return the messages that rank 0 receives in each round of the smallest network with its number of neighbours."""
    plan = dmtl.plan(dmtl.load(make_settings(problem, method)), DEGREE + 1)
    messages = []
    nodes = plan.nodes(range(DEGREE + 1))
    mailboxes = [node.mailbox() for node in nodes]
    states = [node.start() for node in nodes]
    # The inbox of a state has the decoded messages, so this loop takes them from the buffers of the transport.
    while len(messages) < plan.config.rounds and not nodes[0].algorithm.done(states[0].model):
        links = {}
        for rank, (node, mailbox) in enumerate(zip(nodes, mailboxes, strict=True)):
            outbox, states[rank] = node.send(states[rank])
            has_edges = mailbox.post(outbox)
            for index, target in enumerate(node.view.targets):
                links[rank, target] = (mailbox.edges[index] if has_edges else mailbox.sent).copy()
        for rank, (node, mailbox) in enumerate(zip(nodes, mailboxes, strict=True)):
            mailbox.received[:] = [links[source, rank] for source in node.view.sources]
            states[rank] = node.step(node.meanwhile(states[rank]), mailbox.open())
        messages.append(np.array([links[source, 0] for source in nodes[0].view.sources]))
    return messages


@cache
def summarise_tasks(problem: str, count: int) -> list[bytes]:
    """Return the first summaries of some tasks. They stand for the later ones too, which have the same size."""
    plan = plan_for_runner(dmtl.load(make_settings(problem, "auto")), count)
    session = plan.node(0).algorithm.session
    return [encode_summaries(session.compute_first_summaries(rank)) for rank in range(count)]


def list_served_origins(plan: Plan, neighbour: int) -> set[int]:
    """Return the ranks whose summaries a neighbour fetches from rank 0, among the holders that are one hop nearer."""
    links = plan.topology.mixing.links
    graph = nx.to_scipy_sparse_array(nx.Graph(zip(links.source, links.target, strict=True)), range(links.size))
    sources = np.array(links.sources_of(neighbour))
    distances = shortest_path(graph, unweighted=True, indices=[neighbour, *sources])
    holders = [sources[column[1:] < column[0]] for column in distances.T]
    return {
        origin for origin, ranks in enumerate(holders) if len(ranks) and not ranks[(neighbour + origin) % len(ranks)]
    }


def record_relay(plan: Plan, payloads: Sequence[bytes]) -> list[Any]:
    """Return the seals, and then the messages that rank 0 receives from the real relays of its neighbours.

    Each neighbour begins with the summaries that would reach it on other links.
    """
    node = plan.node(0)
    session = node.algorithm.session
    seals = session.codec.seals
    authors = {
        rank: (Author(rank, payload, b""), payload)
        for rank, payload in zip(sorted(session.selection.senders), payloads, strict=False)
    }
    signs = session.schedule.passes > 1
    announcements = [
        seals.announce(*authors[rank], signs=signs) if rank in authors else b"" for rank in range(plan.topology.size)
    ]
    session.accept_announcements(announcements)
    records = [
        session.codec.write(seals.issue(*author, number))
        for author in authors.values()
        for number in range(session.schedule.passes)
    ]
    queues = {link: SimpleQueue() for rank in node.view.sources for link in ((0, rank), (rank, 0))}

    def relay(rank: int) -> list[list[bytes]]:
        view = plan.topology.view(rank, plan.config.seed, False, ())
        received = []

        def swap(messages: Sequence[bytes]) -> list[bytes]:
            for target, message in zip(view.targets, messages, strict=True):
                if (rank, target) in queues:
                    queues[rank, target].put(message)
            received.append(
                [queues[source, rank].get(timeout=60) if (source, rank) in queues else b"" for source in view.sources]
            )
            return received[-1]

        origins = authors.keys() - list_served_origins(plan, rank) if rank else {0}
        flooding = ProcessFlooding([Member(node.algorithm, node.task, view)], plan.process)
        for number in range(session.schedule.passes):
            flooding._relay.spread_records([record for record in records if record.origin in origins], number + 1, swap)
        return received

    with ThreadPoolExecutor(DEGREE + 1) as pool:
        return [announcements, *next(pool.map(relay, (0, *node.view.sources)))]


def measure_method(folder: Path, problem: str, method: str, real: list[int], replayed: list[int]) -> Iterator[Run]:
    """Yield the costs of the ``real`` jobs, and then those of the ``replayed`` ranks."""
    settings = make_settings(problem, method)
    for ranks in real:
        out = folder / f"run-{ranks}"
        options = [f"--{key}={value}" for key, value in settings.items()]
        yield measure_command("real", ["run", *options, "--quiet", "--out", str(out)], ranks, out, math.inf)
    plans = {ranks: many_tasks_replay.plan_first_rank(settings, ranks) for ranks in replayed}
    for ranks, plan in plans.items():
        if method == "auto":
            count = plans[max(plans)].algorithm.session.selection.count
            messages = record_relay(plan, summarise_tasks(problem, count))
        else:
            messages = record_gossip(problem, method)
        file = folder / "messages"
        file.write_bytes(b"".join(map(pickle.dumps, messages)))
        arguments = [many_tasks_replay.__file__, json.dumps(settings), str(ranks), str(file)]
        run = measure_command("replayed", arguments, 1, file, math.inf)
        yield run._replace(processes=ranks, sent_bytes=int(Path(f"{file}.sent").read_text("ascii")))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--ranks", type=int, nargs="*", default=[])
    flags.add_argument("--replayed", type=int, nargs="*", default=[100, 3000], help="each above 32")
    flags.add_argument("--problems", nargs="+", choices=PROBLEMS, default=list(PROBLEMS))
    flags.add_argument("--methods", nargs="+", choices=METHODS, default=list(METHODS))
    given = flags.parse_args()
    rows = []
    for problem, method in product(given.problems, given.methods):
        with TemporaryDirectory() as folder:
            for run in measure_method(Path(folder), problem, method, given.ranks, given.replayed):
                costs = [f"{run.work_seconds:.1f}", f"{run.memory_bytes / 1e6:.0f}", f"{run.sent_bytes / 1e6:.2f}"]
                rows.append([problem, method, str(run.processes), run.job, *costs])
                say(", ".join(rows[-1]))
    print(table(HEAD, rows))


if __name__ == "__main__":
    main()
