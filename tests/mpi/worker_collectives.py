"""Four ranks call what the runtime does outside the loop, and check what each of them learns.

Started by test_collectives.py with the path of a file; rank 0 writes to it when all is well.
"""

from __future__ import annotations

import os
import sys
from contextlib import redirect_stderr
from io import StringIO
from itertools import count
from pathlib import Path
from time import monotonic, sleep
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from mpi4py import MPI

from dmtl.core.errors import ConfigError, DivergedError, DmtlError, TransportError
from dmtl.core.mailbox import Mailbox
from dmtl.mpi import collective, requests
from dmtl.mpi.handshake import compare_ranks, gather_rounds
from dmtl.mpi.notices import Notice, Notices, Status
from dmtl.mpi.requests import LONG_MESSAGE_BYTES, Connections, Discard, make_bounded_receive
from dmtl.mpi.shutdown import agree_on_stop_round, find_majority_signal, wait_for_finish
from dmtl.mpi.world import start_mpi

unfinished: list[Any] = []
"""what MPI may still read from or write to"""


def compare_what_ranks_run(comm) -> None:
    rank, same = comm.rank, "a" * 64
    assert compare_ranks(comm, same, None, (1, 5)) == (0, "", "")
    code, message, _ = compare_ranks(comm, "b" * 64 if rank > 1 else same, None, (1, 5))
    assert code == 2
    assert ("ranks 2, 3 are about to run something else than rank 0" in message) == (rank == 0)
    code, message, _ = compare_ranks(comm, str(rank) * 64, None, (1 + rank // 3, 5))
    assert code == 2
    assert ("rank 3 would send messages of 2 x 5 numbers and rank 0 of 1 x 5" in message) == (rank == 0)
    assert bool(message) == (rank == 0)


def report_each_error_once(comm) -> None:
    errors = [None, ConfigError("wrong input"), DivergedError("ä" * 1000), ConfigError("wrong input")]
    code, message, _ = compare_ranks(comm, "", errors[comm.rank])
    assert code == ConfigError.exit_code
    assert message[:18] == ["", "error: wrong input", "error: rank 2: äää", ""][comm.rank]


def refuse_a_large_exchange_with_its_size(comm) -> None:
    limit, collective.MAX_TOTAL_BYTES = collective.MAX_TOTAL_BYTES, 2**21
    processes = collective.MpiCollective(comm)
    assert [len(fact) for fact in processes.exchange("scales", bytes(2**19))] == [2**19] * 4
    try:
        processes.exchange("scales, 0.3", bytes(2**20))
    except ConfigError as error:
        text = str(error)
    collective.MAX_TOTAL_BYTES = limit
    assert "exchange 4 MiB before round 0, for 'scales', and the limit is 2 MiB. Lower the number of features" in text


def gather_saved_rounds(comm) -> None:
    assert gather_rounds(comm, range(300, 300 - 100 * comm.rank, -1)) == [
        [*range(300, 300 - min(100 * rank, 256), -1)] for rank in range(4)
    ]
    assert gather_rounds(comm, [[], [0], [-1, 4], [2**62]][comm.rank]) == [[], [0], [4], [2**62]]


class Boasting(MPI.Intracomm):
    """A communicator on which ranks 2 and 3 replace one number of their records."""

    def Allgather(self, record, table) -> None:
        if self.rank > 1:
            record[self.index] = self.claim
        super().Allgather(record, table)


def refuse_claimed_lengths_before_allocating(comm) -> None:
    """Two claims of 2**62 would have a negative sum in 64 bits."""
    comm = Boasting(comm)
    for comm.claim in (2**40, 2**62, 2**63 - 1):
        comm.index = 1
        with pytest.raises(ConfigError, match="the limit is 256 MiB"):
            collective.MpiCollective(comm).exchange("scales", b"short")
    for length, complaint in ((-1, "another rank has failed"), (2**62, "different things")):
        processes = collective.MpiCollective(MPI.Intracomm(comm))
        assert processes.exchange("first", bytes(comm.rank)) == [bytes(rank) for rank in range(4)]
        if comm.rank == 2:
            assert processes._swap_records(0, length)[1] == [5, 5, length, 5]
        else:
            with pytest.raises(DmtlError, match=complaint):
                processes.exchange("second", b"short")
    for comm.claim in (257, 2**62, -1, -(2**63)):
        comm.index = 0
        with pytest.raises(TransportError, match=f"rank 2 announces {comm.claim} numbers, and 0 to 256"):
            gather_rounds(comm, [1, 2])


def agree_on_a_stop_round(comm) -> None:
    """Rank 1 gets no signal and joins; nobody believes rank 3 that it is a million rounds ahead."""
    notices = Notices(comm)
    assert find_majority_signal(notices) == 0
    if comm.rank == 1:
        while not (number := find_majority_signal(notices)):
            notices.read()
        assert number == 15
    notices.publish_notice(Notice(Status.STOPS, 10 + comm.rank if comm.rank < 3 else 10**6, 15), notices.other_ranks)
    assert agree_on_stop_round(notices, 8, 60) == (12 if comm.rank < 3 else 10**6, True)


def leave_where_only_a_few_stop(comm) -> None:
    notices = Notices(comm)
    if comm.rank == 2:
        notices.publish_notice(Notice(Status.STOPS, 7, 10), notices.other_ranks)
        assert agree_on_stop_round(notices, 8, 60) == (7, False)
        over = comm.Ibarrier()
    else:
        over = comm.Ibarrier()
        while not over.Test():
            notices.read()
            assert find_majority_signal(notices) == 0
    over.Wait()


def wait_for_ranks_that_finish(comm) -> None:
    """Rank 0 says nothing, rank 3 answers for ever that it runs; the others wait no longer than allowed."""
    notices, edges = Notices(comm), SimpleNamespace(lost={}, drain=None)
    if comm.rank in (1, 2):
        notices.publish_notice(Notice(Status.FINISHED), notices.other_ranks)
        assert wait_for_finish(notices, {3 - comm.rank}, 0, edges)
        assert not wait_for_finish(notices, {0}, 0.05, edges)
        while 3 not in notices.peer_notices:
            notices.read()
        assert not wait_for_finish(notices, {3}, 0.5, edges)
        assert notices.peer_notices[3].status == Status.RUNS
    over = comm.Ibarrier()
    while not over.Test():
        if comm.rank:
            notices.read()


def take_no_garbage_for_a_notice(comm) -> None:
    """Messages of any length, number and tag on both communicators that ranks listen to."""
    notices = Notices(comm)
    if comm.rank == 1:
        for side in (comm, notices._comm):
            sizes = (0, 1, 7, 9, 100_000, *[8] * 1000)
            unfinished.append([side.Isend(np.full(size, 255, np.uint8), 0, size % 3) for size in sizes])
    comm.Barrier()
    if comm.rank == 0:
        notices.read()
        assert notices.peer_notices == {}
        assert not comm.Iprobe()
    unfinished.append(notices)


def discard_unexpected_messages(comm) -> None:
    if comm.rank == 1:
        sends = [comm.Isend(np.full(size, 3, np.uint8), 0, size % 2) for size in (9, 8, 100_000, 3_000_000)]
        comm.Barrier()
        MPI.Request.Testall(sends)
        unfinished.append(sends)
    else:
        comm.Barrier()
    if comm.rank == 0:
        discard = Discard(comm)
        unfinished.append(discard)
        assert discard(1, 1) == (1, b"\3" * 8)
        assert discard(1)[0] == 3
        assert discard(1) == (0, b"")
        assert discard(2) == (0, b"")


def give_up_a_neighbour_that_does_not_answer(comm) -> None:
    """A rank that waits for itself, on a clock that advances whenever it is read, so that no other process matters."""
    clock = count(0, 0.0625)
    requests.read_waiting_clock = lambda: next(clock)
    view = SimpleNamespace(rank=0, sources=(0,), targets=())
    # The third neighbour claims a chain of five waiting ranks, which counts as one: there are no more ranks.
    for heartbeat, seconds in ((b"", 4), (b"\0\0", 32), (b"\5\0", 36)):
        private, polls, lost = MPI.COMM_SELF.Dup(), [], []

        def poll(private=private, polls=polls, heartbeat=heartbeat) -> None:
            polls.append(private.Isend(heartbeat, 0, 2) if heartbeat else None)

        connections = Connections(
            private,
            view,
            Mailbox(view, (1, 3)),
            round=5,
            patience=4.0,
            stall_warning=10.0,
            on_loss=lambda *loss, lost=lost: lost.append(loss),
            poll=poll,
        )
        unfinished.append(connections)
        with redirect_stderr(StringIO()) as printed:
            connections.wait(connections.start([0], (), False))
        assert lost == [(0, (5, f"did not answer for {seconds} s"))]
        assert len(polls) > 10 * seconds
        after = [10, 20] if heartbeat else []
        assert printed.getvalue().splitlines() == [
            f"dmtl: rank 0 has waited {s} s for rank 0 in round 5." for s in after
        ]
    requests.read_waiting_clock = monotonic


def receive_within_bounds(comm) -> None:
    """Rank 1 sends messages of all lengths, rank 0 receives them in the midst of memory that it watches."""
    around, before, content = 2_000_000, 7, 3
    for expected in (8, 4000, LONG_MESSAGE_BYTES):
        for sent in (0, expected - 1, expected, expected + 1, expected + 2, 70_000, 1_000_000):
            comm.Barrier()
            if comm.rank == 1:
                request = comm.Isend(np.full(sent, content, np.uint8), 0)
                comm.Barrier()
                MPI.Request.Testall([request])
                unfinished.append(request)
                continue
            if comm.rank:
                comm.Barrier()
                continue
            memory = np.full(around + expected, before, np.uint8)
            row = memory[1000 : 1000 + expected]
            request = make_bounded_receive(comm, row, 1, 0)
            request.Start()
            try:
                request.Wait()
                code = MPI.SUCCESS
            except MPI.Exception as error:
                code = error.Get_error_class()
            comm.Barrier()
            assert code == (MPI.ERR_TRUNCATE if sent > expected + 1 else MPI.SUCCESS), (expected, sent, code)
            received = min(expected, sent)
            assert (row[:received] == content).all()
            row[:received] = before
            assert (memory == before).all(), (expected, sent)
            request.Free()


def main() -> None:
    comm = start_mpi()
    for check in (
        compare_what_ranks_run,
        report_each_error_once,
        refuse_a_large_exchange_with_its_size,
        gather_saved_rounds,
        refuse_claimed_lengths_before_allocating,
        agree_on_a_stop_round,
        leave_where_only_a_few_stop,
        wait_for_ranks_that_finish,
        take_no_garbage_for_a_notice,
        discard_unexpected_messages,
        give_up_a_neighbour_that_does_not_answer,
        receive_within_bounds,
    ):
        check(comm.Dup())
        comm.Barrier()
    if comm.rank == 0:
        Path(sys.argv[1]).write_text("all is well")
    comm.Barrier()
    if comm.rank == 0:
        comm.Abort(0)  # sends of messages that were cut short may never complete
    sleep(60)
    os._exit(1)


if __name__ == "__main__":
    main()
