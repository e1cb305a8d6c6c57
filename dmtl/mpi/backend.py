"""The backend of one process in an MPI job: how it connects, stops after a signal, fails and leaves.

A notice is a short message with the status of a rank; see ``notices``. The twin is a copy of an attacked run in
which the attackers are honest.

Theory of operation
-------------------
*Stopping.* A rank that stopped as soon as it gets a signal would leave its neighbours waiting. So the handler lets the
loop run on and votes for the first round before which it can stop: the loop may have begun the round after the one that
it last recorded in ``Stop.state``. All ranks then run to the latest vote and save that round, which makes it a round
from which all can resume. A rank that got no signal joins where most ranks have got one; it learns of that in
``_poll``, which the exchange calls while it waits. Where only a few ranks have got a signal, they leave and the others
go on, unless it is SIGXCPU.

*Time to save.* After SIGTERM or SIGINT mpirun kills its ranks within a quarter of a second. Where the vote takes longer
than ``SAVE_DELAY``, because a rank is slow or dead, each rank therefore saves the state before its present round at
once and goes on waiting for the vote. After other signals there is time, and only the stop round is saved.

*Asynchronous ranks* need no common round: each stops at once and resumes from its own state. They vote all the same,
because the exit code says whether the run has stopped or one rank has left it.

*A failed rank* ends the whole job, or with ``--on-failure continue`` only its own process: it kills itself, because MPI
takes an orderly exit for a failure of the job, and its neighbours then lose it as they lose any dead rank.

*The end.* Ranks finish at different times, and one that left alone would look dead. ``mpi.shutdown`` describes the
waits at the end and their time-outs.
"""

from __future__ import annotations

import logging
import os
import signal
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, TypeVar, cast

from msgspec.structs import replace

from dmtl.core.errors import DmtlError, TransportError
from dmtl.core.node import Node
from dmtl.core.types import Exchange, LostEdge
from dmtl.formats._run_files import choose_files
from dmtl.inputs.kinds import Kind, find_kind, tag_sentence
from dmtl.inputs.text import join_first_items
from dmtl.mpi import departure, stalls, watchdog
from dmtl.mpi.collective import ElsewhereError, MpiCollective
from dmtl.mpi.guest import get_private_comm
from dmtl.mpi.handshake import compare_ranks, gather_rounds
from dmtl.mpi.launchers import get_local_rank
from dmtl.mpi.world import start_mpi
from dmtl.planner.plan import Plan
from dmtl.results.storage.folder import is_first_to_claim
from dmtl.results.storage.sites import describe_deaths, name_sites
from dmtl.runtime.abilities import MPI, SEVERAL_TASKS, WITHOUT_ULFM, UnsupportedFeatures
from dmtl.runtime.backend import AgreedError, Run, States
from dmtl.runtime.connected import Connected
from dmtl.runtime.groups import Group
from dmtl.runtime.links.failures import DIED, FLOODS, advise_on_interfaces, is_fault_tolerant

if TYPE_CHECKING:
    from mpi4py.MPI import Intracomm

    from dmtl.runtime.links.arrivals import Arrivals
    from dmtl.runtime.links.trace import Write

T = TypeVar("T")

SAVE_DELAY = 0.1
"""The seconds from a signal until the state is saved without waiting for the vote."""


