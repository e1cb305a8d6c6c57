"""The run folder as one process of a run sees it: the checks, the claim, resuming, events and checkpoints."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dmtl._inputs.text import list_some
from dmtl.core.errors import ResultsError
from dmtl.core.node import Node, NodeState
from dmtl.experiment.plan import Plan
from dmtl.experiment.recovery import handling
from dmtl.formats._run_files import choose_files, loss_marker
from dmtl.formats.host_files import HostFiles, Stamp, host, last_run
from dmtl.results._defence_table import Influence
from dmtl.results._sites import Site, has_ended, name_sites, unwritten_marker
from dmtl.results.checkpoints import (
    Checkpointer,
    Saved,
    check_identity,
    check_same,
    ranks_behind,
    resume_round,
    saved_settings,
)
from dmtl.results.claim import check_claim, claim, last_start
from dmtl.results.earlier.corrections import (
    describe_stopped_fit,
    describe_stopped_personalising,
    describe_stopped_screen,
    describe_stopped_wrapper,
)
from dmtl.results.folder import PRIVATE, check_free, is_first, prepare, run_folder, writing
from dmtl.results.recorder import Recorder, begin_all, finish_all, observe, record_all
from dmtl.runtime.backend import Backend, Run, States
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.links.failures import name_ranks
from dmtl.runtime.observers import Observer

if TYPE_CHECKING:
    from dmtl.results._model.validation import Described

__all__ = ["RunFiles", "RunningFiles"]


class RunFiles(Observer):
    """Writes the files of a run. All processes call ``check``, ``claim`` and ``open`` together, in this order."""

    def __init__(self, plan: Plan, resume: Path | None = None, is_fit: bool = False, is_forced: bool = False) -> None:
        """``resume`` is the folder of the run that goes on; None: a new run. A run with folds always ``is_fit``.

        It ``is_forced`` if the command that resumes it has ``--force``. A stored one is no consent to lose states.
        """
        self._is_forced = is_forced
        resumes_fit = bool(resume and plan.config.name == "fit" and plan.pool.schema)  # ``dmtl fit`` gives this name.
        self._is_fit = is_fit or resumes_fit or bool(plan.config.algorithm.get("validation_folds"))
        self.fit: Described | None = None
        """the models and the record of a finished fit"""
        self.folder = run_folder(plan.config)
        self.resume = resume
        self._plan = plan
        self._number = 0
        """of this start"""
        self._first_start = 0
        """number of the first start of a run that resumes; 0 if it has no files"""
        self._stamp = Stamp()
        self._resumed: int | None = None
        """the round from which this process resumes"""
        self.uneven = False
        """whether the ranks go on from states of different rounds"""
        self.unwritten = False
        """whether this process has failed to write its files"""
        self._run = 0
        """number of the run's first start; 0 before the claim"""
        self._recorders: dict[int, Recorder] = {}

    def check(self, backend: Backend, run: Run, last: int) -> bool:
        """Find the round to begin with, and return whether any is left.

        ``last`` is the largest result of ``find_last_start`` among the processes.
        """
        self._number = 1 + last
        if self.resume is None:
            return True
        self._saved = Saved(self.resume)
        own = [
            sorted(set.intersection(*(set(self._saved.rounds(rank)) for rank in ranks)), reverse=True)
            for ranks in backend.ranks
        ]
        files = choose_files(self.folder)
        run_id = int(f"1{files.run_id}", 16) if files.number else 0  # The leading digit keeps an empty name apart.
        reports = backend.gather([int(files.has_lost_rank), files.number, run_id, *own[0]])
        # A host without files takes the number of the others, or its files would hide theirs in a common folder.
        self._first_start = files.number or max(number for _, number, *_ in reports)
        run_ids = {run_id for _, _, run_id, *_ in reports} - {0}
        self._stamp = Stamp(f"{max(run_ids, default=1):x}"[1:])
        rounds = [known for _, _, _, *known in reports] if len(own) == 1 else own
        since = self._since(rounds, backend) if any(lost for lost, *_ in reports) else 0
        self._check_hosts(rounds, since, backend)  # Hosts in another order may also have other data.

        def check_files() -> None:
            own_events = self.folder / f"{host()}.{self._first_start}.jsonl"
            if len(run_ids) > 1 or own_events in files.other_events:
                raise ResultsError(
                    f"--resume {self.folder}: the hosts have files of different runs in this folder. Move those of the "
                    f"other run away; 'dmtl report' shows what each folder holds."
                )
            check_identity(self.folder, self._plan)

        backend.together(check_files)
        for warning in files.describe_other_runs():
            run.tell(warning, warning=True)
        return self._goes_on(rounds, own[0], since, backend, run)

    def _check_hosts(self, rounds: list[list[int]], since: int, backend: Backend) -> None:
        """Raise ResultsError if ranks lack the round to resume from because their files are elsewhere; collective."""
        plan = self._plan
        common = resume_round(rounds, since)
        lagging = {
            rank: int(plan.process[rank])
            for rank, index in self._index_rounds(backend).items()
            if common not in rounds[index] and rank not in plan.conditions.later
        }
        if lagging:
            from dmtl.runtime._misplaced_states import check_hosts  # Most runs need not load it.

            check_hosts(self.folder, backend, lagging, has_saved=common > 0, is_forced=self._is_forced)

    def _index_rounds(self, backend: Backend) -> dict[int, int]:
        """Return the index of each rank's saved rounds. In a job these are gathered for whole processes."""
        plan = self._plan
        if len(backend.ranks) > 1:
            return {rank: rank for rank in range(plan.topology.size)}
        return {rank: index for rank, index in enumerate(plan.process.tolist()) if rank not in plan.conditions.later}

    def _since(self, rounds: list[list[int]], backend: Backend) -> int:
        """Return the first round to resume from, in a run that has lost a rank.

        The last checkpoint of all ranks gives the models of an undisturbed run. But it is of no use where the survivors
        have come far since, and can take the others back.
        """
        plan = self._plan
        shared = resume_round(rounds)
        later = shared + plan.config.checkpoint_every + plan.topology.size
        node = backend.nodes[0] if backend.nodes else plan.node(0)
        return (
            later if 0 < resume_round(rounds, later) < plan.config.rounds and not handling(plan, node).obstacle else 0
        )

    def find_last_start(self) -> int:
        """Return the number of the last start in the folder.

        Raises ResultsError for a folder with other results, or with a run that has to be resumed otherwise.
        """
        last = last_start(self.folder)  # A run that begins after this line is found below or by its claim.
        numbered = last_run(self.folder) if self.folder.is_dir() else 0  # A copy may lack the hidden files of starts.
        if self.resume is None:
            check_free(self._plan.config)
        else:
            check_same(self.resume, self._plan)
            last = last or choose_files(self.folder).latest_stamp.number
        return max(last, numbered)

    def _goes_on(self, rounds: list[list[int]], own: list[int], since: int, backend: Backend, run: Run) -> bool:
        """Choose the round to resume from; a crash may have left ranks with different saved ``rounds``."""
        config = self._plan.config
        if config.asynchronous:  # Each rank resumes from its own round.
            first = min(max(saved, default=0) for saved in rounds)
            late = {}
            self._resumed = max(own, default=0)
        else:
            first = self._resumed = resume_round(rounds, since)
            by_index = ranks_behind(rounds, since)
            late = {rank: by_index[index] for rank, index in self._index_rounds(backend).items() if index in by_index}
        self.uneven = bool(late)
        behind = [rank for rank, round in late.items() if round < first]
        if first >= config.rounds and self._is_finished(behind, backend):
            deaths = f"; {name_ranks(behind)} died on the way, start a new run to have all" if behind else ""
            run.tell(f"{self.folder} is finished already: all {config.rounds} rounds are done{deaths}")
            return False
        run.tell(f"{self.folder} goes on from round {first}")
        if corrected := describe_stopped_fit(saved_settings(self.folder)) or describe_stopped_personalising(self._plan):
            run.tell(corrected, warning=True, urgent=backend.first)
        for corrected in filter(None, (describe_stopped_screen(self._plan), describe_stopped_wrapper(self._plan))):
            run.tell(corrected)
        if late:
            starts = list_some([f"rank {rank} from its own round {round}" for rank, round in late.items()], 8)
            run.tell(f"no {'recent round' if since else 'round'} was saved by all ranks: {starts}", warning=True)
        return True

    def _is_finished(self, behind: list[int], backend: Backend) -> bool:
        """Return whether all ranks have written their models, in a run whose rounds are done; collective.

        Raises ResultsError if honest ranks are ``behind``: their neighbours have no rounds left to take them back.
        """
        plan = self._plan

        def has_models() -> bool:
            if missing := [rank for rank in behind if rank not in plan.byzantine]:
                raise ResultsError(
                    f"--resume {self.folder}: the other ranks have done all {plan.config.rounds} rounds, and "
                    f"{self._name(missing)} ended on the way without a model. Give more --rounds, or start a new run."
                )
            return bool(behind) or has_ended(self.folder, [rank for ranks in backend.ranks for rank in ranks])

        return all(backend.gather_results(lambda: int(has_models()))[1])

    def _name(self, ranks: Sequence[int]) -> str:
        return name_sites(ranks, {rank: Site(rank, self._plan.label(rank)) for rank in ranks})

    def load(self, nodes: Sequence[Node]) -> list[NodeState]:
        """Return the states to resume from; empty before round 0.

        Raises ResultsError if they are of different rounds, and the method would end at wrong models.
        """
        plan = self._plan
        if not self._resumed:
            return []
        # With Byzantine ranks the run has warned of a broken sum already.
        accepted = self._is_forced or (plan.byzantine and plan.algorithm.broken_sum())
        if self.uneven and not accepted and (obstacle := handling(plan, nodes[0]).obstacle):
            raise ResultsError(
                f"--resume {self.folder}: no round was saved by all ranks, and {obstacle}. "
                f"Start a new run with --checkpoint-every, or go on at the risk of wrong models: --force."
            )
        return [self._saved.load(node, self._resumed, plan, newest=self.uneven) for node in nodes]

    def claim(self, backend: Backend) -> None:
        """Take the folder; a full disk or missing write access shows only now, and perhaps on one machine only."""
        if self._run:
            return
        mine, ours = backend.gather_results(lambda: claim(self.folder, self._number))
        name = f"{min(ours) % 16**10:010x}"
        self._stamp = Stamp(self._stamp.run if self.resume else name, self._number, name)

        def prepare_folder() -> int:
            run = self._first_start or self._number
            # One process does it for all that share the folder.
            if check_claim(self.folder, self._number, ours) == mine:
                prepare(self._plan, run if self.resume is None else 0, self._plan.answers() if backend.admits else b"")
            return run

        self._run = backend.together(prepare_folder)

    def open(self, backend: Backend, stack: ExitStack) -> None:
        """Write the first event of each node; an error that closes the ``stack`` becomes their last one."""
        # States and models hold statistics of the other sites, which these keep from everybody else.
        mode = PRIVATE if self._plan.pool.min_count > 1 else 0o666
        files = self._files = HostFiles(self.folder, self._run, mode, self._stamp)
        stack.callback(files.close)
        self._checkpoints = Checkpointer(files, backend.reached_by_all, self._plan.run_identity)
        made = backend.together(lambda: begin_all(files, self._plan, backend.nodes, self._number, self._resumed))
        self._nodes = backend.nodes
        self._recorders = {node.view.rank: recorder for node, recorder in zip(backend.nodes, made, strict=True)}
        for rank in self._recorders if self._resumed is not None else ():
            (self.folder / unwritten_marker(rank)).unlink(missing_ok=True)

        def close_files(kind: object, error: BaseException | None, _: object) -> None:
            self.unwritten = isinstance(error, ResultsError) and isinstance(error.__cause__, OSError)
            if not self.unwritten:
                for recorder in made:
                    recorder.__exit__(kind, error, None)
                return
            for rank, recorder in self._recorders.items():
                is_first(self.folder, unwritten_marker(rank))
                with suppress(ResultsError):
                    recorder.__exit__(kind, error, None)
            if len(made) < self._plan.topology.size:
                raise ResultsError(f"{self._name([*self._recorders])}: {error}") from error

        stack.push(close_files)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Write a line for each node."""
        recorders = [self._recorders[node.view.rank] for node in evaluation.nodes]
        more = [{"clock": clock} for clock in evaluation.clocks] or [{}] * len(recorders)
        record_all(recorders, evaluation.round, evaluation.numbers, evaluation.of_all(observe), more)

    def note(self, event: str, about: Collection[int] | None, **values: Any) -> None:
        """Write another event; see ``Run.note``."""
        for recorder in self._recorders.values():
            if about is None:
                recorder.note(event, **values)
            for rank in recorder.neighbours.intersection(about or ()):
                recorder.note(event, neighbour=rank, **values)

    def lose(self) -> None:
        """Leave word for a resumed run that ranks may have gone on without another one."""
        is_first(self.folder, loss_marker(self._run))

    def is_first(self, topic: str) -> bool:
        """Return whether this process is the first of this start to speak of a topic."""
        return is_first(self.folder, f".{topic}.{self._number}")

    def save(self, states: States, twin: Iterable[tuple[str, bytes]] = ()) -> None:
        """Write a checkpoint of all nodes, with the files of their silent ``twin``."""
        self._checkpoints.save(*states, beside=twin)

    def add_final(self, members: Iterable[tuple[str, bytes]]) -> None:
        """Write files beside the final states."""
        with writing(self.folder):
            self._files.add_all(members)

    def stop(self, states: States, signal: str) -> None:
        """Write the last event of a run that is stopped."""
        for recorder, state in zip(self._recorders.values(), states, strict=True):
            recorder.note("stopped", round=state.view.round, signal=signal)

    def finish(self, states: States, influences: Mapping[int, Influence]) -> None:
        """Write the final states, the models and the last events, and before them the record of a fit."""
        if self._is_fit:
            from dmtl.results._model.fit_record import write_fit_record  # Other runs need not load these two.
            from dmtl.results._model.validation import describe_fit

            self.fit = describe_fit(self._plan, self._nodes, states)
            write_fit_record(self.folder, self._plan.held[0], self.fit.record)
        finish_all(list(self._recorders.values()), states, influences, self.fit.models if self.fit else None)


class RunningFiles(RunFiles):
    """The files of a rank that takes part in a run which others have begun, from round ``begin`` on."""

    def __init__(self, plan: Plan, begin: int) -> None:
        super().__init__(plan)
        self._number = last_start(self.folder)
        self._resumed = begin
        files = choose_files(self.folder)
        self._run = files.number or self._number
        self._stamp = files.latest_stamp
        self.uneven = True

    def find_last_start(self) -> int:
        """Return the number of the start that this rank joins."""
        return self._number

    def check(self, backend: Backend, run: Run, last: int) -> bool:
        """Check nothing: the neighbours have compared the run with theirs."""
        return True
