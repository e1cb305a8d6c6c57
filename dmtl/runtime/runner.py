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

from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from math import inf, isfinite
from pathlib import Path
from signal import Signals
from typing import Any, Self

from dmtl._inputs.kinds import Kind, find_kind
from dmtl.algorithms.coupled._privacy import draw_noise_from
from dmtl.core.growth import Growth
from dmtl.core.node import Node
from dmtl.experiment._defence.twin_plan import needs_twin
from dmtl.experiment.plan import Plan
from dmtl.results._sites import Site, find_gaps, name_sites
from dmtl.results.earlier.corrections import correction
from dmtl.runtime._node_batches import round_of, start_nodes
from dmtl.runtime._screen_watch import ScreenWatch
from dmtl.runtime._silent_twin import SilentTwin
from dmtl.runtime._site_log import keep_at_site
from dmtl.runtime._site_secret import choose_noise_key
from dmtl.runtime.abilities import NO_FOLDER, ONE_PROCESS, VIRTUAL_CLOCK, Way, check
from dmtl.runtime.backend import Backend, States, minimises
from dmtl.runtime.deaths import Deaths
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import History, Message, Observer, Outcome, Reason
from dmtl.runtime.progress import ProgressBar
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.signals import next_checkpoint
from dmtl.runtime.simulated import have_terminated

__all__ = ["Runner", "describe_target"]


def describe_target(plan: Plan) -> str:
    """Return how the target of a table was read, which is the last note on it, and the loss; empty for other data."""
    loss = (plan.config.task or {}).get("name", "")
    return f"{plan.pool.notes[-1]}; the loss is {loss}" if plan.pool.notes else ""