class MpiBackend(Connected):
    """The backend of one process in an MPI job.

    Modules that load MPI are imported where they are used, because the module ``mpi.world`` must be the first to load
    it.
    """

    command = "mpirun -n {size} dmtl run"
    collective: MpiCollective
    _may_wait_for_news = True

    def __init__(
        self, owns_job: bool = False, settings: Mapping[str, Any] | None = None, comm: Intracomm | None = None
    ) -> None:
        """Start MPI and join the processes of ``comm``, by default all processes. The call is collective.

        ``owns_job`` is true only for the command line, which ends the job by ``exit``. Any other caller is a program
        that may use MPI itself. The ``settings`` of the run, which need not be checked, bound the waits before round 0.
        """
        departure.send_pending_notices()  # An earlier run may have left a notice pending.
        stalls.set_limits(settings or {})
        stalls.set_roll_call_comm(None)
        if comm is not None:
            watchdog.disarm()  # Processes outside it may end at any time.
        world_comm = start_mpi(owns_job or not is_fault_tolerant(), str((settings or {}).get("interface", "auto")))
        self.comm = world_comm if owns_job else get_private_comm(comm or world_comm)
        stalls.set_roll_call_comm(self.comm)
        super().__init__(MpiCollective(self.comm), get_local_rank())
        self._owns_job = owns_job
        self._has_all_processes = self.comm.size == world_comm.size
        self.launcher = f"mpirun -n {self.comm.size} "
        self.stops_alone = False
        """Whether this rank stops while the others go on."""
        self.allows_threads = stalls.is_thread_safe()
        """Whether threads other than the main one may call the exchange."""
        self._is_awaited = True
        """Whether the other ranks will next wait for this one in ``gather``."""
        self.can_finalise = True
        self._have_all_begun = False
        self._has_left_neighbour = False
        """Whether this process has ended its last wait although a living neighbour had not finished."""
        self._has_frozen_processes = False
        """Whether this process has waited for the end of others in vain, and so ends the job."""
        self._save_time = inf
        """The monotonic time at which the state is saved without waiting for the vote."""

    def list_unsupported_features(self, plan: Plan) -> Sequence[UnsupportedFeatures]:
        """Return the features that this MPI job does not support."""
        restrictions = [MPI, SEVERAL_TASKS] if self.has_groups(plan) else [MPI]
        return restrictions if is_fault_tolerant() else [*restrictions, WITHOUT_ULFM]

    def finish_planning(self, identity: str) -> bool:
        """Make the last collective query of the planning, and return whether all processes have this ``identity``."""
        self._is_awaited = False
        return self.collective.compare_and_close(identity.encode())

    def compare(self, error: DmtlError | None, identity: str = "", shape: tuple[int, int] = (0, 0)) -> None:
        """Raise AgreedError if any process has an ``error``, another ``identity`` or another message ``shape``.

        The call is collective. ``self.collective`` is closed first, so that no process waits for the answers of one
        that has failed.
        """
        self._is_awaited = False
        self.collective.close(failed=True)
        code, text, reason = compare_ranks(
            self.comm, identity, None if isinstance(error, ElsewhereError) else error, shape
        )
        if code:
            raise AgreedError(text.removeprefix("error: "), code, reason) from error

    def together(self, work: Callable[[], T]) -> T:
        """Return the result of ``work`` once it has succeeded in all processes.

        The processes compare their errors only if there are any.
        """
        results = list[T]()

        def store_result() -> int:
            results.append(work())
            return 0

        self.gather_results(store_result)
        return results[0]

    def gather(self, numbers: Sequence[int]) -> list[list[int]]:
        """Return the first 256 ``numbers`` of each process, without negative ones. The call is collective."""
        was_awaited = self._is_awaited
        self._is_awaited = False  # After an error all ranks know of it.
        numbers_by_process = gather_rounds(self.comm, numbers)
        self._is_awaited = was_awaited
        return numbers_by_process

    def open(self, plan: Plan) -> None:
        """Adopt the plan that ``plan_together`` has returned, and decide which optional features the job can use."""
        super().open(plan)
        unit = self.unit
        self.admits = is_fault_tolerant() and isinstance(unit, Node) and not (unit.channel and unit.channel.feedback)
        self.says_stop = False
        self._neighbours = {rank for rank in (*unit.view.sources, *unit.view.targets) if rank < self.comm.size}
        """The neighbours that belong to this MPI job."""
        self.shares_results &= not (self._breaks_edges or plan.config.asynchronous)

    @contextmanager
    def open_collective(self) -> Iterator[MpiCollective]:
        """Yield a new collective, and close it so that no process waits for one that has failed."""
        collective = MpiCollective(self.comm)
        try:
            yield collective
        except Exception:
            collective.close(failed=True)
            raise
        collective.close()

    def connect_twin(self, group: Group) -> None:
        """Open the ``twin_exchange``. The call is collective."""
        from dmtl.mpi.twin_exchange import MpiTwinExchange

        self.twin_exchange = MpiTwinExchange(
            self.comm, group, self.plan.config, self._connections, self._poll, self._list_processes_without_twin_link()
        )
        self._confirm_start()

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Open the exchange. The call is collective."""
        super().connect(run, states, stack)
        self._confirm_start()

    def _confirm_start(self) -> None:
        """With fault tolerance, record whether all ranks have begun, which saves asking them at the end.

        The call is collective.
        """
        from dmtl.mpi.shutdown import confirm_start

        self._have_all_begun = is_fault_tolerant() and confirm_start(self.comm)

    def open_transport(self, states: States, stack: ExitStack, trace: Write | None) -> Exchange:
        """Open the channel for status notices, and return the exchange of this process. The call is collective."""
        from dmtl.mpi.notices import Notices
        from dmtl.mpi.shutdown import guard_collective_calls
        from dmtl.mpi.sync import connect

        with guard_collective_calls(self.comm):
            self.notices = Notices(self.comm)  # This precedes the exchange, which calls ``_poll``.
        comm = self.comm
        if trace:
            from dmtl.runtime.links.trace import TracedComm

            comm = cast("Intracomm", TracedComm(comm, trace))
        config = self.plan.config
        conditions = self.plan.conditions
        node = cast(Node, self.unit)
        if config.asynchronous:
            from dmtl.mpi.asynchronous import Waiting, connect_async
            from dmtl.runtime.links._news import is_relay, needs_news

            has_delays = bool(conditions.link.delay or conditions.link.jitter or conditions.link.drop)
            delay = (lambda source, count: conditions.delay(count, source, self.comm.rank)) if has_delays else None
            waiting = Waiting(
                lambda source, count: conditions.wait(count, source, self.comm.rank),
                lambda: bool(self.signals.number or (self._pacing and monotonic() > self._pacing.deadline)),
                config.seconds or inf,
                is_relay(self.plan.method),
            )
            asynchronous_exchange = connect_async(
                *(comm, node, config.max_age, False, delay, self._on_loss, config.patience, self._poll),
                waiting=waiting if self._may_wait_for_news and needs_news(self.plan.method) else None,
            )
            asynchronous_exchange.stall_warning = config.stall_warn or inf
            return asynchronous_exchange
        exchange = connect(
            *(comm, node, states[0], config.patience, self._on_loss),
            stall_warning=config.stall_warn,
            poll=self._poll,
            arrivals=self._open_port(stack),
            on_return=self.on_return,
            is_framed=isinstance(self.unit, Group) and self.unit.message_bytes > 0,
        )
        self._connections = exchange.connections
        self._connections.first_rank = lambda process: self._get_ranks(process)[0]
        if self.shares_results:
            from dmtl.mpi.results_exchange import ResultsExchange

            self._results = ResultsExchange(self.comm, node.view, config, self._list_lost_processes)
        return exchange

    def share_results(self, content: bytes) -> Mapping[int, bytes]:
        """Send ``content`` to the other processes, and return the content of each one that has finished."""
        return self._results.swap_results(content)

    def _list_lost_processes(self) -> set[int]:
        """Return the processes that have failed or were given up.

        Without fault tolerance, ``leave`` has already received all notices.
        """
        from dmtl.mpi.notices import Status

        if is_fault_tolerant():
            self.notices.read()
        failed_processes = {
            process for process, notice in self.notices.peer_notices.items() if notice.status == Status.FAILED
        }
        losses = self.exchange.lost.items()
        return failed_processes.union(process for process, loss in losses if not self._is_end_of_honest_rank(loss))

    def _open_port(self, stack: ExitStack) -> Arrivals | None:
        """Open a port for neighbours that return or join, or return None if none may. The call is collective.

        ``stack`` closes the port.
        """
        if self.address is None or not (self.admits and self.run.has_folder):
            return None
        from dmtl.mpi.introductions import exchange_contacts
        from dmtl.runtime.links.arrivals import Arrivals
        from dmtl.runtime.links.contacts import listen

        listener, contact = listen(self.address)
        stack.enter_context(listener)
        book = exchange_contacts(self.comm, replace(contact, in_mpi_job=True), sorted(self._neighbours))
        arrivals = Arrivals(listener, book, self.plan.run_identity)
        self.publish_address(arrivals, stack)
        return arrivals

    def on_signal(self, round: int, number: int) -> None:
        """Set the time for an emergency checkpoint, ``SAVE_DELAY`` from now, if the launcher will not wait."""
        if self._is_killed_soon:
            self._save_time = monotonic() + SAVE_DELAY

    def run_to_common_stop(self, states: States) -> States:
        """Vote for a stop round, run to the latest vote if all ranks vote in time, and return the states.

        If the votes are slow and the launcher will soon kill this process, the states are saved first. An asynchronous
        rank runs no further, and neither does one whose signal most others did not get.
        """
        from dmtl.mpi.shutdown import agree_on_stop_round

        config = self.plan.config
        first_timeout = min(SAVE_DELAY, max(0.0, self._save_time - monotonic()))
        self._save_time = inf
        self._send_vote()
        # The votes usually arrive at once, and no extra checkpoint is then needed.
        agreement = agree_on_stop_round(self.notices, self.max_lead, first_timeout)
        if agreement is None:
            if self._is_killed_soon:
                self._save_now(states)
            agreement = agree_on_stop_round(self.notices, self.max_lead, config.patience or inf)
        if agreement is not None:
            final_round, do_all_stop = agreement
            self.stops_alone = not do_all_stop
            if not config.asynchronous:
                self.stop.round = min(final_round, config.rounds)
                states = self.run_rounds(states)
            if states[0].view.round < config.rounds:
                self._report_stop(states[0].view.round)
        return states

    def is_reporter(self) -> bool:
        """Return whether this process reports the result: rank 0, or after its death the first rank to take over."""
        if self.first or not is_fault_tolerant():
            return self.first
        loss = self.exchange.lost.get(0)
        is_dead = loss.why == DIED if loss else 0 in self.notices.find_dead_ranks()
        return is_dead and is_first_to_claim(self.folder, ".rank-0000.replaced")

    def exit_after_error(self, error: BaseException) -> None:
        """Leave the run because of an exception, at any time. No rank waits for this one, even if it is caught.

        With ``--on-failure continue`` log the error and kill this process, so that the others see a dead rank.
        """
        if not hasattr(self, "exchange"):
            if self._is_awaited:
                departure.schedule_notice(lambda: gather_rounds(self.comm, None))
            self._is_awaited = False
        else:
            self._schedule_departure()
        if hasattr(self, "plan") and self.plan.config.on_failure == "continue" and isinstance(error, Exception):
            details = f" {error}" if isinstance(error, DmtlError) else f"\n{''.join(traceback.format_exception(error))}"
            logging.getLogger("dmtl").error("dmtl: %s gives up:%s", self._describe_process(self.comm.rank), details)
            os.kill(os.getpid(), signal.SIGKILL)  # An orderly exit without MPI_Finalize would end the whole job.

    def _schedule_departure(self) -> None:
        """Schedule a notice of failure, so that the others go on without this rank, which has failed inside a round."""
        from dmtl.mpi.notices import Notice, Status

        notices = self.notices
        notice = Notice(Status.FAILED, self.stop.state.view.round if self.stop.state else self.start_round)
        if notices.own_notice.status < Status.FINISHED:
            departure.schedule_notice(
                lambda: notices.publish_notice(notice, notices.other_ranks), self._wait_after_departure
            )

    def _wait_after_departure(self) -> None:
        """Wait at the exit of a process that has left the run, until its neighbours no longer need it."""
        from dmtl.mpi.shutdown import wait_for_finish

        # Without fault tolerance MPI_Finalize waits for the others; with it they may not have the notice yet.
        ranks = self._neighbours if is_fault_tolerant() else ()
        wait_for_finish(self.notices, ranks, self.plan.config.patience, self.exchange)

    def exit(self, code: int) -> None:
        """Finalise MPI with all ranks, or exit at once if MPI_Finalize would wait for ranks that have gone."""
        from dmtl.mpi.shutdown import announce_end, die_by_signal, exit_at_once, finalize

        if self.stops_alone:
            die_by_signal(self.signals.number)
        # For ``run_mpi.sh``: a fault-tolerant mpirun returns 0 if all ranks were killed, too.
        if (file := os.environ.get("DMTL_ALL_KILLED")) and (not code or hasattr(self, "notices")):
            Path(file).unlink(missing_ok=True)
        if is_fault_tolerant() and hasattr(self, "exchange"):
            if not self.run.is_halted and code in (0, TransportError.exit_code):
                code = self._choose_exit_code(code)
            if self.first:
                announce_end(self.notices, self._has_frozen_processes)
            elif not self._has_frozen_processes:
                code = self._wait_for_summary() or code
        if not self.can_finalise:
            exit_at_once(code)
        elif self.first or not hasattr(self, "exchange"):
            finalize(code)
        else:
            # The first process still summarises the run, and the launcher would kill it if this one left.
            limit, warning = self._limit_summary()
            finalize(code, limit, warning if self.comm.rank == 1 else "")

    def _limit_summary(self) -> tuple[float, str]:
        """Return the seconds that the first process may take for its summary, and the warning that follows them."""
        from dmtl.mpi.shutdown import FINALIZE_TIMEOUT

        limit = max(FINALIZE_TIMEOUT, self.plan.config.patience or inf)
        return limit, f"rank 0 has not ended within {limit:.0f} s of the others. For a slow summary, raise --patience."

    def _wait_for_summary(self) -> int:
        """Wait for the first process of a fault-tolerant job, and return an exit code above 0 if any rank is frozen."""
        from dmtl.mpi.notices import Status
        from dmtl.mpi.shutdown import wait_for_summary

        limit, warning = self._limit_summary()
        if not wait_for_summary(self.notices, limit, self.plan.config.patience, self.exchange):
            if watchdog.is_first_on_machine("frozen"):
                self.run.notify(warning, warning=True, urgent=True)
            return TransportError.exit_code
        notice = self.notices.peer_notices.get(0)
        return TransportError.exit_code if notice and notice.status == Status.ENDS_WITH_FROZEN_RANKS else 0

    def _choose_exit_code(self, code: int) -> int:
        """Wait for the ranks that an exit code above 0 would kill, and return the code of this fault-tolerant process.

        For each such code the launcher kills one of the last ranks. So a process returns one only if all others have
        finished, or to end a job whose remaining ranks are frozen.
        """
        from dmtl.mpi.shutdown import wait_for_finish, wait_for_stragglers

        notices = self.notices
        patience = self.plan.config.patience
        if not self.first:
            if not (code or self._has_left_neighbour):
                return 0
            if wait_for_finish(notices, notices.other_ranks, patience, self.exchange, with_lost=True):
                return code
            if 0 not in notices.find_unfinished_ranks():  # The first process ends the job after its summary.
                return 0
        frozen_processes = wait_for_stragglers(notices, notices.other_ranks, patience, self.exchange)
        if not self.first and 0 not in notices.find_unfinished_ranks():
            return 0
        if not frozen_processes:
            return code
        self._has_frozen_processes = True
        self._end_frozen_processes(frozen_processes)
        return TransportError.exit_code

    def _wait_for_left_ranks(self) -> None:
        """Wait at the exit of a user's program for the ranks that have not finished, and end the job if they froze."""
        from mpi4py import MPI

        from dmtl.mpi.shutdown import limit_exit, wait_for_programs, wait_for_stragglers

        if MPI.Is_finalized():  # The program has done that, and so has waited for all ranks.
            return
        patience = self.plan.config.patience
        if is_fault_tolerant():
            if frozen_processes := wait_for_stragglers(self.notices, self._neighbours, patience, self.exchange):
                self._end_frozen_processes(frozen_processes)
            if self._neighbours & self.notices.find_unfinished_ranks():
                limit_exit()  # A program that has imported mpi4py first finalises MPI, which may wait for a dead rank.
        elif frozen_processes := wait_for_programs(self.notices, patience, self.exchange):
            self._report_frozen_processes(frozen_processes)
            limit_exit()

    def _end_frozen_processes(self, processes: set[int]) -> None:
        """Warn that a fault-tolerant job ends without these processes, and have the launcher kill them."""
        from dmtl.mpi.kill import kill_processes

        self._report_frozen_processes(processes)
        kill_processes(self.comm, processes)

    def _report_frozen_processes(self, processes: set[int]) -> None:
        names = join_first_items([*map(self._describe_process, sorted(processes))], 8)
        if watchdog.is_first_on_machine("frozen"):
            patience = self.plan.config.patience
            text = f"the job ends without {names}, from which no answer came for a further {patience:g} s."
            self.run.notify(text, warning=True, urgent=True)

    def leave(self, states: States) -> None:
        """Wait for the ranks that still need this one, and free the MPI resources that can be freed."""
        self.can_finalise = self._finish_with_peers(states[0].view.round)

    def _finish_with_peers(self, round: int) -> bool:
        """Announce that this rank has finished, wait for the others, and return whether MPI can be finalised."""
        from dmtl.mpi.malformed import find_protocol_attack
        from dmtl.mpi.notices import Notice, Status
        from dmtl.mpi.shutdown import FINALIZE_TIMEOUT, finish_together, wait_for_finish

        if self.stops_alone:  # The others may not finish for long.
            return False
        exchange = self.exchange
        notices = self.notices
        exchange.leave()  # This comes first, because neighbours may wait for this rank's last message.
        lost_neighbours = {
            rank for rank, loss in exchange.lost.items() if not self._is_end_of_honest_rank(loss)
        } & self._neighbours
        notices.publish_notice(
            Notice(Status.FINISHED_WITH_LOSS if lost_neighbours else Status.FINISHED, round), self._neighbours
        )
        notices.is_given_up = self._is_given_up
        # An attacker without edges is here long before the others, and must neither end the job nor look dead to them.
        is_attacker = isinstance(self.unit, Node) and find_protocol_attack(self.unit) is not None
        patience = 0.0 if is_attacker else self.plan.config.patience
        if is_fault_tolerant():
            notices.answers_always = self.first and self._owns_job  # The others take its silence for a frozen summary.
            # A rank that has not begun yet would take this one's end for a death before round 0.
            have_begun = self._have_all_begun or (not self.plan.config.asynchronous and self.find_common_round(round))
            unconfirmed_ranks = () if have_begun else notices.other_ranks
            # The verdict, which the first process reports, needs the last events of all processes.
            awaited_ranks = notices.other_ranks if self.first and self.twin_exchange else self._neighbours
            wait_for_finish(notices, awaited_ranks, patience, exchange, with_lost=is_attacker, begun=unconfirmed_ranks)
            # So do the closing lines of the command line. In another program, the others may no longer answer.
            if self.first and self._owns_job and not self.signals.number:
                wait_for_finish(notices, notices.other_ranks - awaited_ranks, self.plan.config.patience, exchange)
            living_neighbours = self._neighbours - notices.find_dead_ranks()
            self._has_left_neighbour = bool(living_neighbours & notices.find_unfinished_ranks())
            if self._has_left_neighbour and not self._owns_job:
                departure.schedule_wait(self._wait_for_left_ranks)
            self._report_deaths()
            return False
        if self.plan.config.asynchronous and not lost_neighbours:
            patience = 0.0  # Others may finish long after this rank.
        if finish_together(notices, self._neighbours, patience, exchange):
            if not self._followers:  # Nobody receives their last messages, so those requests stay open.
                if self.twin_exchange:
                    self.twin_exchange.close()
                exchange.close()
            notices.close()
            return True
        if not self._owns_job and self._has_all_processes:  # Processes outside the run may still be at work.
            departure.schedule_wait(self._wait_for_left_ranks)
        has_failed = any(notice.status == Status.FAILED for notice in notices.peer_notices.values())
        return has_failed or notices.wait_at_barrier(
            FINALIZE_TIMEOUT, exchange.drain
        )  # A failed rank never enters the barrier.

    def _is_given_up(self, process: int) -> bool:
        """Return whether a process was given up here, or all its neighbours that have finished report a loss."""
        from dmtl.mpi.notices import Status

        if process in self.exchange.lost:
            return True
        targets = {target for rank in self._get_ranks(process) for target in self.plan.topology.targets(rank)}
        notices = self.notices.peer_notices | {self.comm.rank: self.notices.own_notice}
        statuses = {notice.status for other, notice in notices.items() if targets.intersection(self._get_ranks(other))}
        return statuses == {Status.FINISHED_WITH_LOSS}

    def _report_deaths(self) -> None:
        """Warn the user of neighbours that have died, unless another rank has already done so."""
        silent_neighbours = self.notices.find_dead_ranks() & self._neighbours
        # A rank that has been stopped for a while may miss the last notices of others.
        result_files = choose_files(self.folder).results if silent_neighbours and self.run.has_folder else {}
        death_rounds = {
            rank: -1 for rank in silent_neighbours if f"rank-{self._get_ranks(rank)[0]:04d}.npz" not in result_files
        }
        death_rounds |= {rank: loss.round for rank, loss in self.exchange.lost.items() if loss.why == DIED}
        departed_processes = {rank for rank, notice in self.notices.peer_notices.items() if notice.status}
        # The reporter must be the first on all machines, by a marker file. It must also be the first on its own
        # machine, because a rank that returns clears its marker files.
        unreported_deaths = {
            rank: death_rounds[process]
            for process in death_rounds.keys() - departed_processes
            if watchdog.is_first_on_machine(f"died-{process}")
            for rank in self._get_ranks(process)
            if not self.run.has_folder or is_first_to_claim(self.folder, f".rank-{rank:04d}.died")
        }
        if unreported_deaths:
            self.run.notify(describe_deaths(unreported_deaths, not self.run.is_halted), warning=True, urgent=True)

    def _send_vote(self) -> None:
        """Send all ranks the round before which this rank can stop, unless it has already sent a status."""
        from dmtl.mpi.notices import Notice, Status

        if not self.notices.own_notice.status:
            notice = Notice(Status.STOPS, self.signals.round, self.signals.number)
            self.notices.publish_notice(notice, self.notices.other_ranks)

    def _poll(self) -> None:
        """Process the notices of other ranks, stop too if most have got a signal, and save if the vote is too slow.

        Neighbours that flood this rank with notices, or that have left, are given up.
        """
        from dmtl.mpi.shutdown import find_majority_signal

        senders = self.notices.read()
        for rank in self.notices.flooding_ranks:  # It may neither slow this rank down nor be waited for.
            self.exchange.give_up(rank, FLOODS)
        for rank in self._find_finished():
            self.exchange.give_up(
                rank, tag_sentence(Kind.LEFT, f"has left after {self.notices.peer_notices[rank].round} rounds")
            )
        if senders and not self.signals.number and (signal_number := find_majority_signal(self.notices)):
            self.signals.handle(signal_number)  # Raising it could call a handler of the user's program instead.
        if self.signals.number:
            self._send_vote()
        if monotonic() > self._save_time:
            self._save_time = inf
            self._save_now(self.get_round_start_states(self.stop))

    def _find_finished(self) -> list[int]:
        """Return the neighbours that have finished or failed by the present round, and are not yet given up.

        In an asynchronous run the result is all ranks that have failed.
        """
        from dmtl.mpi.notices import Status

        if self.stop.state is None:
            return []
        round = self.stop.state.view.round
        notices = self.notices.peer_notices.items()
        if self.plan.config.asynchronous:  # A rank marks its last message, unless it has left by an error.
            return [rank for rank, notice in notices if notice.status == Status.FAILED]
        finished_ranks = [
            rank for rank, notice in notices if notice.status >= Status.FINISHED and notice.round <= round
        ]
        return [rank for rank in finished_ranks if rank in self._neighbours and rank not in self.exchange.lost]

    @property
    def _is_killed_soon(self) -> bool:
        """Whether the launcher will kill this process soon, as it does after SIGTERM and SIGINT."""
        return self.signals.number in (signal.SIGTERM, signal.SIGINT)

    def _save_now(self, states: States) -> None:
        """Save the state before the present round. The first rank to do so tells the user how to resume."""
        from dmtl.mpi.shutdown import find_majority_signal

        if states:
            self.run.save(states)
            if find_majority_signal(self.notices) or not is_fault_tolerant():  # Otherwise the others may go on.
                self._report_stop(states[0].view.round)

    def _report_stop(self, round: int) -> None:
        """Tell the user how to resume, unless another rank has done so, or warn that this rank stops alone."""
        if not self.stops_alone:
            if is_first_to_claim(self.folder, ".stopped"):
                self.run.notify(self.describe_stop(round), urgent=True)
            return
        name = self._describe_process(self.comm.rank)
        text = f"{name} leaves after {round} rounds: it got {self.signals.name} and most others did not"
        self.run.notify(text, warning=True, urgent=True)

    def _get_ranks(self, process: int) -> list[int]:
        """Return the ranks of a process."""
        return self.unit.places.list_ranks(process) if isinstance(self.unit, Group) else [process]

    def _describe_process(self, process: int) -> str:
        """Return the name of a process for messages to the user."""
        ranks = self._get_ranks(process)
        return f"{'the process of ' if len(ranks) > 1 else ''}{name_sites(ranks, {})}"

    def _on_loss(self, neighbour: int, loss: LostEdge) -> None:
        """Log an edge that was given up, and warn the user unless the neighbour has died or the run has halted.

        Dead ranks are reported to the user only at the end, by one rank.
        """
        if isinstance(self.unit, Group):
            loss = self._correct_loss_round(loss)
            cast(dict[int, LostEdge], self.exchange.lost)[neighbour] = loss
        if self._is_end_of_honest_rank(loss):
            return
        self.run.note("lost", self._get_ranks(neighbour), round=loss.round, why=loss.why)
        if loss.why != DIED and not self.run.is_halted:
            prefix = f"{self._describe_process(self.comm.rank)} goes on without {self._describe_process(neighbour)}"
            text = f"{prefix} from round {loss.round} on: it {loss.why}."
            is_from_start = loss.round == self.start_round or self.plan.config.asynchronous  # These notice at the end.
            if is_from_start and find_kind(loss.why) == Kind.SILENCE:
                text += advise_on_interfaces()
            self.run.notify(text, warning=True, urgent=True)
