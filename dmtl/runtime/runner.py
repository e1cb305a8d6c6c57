"""The one driver of every run: on any backend, from any entry point.

Theory of operation
-------------------
``open`` refuses what the backend lacks, checks and claims the run folder if there is one, and evaluates the start.
``advance`` plays rounds from one checkpoint to the next. ``finish`` saves a run that a signal has stopped, or writes
the final states, and returns the ``Outcome``. ``run`` does all three; a loop of the user's own calls them itself.

The backend plays the rounds and calls back for each evaluation, so nothing here costs time in a round. Every
evaluation is checked for divergence, whoever observes it.

The runner prints nothing. Sentences for the user go to the observers, and warnings into the outcome as well. It handles
signals only if it is asked to, which the command line does.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import ExitStack
from math import inf, isfinite
from pathlib import Path
from signal import Signals
from typing import Any, Self

from dmtl.core.growth import Growth
from dmtl.core.node import Node
from dmtl.experiment.plan import Plan
from dmtl.results._sites import Site, find_gaps, name_sites
from dmtl.results.earlier.corrections import correction
from dmtl.runtime._site_log import keep_at_site
from dmtl.runtime.abilities import NO_FOLDER, VIRTUAL_CLOCK, Way, check
from dmtl.runtime.backend import Backend, States, minimises
from dmtl.runtime.deaths import Deaths
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.links.failures import is_silence
from dmtl.runtime.local.backend import Local
from dmtl.runtime.observers import History, Message, Observer, Outcome, Reason
from dmtl.runtime.progress import ProgressBar
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.signals import next_checkpoint
from dmtl.runtime.simulated import terminated
from dmtl.runtime.stacks import round_of, started

__all__ = ["Runner", "describe_target"]


def describe_target(job: Plan) -> str:
    """Return how the target of a table was read, which is the last note on it, and the loss; empty for other data."""
    loss = (job.config.task or {}).get("name", "")
    return f"{job.pool.notes[-1]}; the loss is {loss}" if job.pool.notes else ""


class Runner:
    """Runs the nodes of one process; a context manager around ``open``, ``advance`` and ``finish``."""

    def __init__(
        self,
        job: Plan,
        backend: Backend | None = None,
        observers: Sequence[Observer] = (),
        *,
        files: RunFiles | None = None,
        states: States | None = None,
        history: bool = False,
        signals: bool = False,
        progress: bool = True,
        ways: Sequence[Way] = (),
    ) -> None:
        """``backend`` None: all ranks are in this process. Without ``files`` nothing is written.

        ``states`` are those to go on from. ``history``: the outcome has all evaluations. ``signals``: a signal stops
        the run with a checkpoint. ``progress``: a terminal shows a bar. ``ways`` are limits of the entry point.
        """
        self.job, self.backend, self.files = job, backend or Local(), files
        self.states: States = states or ()
        self.warnings: list[str] = []
        self._history = History() if history else None
        bar = ProgressBar(0 if job.config.stop else job.config.rounds, lambda: progress and self.backend.first)
        self._observers = [*observers, *filter(None, [self._history]), bar]
        self._signals, self._ways = signals, ways
        self._stack, self._connected = ExitStack(), False
        self._growth: dict[int, Growth] = {}
        self._last_evaluation: Evaluation | None = None
        """kept only for methods whose models rarely change"""
        self._edge_events: list[dict[str, Any]] = []
        """the losses and returns of neighbours"""
        self._losses: list[dict[int, float]] = [{}, {}, {}]
        """rank -> its loss at the start, before the last third, and at the end"""

    @property
    def nodes(self) -> Sequence[Node]:
        """The nodes of this process."""
        return self.backend.nodes

    @property
    def round(self) -> int:
        """The number of rounds that are done."""
        return round_of(self.states)

    @property
    def writes(self) -> bool:
        """Whether the run has a folder."""
        return self.files is not None

    def run(self, judge: bool = True) -> Outcome:
        """Run to the end, or to where a signal stops the run; without ``judge`` nothing is said of what it has reached.

        Raises CompatibilityError for a setting that the backend lacks, ResultsError for a folder that cannot be used,
        and DivergedError if a model or its loss grows without bound.
        """

        def work() -> Outcome:
            with self:
                self._begin()
                self.advance(self.job.config.rounds)
                return self.finish()

        if not self._check():
            return Outcome((), {}, tuple(self.warnings), "rounds", self.job.config.rounds)
        outcome = self.backend.launch(self, work)
        return self._judged(outcome) if judge else outcome

    def open(self) -> None:
        """Do all that comes before the first round, for a caller that then calls ``advance``."""
        self._check()
        self._begin()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any) -> None:
        try:
            self._stack.__exit__(kind, error, trace)
        finally:  # after the files have been told, because nothing may run in this process afterwards
            if error is not None and self._connected:
                self._report(finished=False)
                self.backend.fail(error)

    def _check(self) -> bool:
        """Check backend and folder, and return whether there is anything to run."""
        job, backend, files = self.job, self.backend, self.files
        ways = [*self._ways, *backend.ways(job), *([] if files else [NO_FOLDER])]
        backend.together(lambda: check(job, ways, bool(self.states or (files and files.resume))))
        backend.open(job)
        return files is None or files.check(backend, self)

    def _begin(self) -> None:
        job, backend, files = self.job, self.backend, self.files
        given = self.states or (backend.together(lambda: files.load(self.nodes)) if files else ())
        self._nodes = {node.view.rank: node for node in self.nodes}
        if files and files.resume:
            saved = {state.view.rank: state.model for state in given}
            self.nodes[0].algorithm._resume(saved, backend.gather_hashes)
        if files:
            self._open(files)
        for observer in self._observers:
            observer.begun()
        if backend.first and (corrected := correction(job, self.nodes[0])):
            self.tell(corrected, warning=True, urgent=True)
        for note in filter(None, [*job.pool.notes[:-1], describe_target(job)]):
            self.tell(note)
        for warning in (*job.warnings, *job.data_warnings()):
            self.tell(warning, warning=True)
        self._tell_private_notes()
        for observer in self._observers:
            self._stack.callback(observer.close)
        self._connected = True
        self._deaths = Deaths(job, backend, files)
        self.states = self._deaths.prepared(given or started(self.nodes))
        backend.connect(self, self.states, self._stack)
        if self._signals and backend.handles_signals:
            self._stack.enter_context(backend.signals)
        if not given:
            self.evaluate(self.states)
        elif not files:
            self._remember(Evaluation(self.nodes, self.states))

    def _tell_private_notes(self) -> None:
        """Tell what only the sites of this process may read; among several processes, tell only where to read it."""
        ranks = [node.view.rank for node in self.nodes]
        notes = self.job.private_notes(ranks)
        if self.backend.private_output:
            for note in notes:
                self.tell(note, urgent=not self.backend.first)
        elif notes:
            folder = self.files.folder if self.files else Path()
            text = f"there are notes on the data of {name_sites(ranks, {})}, which stay at their site."
            self.tell(f"{text} {keep_at_site(folder, ranks[0], notes)}", urgent=True)

    def _open(self, files: RunFiles) -> None:
        self.claim()
        files.open(self.backend, self._stack)
        self._observers.insert(0, files)

    def add_files(self, files: RunFiles, starts: States) -> None:
        """Write files from now on, in a run that began at ``starts`` without any."""
        self.files = files
        files.check(self.backend, self)
        self._open(files)
        files.evaluated(Evaluation(self.nodes, starts))

    def advance(self, until: int) -> None:
        """Play rounds until that many are done, the method terminates, or the run is stopped."""
        backend, every = self.backend, self.job.config.checkpoint_every
        while self.round < until and not (backend.signal or self._deaths.stops):
            end = next_checkpoint(self.round, every, until)
            backend.signals.set_stop(end)
            self.states = self._deaths.sound(backend.play(self.states))
            if every and self.round % every == 0:
                self.save(self.states)
            if self.round < end or terminated(self.nodes, self.states):
                break

    def finish(self) -> Outcome:
        """Write the last files, take leave of the other processes, and return the outcome."""
        backend, files = self.backend, self.files
        if self._reason() == "signal" and not self._deaths.stops:
            self.states = self._deaths.sound(backend.stop_together(self.states))
        reason, ending = self._reason(), ""
        if events := backend.timeline():
            self.note("timeline", **events)
        if reason in ("signal", "left"):
            self._stop(Signals(backend.signal).name if backend.signal else "")
        else:
            if self._deaths.stops:
                self._evaluate(self.states)
            self._deaths.report(self, self.states)
            if files:
                files.finish(self.states)
            ending = "" if reason == "death" else self._ending()
        self._report(finished=reason not in ("signal", "left"))
        backend.leave(self.states)
        missed = ending if self.job.config.stop and reason != "goal" else ""
        history = self._history.arrays() if self._history else {}
        folder = files.folder if files else None
        outcome = Outcome(
            self.states, history, tuple(self.warnings), reason, self.round, ending, missed, backend.signal, folder
        )
        return outcome._replace(cut_off=self._is_cut_off())

    def _report(self, finished: bool) -> None:
        """Tell the backend what has become of this process; ``finished``: it has written its models."""
        view = self.nodes[0].view
        neighbours = sorted({*view.sources, *view.targets})
        gaps = find_gaps(self._edge_events, self.round if finished else inf)
        unwritten = bool(self.files and self.files.unwritten)
        self.backend.report(Site(view.rank, "", neighbours, gaps, finished, unwritten))

    def _is_cut_off(self) -> bool:
        """Return whether an edge between honest ranks has fallen silent and was not made again."""
        byzantine = self.job.byzantine
        if all(node.view.rank in byzantine for node in self.nodes):
            return False
        gaps = find_gaps(self._edge_events, self.round) if self._edge_events else []
        return any(gap.end is None and is_silence(gap.why) and gap.neighbour not in byzantine for gap in gaps)

    @property
    def halted(self) -> bool:
        """Whether the run cannot go on without a rank that it has lost."""
        return self._reason() == "death"

    def _reason(self) -> Reason:
        if not self.backend.signal and self._deaths.halted(self.states):
            return "death"
        if terminated(self.nodes, self.states):
            return "goal"
        if self.round >= self.job.config.rounds:
            return "rounds"
        if self.backend.signal:
            return "signal"
        return "left" if self.backend.abandoned else "time" if self.job.config.seconds else "rounds"

    def _stop(self, signal: str) -> None:
        """Save the states, or the work since the last checkpoint would be lost."""
        resumable = VIRTUAL_CLOCK not in self.backend.ways(self.job)
        if resumable:
            self.save(self.states)
        if self.files:
            self.files.stop(self.states, signal)
            if resumable and self.backend.first and self.backend.says_stop:
                self.tell(self.backend.describe_stop(self.round), urgent=True)

    def _ending(self) -> str:
        """Tell and return how near the run came to its goal, where it has one."""
        algorithm, model = self.nodes[0].algorithm, self.states[0].model
        bound, done, near = algorithm.optimality_gap(model), algorithm.done(model), algorithm.ending(model)
        if bound is not None:
            near = "no bound on the optimality gap is known"
            if isfinite(bound):
                # The models have moved since, and not every method lowers the objective in every round.
                near = f"the optimality gap {'is' if done else 'of earlier models is'} at most {bound:.3g}"
        if not near:
            return ""
        text = f"{'stopped after' if done else 'did not terminate within'} {self.round} rounds: {near}"
        self.tell(text)
        return text

    def _judged(self, outcome: Outcome) -> Outcome:
        """Tell what the honest ranks have reached, once all processes have written their files."""
        if outcome.stopped or (self.files and not (self.backend.first and self.backend.closes)):
            return outcome
        from dmtl.results.ending import Ending, judge_losses, read_ending  # other processes need not load it

        job, (first, before, last) = self.job, self._losses
        if self.files:
            ending = read_ending(self.files.folder, job.topology.size, job.byzantine, job.last_third, minimises(job))
        else:
            settings = {key: getattr(job.config, key) for key in ("stream", "start_from", "rounds")}
            whole = bool(job.last_third) and outcome.round == job.config.rounds
            ending = judge_losses(settings, first, before, last, whole) if minimises(job) else Ending()
        for text, warning in ending.lines(None):
            self.tell(text, warning)
        return outcome._replace(warnings=tuple(self.warnings), unsettled=outcome.unsettled or ending.unsettled)

    def claim(self) -> None:
        """Take the run folder, if there is one."""
        if self.files:
            self.files.claim(self.backend)

    def evaluate(self, states: States) -> None:
        """Pass the models of some nodes to the observers; raise DivergedError if a loss grows without bound."""
        if not self._deaths.stops:  # else they are of a round in which a message was missing
            self._evaluate(states)

    def _evaluate(self, states: States) -> None:
        nodes = self.nodes if len(states) == len(self.nodes) else [self._nodes[state.view.rank] for state in states]
        if self._growth and not all(node.task.has_news for node in nodes):  # a user's loop has logged nothing
            states = [state for node, state in zip(nodes, states, strict=True) if node.task.has_news]
            nodes = [self._nodes[state.view.rank] for state in states]
        if not nodes:
            return
        evaluation = Evaluation(nodes, states, self.backend.clocks(states))
        if all(node.algorithm._keeps_model for node in nodes):
            evaluation.reuse(self._last_evaluation)
            self._last_evaluation = evaluation
        for observer in self._observers:
            observer.evaluated(evaluation)
        self._remember(evaluation)

    def _remember(self, evaluation: Evaluation) -> None:
        """Check the losses against the earlier ones, and keep those that the ending needs."""
        job, (first, before, last) = self.job, self._losses
        for place, (node, loss) in enumerate(zip(evaluation.nodes, evaluation.losses, strict=True)):
            rank = node.view.rank
            if rank not in self._growth:
                self._growth[rank] = Growth(node.algorithm, job.config.rounds)
            if not self._growth[rank].is_calm(loss):
                self._growth[rank].check(evaluation.states[place], loss)
            if rank not in job.byzantine:
                first.setdefault(rank, float(loss))
                last[rank] = float(loss)
                if evaluation.round <= job.last_third:
                    before[rank] = last[rank]

    def save(self, states: States) -> None:
        """Write a checkpoint, if there is a folder."""
        if self.files:
            self.files.save(states)

    def note(self, event: str, about: Collection[int] | None = None, **values: Any) -> None:
        """Write an event, if there is a folder; see ``Run.note``."""
        if event in ("lost", "returned"):
            neighbours = about or [values["neighbour"]]
            self._edge_events += [{**values, "event": event, "neighbour": rank} for rank in neighbours]
            if event == "lost":
                self._deaths.lose(neighbours, values["round"])
        if self.files:
            self.files.note(event, about, **values)

    def tell(self, text: str, warning: bool = False, urgent: bool = False) -> None:
        """Pass a ``Message`` to the observers."""
        if warning:
            self.warnings.append(text)
        for observer in self._observers if urgent or self.backend.first else ():
            observer.told(Message(text, warning, urgent))