class Runner:
    """Runs the nodes of one process; a context manager around ``open``, ``advance`` and ``finish``."""

    def __init__(
        self,
        plan: Plan,
        backend: Backend | None = None,
        observers: Sequence[Observer] = (),
        *,
        files: RunFiles | None = None,
        states: States | None = None,
        history: bool = False,
        signals: bool = False,
        progress: bool = True,
        ways: Sequence[Way] = (),
        measures_attack: bool = False,
    ) -> None:
        """Without a ``backend`` all ranks are in this process, and without ``files`` nothing is written.

        The run goes on from ``states``, if there are any. With ``history`` the outcome has all evaluations, with
        ``signals`` a signal stops the run at a checkpoint, and with ``progress`` a terminal shows a bar. ``ways`` are
        the limits of the entry point. ``run`` measures the influence of an attack if it has ``files`` or is asked to
        by ``measures_attack``, which doubles its work.
        """
        self.plan = plan
        if backend is None:
            from dmtl.runtime.local.backend import Local

            backend = Local()
        self.backend = backend
        self.files = files
        self.states: States = states or ()
        self.warnings: list[str] = []
        self._history = History() if history else None
        self._shows_progress: Callable[[], bool] = lambda: progress and self.backend.first
        config = plan.config
        bar = ProgressBar(config.rounds, self._shows_progress, bool(config.stop), bool(config.personalise))
        self._observers = [*observers, self._history, bar] if self._history else [*observers, bar]
        self._signals = signals
        self._ways = ways
        self._measures_attack = measures_attack or files is not None
        self._twin: SilentTwin | None = None
        self._stack = ExitStack()
        self._connected = False
        self._growth: dict[int, Growth] = {}
        self._last_evaluation: Evaluation | None = None
        """kept only for methods whose models rarely change"""
        self._edge_events: list[dict[str, Any]] = []
        """the losses and returns of neighbours"""
        self._first_losses: dict[int, float] = {}
        self._earlier_losses: dict[int, float] = {}
        """rank -> its loss before the last third of the run"""
        self._earlier_round = 0
        self._last_losses: dict[int, float] = {}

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
            is_simulated = ONE_PROCESS in self.backend.ways(self.plan)
            key, warning = choose_noise_key(self.plan, is_simulated, bool(self.files and self.files.resume))
            with self, draw_noise_from(key):
                self._begin(self._measures_attack and self.backend.plays_twin and needs_twin(self.plan))
                if warning:  # Real sites have secrets of their own, so each speaks for itself.
                    self.tell(warning, warning=True, urgent=self.backend.first or not is_simulated)
                with self._time_last_steps():
                    self.advance(self.plan.config.rounds)
                    return self.finish()

        if not self._check():
            return Outcome((), {}, tuple(self.warnings), "rounds", self.plan.config.rounds)
        outcome = self.backend.launch(self, work)
        return self._report_ending(outcome) if judge else outcome

    def _time_last_steps(self) -> AbstractContextManager[None]:
        """Return a block in which the observers hear of the progress of personalising, if anybody is shown it."""
        if not (self.plan.config.personalise and self._shows_progress()):
            return nullcontext()
        from dmtl.runtime._last_step_clock import LastStepClock  # Other runs need not load the last step.

        clock = LastStepClock(self.nodes, self._twin is not None, tuple(self._observers))
        self._observers.insert(0, clock)
        return clock.watch()

    def open(self) -> None:
        """Do all that comes before the first round, for a caller that then calls ``advance``."""
        self._check()
        self._begin()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any) -> None:
        try:
            self._stack.__exit__(kind, error, trace)
        finally:  # The files are told first, because nothing may run in this process afterwards.
            if error is not None and self._connected:
                self._report(finished=False)
                self.backend.fail(error)

    def _check(self) -> bool:
        """Check backend and folder, and return whether there is anything to run."""
        ways = [*self._ways, *self.backend.ways(self.plan)]
        if self.files is None:
            ways.append(NO_FOLDER)
        resumes = bool(self.states or (self.files and self.files.resume))

        def check_here() -> int:
            check(self.plan, ways, resumes)
            self.backend.open(self.plan)
            return self.files.find_last_start() if self.files else 0

        _, last_starts = self.backend.gather_results(check_here)
        return self.files is None or self.files.check(self.backend, self, max(last_starts))

    def _begin(self, with_twin: bool = False) -> None:
        """Load or make the states, open the files, connect to the other processes, and evaluate the start."""
        files = self.files
        given = self.states
        if files and files.resume and not given:
            given = self.backend.together(lambda: files.load(self.nodes))
        self._nodes = {node.view.rank: node for node in self.nodes}
        if files and files.resume:
            saved = {state.view.rank: state.model for state in given}
            self.nodes[0].algorithm._resume(saved, self.backend.gather_hashes)
        if files:
            self._open(files)
        for observer in self._observers:
            observer.on_begin()
        self._tell_notes()
        for observer in self._observers:
            self._stack.callback(observer.close)
        if with_twin and (not given or (files and files.resume)):
            self._twin = SilentTwin(self, self.backend, round_of(given) if given else 0)
            self._stack.callback(self._twin.leave)
        self._connected = True
        self._screen_watch = ScreenWatch(self.plan, self.nodes, round_of(given) if given else 0)
        self._deaths = Deaths(self.plan, self.backend, files)
        self.states = self._deaths.prepare(given or start_nodes(self.nodes))
        self.backend.connect(self, self.states, self._stack)
        if self._twin:
            self._twin.connect()
        if self._signals and self.backend.handles_signals:
            self._stack.enter_context(self.backend.signals)
        if not given:
            self.evaluate(self.states)
        elif not files:
            self._remember(Evaluation(self.nodes, self.states))

    def _tell_notes(self) -> None:
        """Tell the user what the plan has noted about the data and the settings."""
        if self.backend.first and (corrected := correction(self.plan, self.nodes[0])):
            self.tell(corrected, warning=True, urgent=True)
        of_graph_file = getattr(self.plan.topology.given, "graph", {}).get("as_read")
        for note in filter(None, [of_graph_file, *self.plan.pool.notes[:-1], describe_target(self.plan)]):
            self.tell(note)
        for warning in (*self.plan.warnings, *self.plan.data_warnings()):
            self.tell(warning, warning=True)
        # Private notes are for the sites of this process. If the output leaves the machine, it says where they are.
        ranks = [node.view.rank for node in self.nodes]
        notes = self.plan.private_notes(ranks)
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
        _, last_starts = self.backend.gather_results(files.find_last_start)
        files.check(self.backend, self, max(last_starts))
        self._open(files)
        files.on_evaluation(Evaluation(self.nodes, starts))

    def advance(self, until: int) -> None:
        """Play rounds until that many are done, the method terminates, or the run is stopped."""
        every = self.plan.config.checkpoint_every
        while self.round < until and not (self.backend.signal or self._deaths.stops):
            end = next_checkpoint(self.round, every, until)
            self.backend.signals.set_stop(end)
            self.states = self._deaths.sound(self.backend.play(self.states))
            if every and self.round % every == 0:
                self.save(self.states)
            if self.round < end or have_terminated(self.nodes, self.states):
                break

    def finish(self) -> Outcome:
        """Write the last files, take leave of the other processes, and return the outcome."""
        if self._find_reason() == "signal" and not self._deaths.stops:
            self.states = self._deaths.sound(self.backend.stop_together(self.states))
        reason = self._find_reason()
        is_finished = reason not in ("signal", "left")
        ending = ""
        influences = {}
        if self._twin and reason in ("rounds", "goal"):
            if self.files:
                self.files.add_final(self._twin.pack(self.round, is_final=True))
            influences = self._twin.finish(self.states)
        if neglect := self._screen_watch.describe_neglect(self.round):
            self.tell(neglect, warning=True)
            self.note(Kind.UNASKED.value)
        if events := self.backend.timeline():
            self.note("timeline", **events)
        if is_finished:
            if self._finish_models() or self._deaths.stops:
                self._evaluate(self.states, is_last=True)
            self._deaths.report(self, self.states)
            if self.files:
                self.files.finish(self.states, influences)
            ending = "" if reason == "death" else self._tell_goal()
        else:
            self._stop(Signals(self.backend.signal).name if self.backend.signal else "")
        if self._twin:
            self._twin.leave()
        self._report(is_finished)
        self.backend.leave(self.states)
        missed = ending if self.plan.config.stop and reason != "goal" else ""
        history = self._history.arrays() if self._history else {}
        folder = self.files.folder if self.files else None
        outcome = Outcome(
            self.states, history, tuple(self.warnings), reason, self.round, ending, missed, self.backend.signal, folder
        )
        return outcome._replace(cut_off=self._is_cut_off(), influences=influences)

    def _finish_models(self) -> bool:
        """Personalise the models if the run has ended before its last round, and return whether any has changed."""
        if not self.plan.config.personalise:
            return False
        models = [
            node.algorithm._finish(state.model, node.task) for node, state in zip(self.nodes, self.states, strict=True)
        ]
        pairs = list(zip(self.states, models, strict=True))
        if all(state.model is model for state, model in pairs):
            return False
        self.states = [state._replace(model=model) for state, model in pairs]
        return True

    def _report(self, finished: bool) -> None:
        """Tell the backend what has become of this process; ``finished``: it has written its models."""
        view = self.nodes[0].view
        neighbours = sorted({*view.sources, *view.targets})
        gaps = find_gaps(self._edge_events, self.round if finished else inf)
        unwritten = bool(self.files and self.files.unwritten)
        self.backend.report(Site(view.rank, "", neighbours, gaps, finished, unwritten))

    def _is_cut_off(self) -> bool:
        """Return whether an edge between honest ranks has fallen silent and was not made again."""
        byzantine = self.plan.byzantine
        if all(node.view.rank in byzantine for node in self.nodes):
            return False
        gaps = find_gaps(self._edge_events, self.round) if self._edge_events else []
        return any(gap.end is None and gap.kind == Kind.SILENCE and gap.neighbour not in byzantine for gap in gaps)

    @property
    def halted(self) -> bool:
        """Whether the run cannot go on without a rank that it has lost."""
        return self._find_reason() == "death"

    def _find_reason(self) -> Reason:
        if not self.backend.signal and self._deaths.has_halted(self.states):
            return "death"
        if have_terminated(self.nodes, self.states):
            return "goal"
        if self.round >= self.plan.config.rounds:
            return "rounds"
        if self.backend.signal:
            return "signal"
        if self.backend.abandoned:
            return "left"
        return "time" if self.plan.config.seconds else "rounds"

    def _stop(self, signal: str) -> None:
        """Save the states, or the work since the last checkpoint would be lost."""
        resumable = VIRTUAL_CLOCK not in self.backend.ways(self.plan)
        if resumable:
            self.save(self.states)
        if self.files:
            self.files.stop(self.states, signal)
            if resumable and self.backend.first and self.backend.says_stop:
                self.tell(self.backend.describe_stop(self.round), urgent=True)

    def _tell_goal(self) -> str:
        """Tell and return how near the run came to its goal, where it has one."""
        algorithm = self.nodes[0].algorithm
        model = self.states[0].model
        bound = algorithm.optimality_gap(model)
        done = algorithm.done(model)
        if bound is None:
            near = algorithm.ending(model)
        elif isfinite(bound):
            # The models have moved since, and not every method lowers the objective in every round.
            near = f"the optimality gap {'is' if done else 'of earlier models is'} at most {bound:.3g}"
        else:
            near = "no bound on the optimality gap is known"
        if not near:
            return ""
        text = f"{'stopped after' if done else 'did not terminate within'} {self.round} rounds: {near}"
        self.tell(text)
        return text

    def _report_ending(self, outcome: Outcome) -> Outcome:
        """Tell what the honest ranks have reached, once all processes have written their files."""
        if outcome.stopped or (self.files and not (self.backend.first and self.backend.closes)):
            return outcome
        from dmtl.results.ending import Ending, judge_losses, read_ending  # Other processes need not load it.

        plan = self.plan
        if self.files:
            ending = read_ending(
                self.files.folder, plan.topology.size, plan.byzantine, plan.last_third, minimises(plan)
            )
        elif minimises(plan):
            keys = ("stream", "start_from", "rounds", "personalise", "stop", "tune")
            settings = {key: getattr(plan.config, key) for key in keys}
            whole = outcome.round == plan.config.rounds
            losses = (self._first_losses, self._earlier_losses, self._last_losses)
            ending = judge_losses(settings, *losses, whole and bool(plan.last_third), whole * self._earlier_round)
        else:
            ending = Ending()
        for text, warning in ending.lines():
            self.tell(text, warning)
        unconverged = outcome.unconverged or ending.unconverged
        return outcome._replace(warnings=tuple(self.warnings), unconverged=unconverged, falling=ending.falling)

    def claim(self) -> None:
        """Take the run folder, if there is one."""
        if self.files:
            self.files.claim(self.backend)

    def evaluate(self, states: States) -> None:
        """Pass the models of some nodes to the observers; raise DivergedError if a loss grows without bound."""
        if not self._deaths.stops:  # Otherwise the states are of a round in which a message was missing.
            self._evaluate(states)

    def _evaluate(self, states: States, is_last: bool = False) -> None:
        nodes = self.nodes if len(states) == len(self.nodes) else [self._nodes[state.view.rank] for state in states]
        if self._growth and not all(node.task.has_news for node in nodes):  # A user's loop has logged nothing.
            states = [state for node, state in zip(nodes, states, strict=True) if node.task.has_news]
            nodes = [self._nodes[state.view.rank] for state in states]
        if not nodes:
            return
        evaluation = Evaluation(nodes, states, self.backend.clocks(states))
        if self.plan.config.curve_rows:
            from dmtl.runtime._sampled_evaluation import SampledEvaluation  # Other runs need not load it.

            evaluation = SampledEvaluation(nodes, states, evaluation.clocks, self.plan, is_last)
        elif all(node.algorithm._keeps_model for node in nodes):
            evaluation.reuse(self._last_evaluation)
            self._last_evaluation = evaluation
        for observer in self._observers:
            observer.on_evaluation(evaluation)
        self._remember(evaluation)

    def _remember(self, evaluation: Evaluation) -> None:
        """Check the losses against the earlier ones, and keep those that the ending needs."""
        # An attack may drive the method's models away, and the last step then returns to the rank's own rows.
        survives_growth = self.plan.config.personalise and self.plan.byzantine
        for index, (node, loss) in enumerate(zip(evaluation.nodes, evaluation.losses, strict=True)):
            rank = node.view.rank
            if rank not in self._growth:
                self._growth[rank] = Growth(node.algorithm, self.plan.config.rounds)
            if not (self._growth[rank].is_calm(loss) or survives_growth):
                self._growth[rank].check(evaluation.states[index], loss)
            if rank not in self.plan.byzantine:
                self._first_losses.setdefault(rank, float(loss))
                self._last_losses[rank] = float(loss)
                if evaluation.round <= (self.plan.last_third or 2 * self.plan.config.rounds // 3):
                    self._earlier_round = evaluation.round
                    self._earlier_losses[rank] = float(loss)

    def save(self, states: States) -> None:
        """Write a checkpoint, if there is a folder."""
        if self.files:
            self.files.save(states, self._twin.pack(round_of(states)) if self._twin else ())

    def note(self, event: str, about: Collection[int] | None = None, **values: Any) -> None:
        """Write an event, if there is a folder; see ``Run.note``."""
        if event == "lost":
            values |= {"why": str(values["why"]), "kind": find_kind(values["why"]).value}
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
            observer.on_message(Message(text, warning, urgent))
