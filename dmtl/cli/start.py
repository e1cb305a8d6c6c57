"""``dmtl run`` and ``dmtl rejoin``: choose the backend, run with files and signals, and print the run's messages."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec

from dmtl.cli._console import print_notice
from dmtl.core.errors import DmtlError, ResultsError
from dmtl.formats._run_files import choose_files
from dmtl.formats.releases import name_release
from dmtl.inputs.kinds import Change, Kind, drop_remedy, find_kind, get_brief, get_remedy, tag_sentence
from dmtl.inputs.text import add_nodes
from dmtl.mpi.backend import MpiBackend
from dmtl.mpi.world import find_simulator_transport, is_rank
from dmtl.network.generators.common import name_nodes
from dmtl.planner.checked_run import warn_of_short_step
from dmtl.planner.checks.screen_checks import BEYOND_GUARANTEE
from dmtl.planner.defence.safeguard import name_defence
from dmtl.planner.derived.cut_warnings import repeats_cut, warn_of_cuts
from dmtl.planner.plan import Plan, plan_for_runner
from dmtl.results.recorder import describe_weakness
from dmtl.results.storage.new_folder import assign_new_folder
from dmtl.runtime._silence import break_silence, record_phase
from dmtl.runtime.backend import AgreedError, Backend, is_minimising_loss
from dmtl.runtime.connected import Connected
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.links.addresses import RANK_ASSIGNMENT
from dmtl.runtime.memory import keep_freed_memory
from dmtl.runtime.observers import LastSteps, Message, Observer
from dmtl.runtime.progress import Plateau, TimeLeft, describe_last_steps
from dmtl.runtime.run_files import RunFiles, RunningFiles
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from dmtl.settings.specs import find_builtin_method

Settings = Callable[[], Mapping[str, Any]]

PROGRESS_SECONDS = 5.0
"""The time between two lines of progress in a batch log."""
_MANY_ROUNDS = 1000
"""A run prints a notice if it plans more rounds than this and the user has not chosen their number."""


class Console(Observer):
    """An observer that prints the messages of a run, and its progress if no terminal shows a progress bar."""

    def __init__(self, plan: Plan, backend: Backend, quiet: bool) -> None:
        self._plan = plan
        self._nodes = name_nodes(plan.topology.given)
        self._backend = backend
        self._quiet = quiet
        self.has_advised = False
        self._advising_warning = ""
        self._total_rounds_text = "" if plan.config.stop else f" of {plan.config.rounds}"
        self._last_print_time = monotonic()
        self._time_left = TimeLeft(plan.config.rounds, bool(plan.config.stop), bool(plan.config.personalise))
        # Methods with stages leave their models as they are for many rounds, and must not be ended early.
        has_stages = plan.config.tune or plan.config.stream or plan.method.planned_rounds or plan.method.self_contained
        self._plateau = None if has_stages else Plateau(plan.topology.size, plan.byzantine)
        has_open_length = any(decision.setting == "rounds" for decision in plan.decisions)
        self._must_announce_length = has_open_length and not has_stages and plan.config.rounds > _MANY_ROUNDS

    def on_begin(self) -> None:
        """Print the ranks, the method, and the plan's notes and warnings.

        Only the first process prints, and not in quiet mode.
        """
        if self._quiet or not self._backend.first:
            return
        from dmtl.results.verdict.advice import advise_on_neural_network  # Only one rank needs these.
        from dmtl.results.verdict.opening import describe_method, describe_ranks, list_notes

        plan = self._plan
        config = plan.config
        weakness = "" if repeats_cut(plan, plan.weakness) else describe_weakness(plan)
        for text in filter(None, [describe_ranks(plan), describe_method(plan), *list_notes(plan), get_brief(weakness)]):
            print_notice(add_nodes(text, self._nodes))
        if self._must_announce_length and not config.stop:
            print_notice(
                f"this run plans {config.rounds:,} rounds so that its models can converge; --rounds sets fewer."
            )
        weaknesses = [plan.weakness, *(text for text in plan.warnings if find_kind(text) is Kind.UNBOUNDED)]
        prefix = BEYOND_GUARANTEE if any(repeats_cut(plan, text) for text in weaknesses) else ""
        warnings = [tag_sentence(Kind.OTHER, prefix + text, get_remedy(text)) for text in warn_of_cuts(plan)]
        # A better graph does not help a run that needs a screen, or another method. Its end says what does.
        lacks_screen = weakness and name_defence(plan) == "average"
        is_advised_later = lacks_screen or advise_on_neural_network(msgspec.structs.asdict(config))
        last_change = Change.METHOD if is_advised_later else Change.OTHER
        changes = {
            text: remedy.change
            for text in (*warnings, *plan.warnings)
            if (remedy := get_remedy(text)) and remedy.change <= last_change and not repeats_cut(plan, text)
        }
        self._advising_warning = min(changes, key=changes.__getitem__, default="")
        self.has_advised = any(change < Change.OTHER for change in changes.values())
        for warning in warnings:
            self.on_message(Message(warning, True, False))

    def on_message(self, message: Message) -> None:
        """Print a message of the run, in quiet mode only if it is urgent. An attacked run prints its best remedy."""
        text = message.text
        if message.urgent or not (self._quiet or repeats_cut(self._plan, text)):
            is_whole = not self._plan.byzantine or text == self._advising_warning
            print_notice(add_nodes(text if is_whole else drop_remedy(text), self._nodes), message.warning)

    def on_evaluation(self, evaluation: Evaluation) -> None:
        """Print a plain line of progress every few seconds, unless a terminal shows a progress bar.

        Also say, once each, that the run may be long and that its progress has reached a plateau.
        """
        if self._quiet or not self._backend.first:
            return
        self._time_left.update(evaluation.round, monotonic())
        if self._plateau:
            self._plateau.update(evaluation)
        progress = f"round {evaluation.round}{self._total_rounds_text}, loss {evaluation.losses[0]:.4g}"
        if evaluation.round < self._plan.config.rounds:
            record_phase(progress)  # A long silence repeats this line.
        if monotonic() - self._last_print_time <= PROGRESS_SECONDS:
            return
        self._last_print_time = monotonic()
        if self._must_announce_length and self._plan.config.stop:  # Most such runs end long before their limit.
            self._must_announce_length = False
            limit = self._plan.config.rounds
            print_notice(f"this run goes on until it converges, for up to {limit:,} rounds; --rounds sets fewer.")
        if not sys.stderr.isatty():
            print_notice(progress + self._time_left.describe())
        if self._plateau and evaluation.round < self._plan.config.rounds and (sentence := self._plateau.describe()):
            reason = " This run goes on, because its stopping rule is not yet met." if self._plan.config.stop else ""
            if not warn_of_short_step(self._plan):  # Such a run moves too slowly to tell.
                print_notice(sentence + reason)
            self._plateau = None

    def on_last_steps(self, progress: LastSteps) -> None:
        """Continue the lines of progress while the ranks personalise their models."""
        self._time_left.last_step_seconds = progress.seconds_left
        is_due = 0 < progress.done < progress.total and monotonic() - self._last_print_time > PROGRESS_SECONDS
        if is_due and not (self._quiet or sys.stderr.isatty()):
            self._last_print_time = monotonic()
            print_notice(describe_last_steps(progress))


def start_run(
    settings: Settings, quiet: bool = False, resume: str = "", suggest: Callable[[], str] = str, is_forced: bool = False
) -> int:
    """Run the experiment whose settings the function ``settings`` returns, and return the exit code.

    Messages go to standard error. ``resume`` is the folder of the run to resume, or empty for a new run. ``is_forced``
    says whether the command itself has ``--force``.

    A process that runs alone raises DmtlError. If several processes have the same error before round 0, only one prints
    it, followed by the text that ``suggest`` returns.
    """
    keep_freed_memory()  # This comes first, because it affects only later allocations.
    read_settings = settings
    raw_settings, settings = _read_settings_once(read_settings)
    backend: Connected
    if RANK_ASSIGNMENT in os.environ:
        from dmtl.runtime.tcp.backend import Launched
        from dmtl.runtime.tcp.meeting import RankAssignment

        assignment = os.environ.pop(RANK_ASSIGNMENT)  # Child processes must not inherit this variable.
        backend = Launched(msgspec.json.decode(assignment, type=RankAssignment))
    else:
        transport = raw_settings.get("transport")
        if not (is_rank(transport) or transport in ("sync", "async")):
            from dmtl.runtime.local.backend import Local
            from dmtl.runtime.local.forked import Forked, choose_process_count

            with _add_release_to_errors(resume), break_silence(print_notice, not quiet):
                plan = plan_for_runner(parse_config(settings()))
                processes = choose_process_count(plan)
                return _execute_plan(plan, Forked(processes) if processes > 1 else Local(), quiet, resume, is_forced)
        backend = MpiBackend(True, raw_settings)
    if resume:
        from dmtl.runtime._empty_hosts import SharedSettings  # A new run need not load this module.

        shared_settings = SharedSettings(Path(resume), backend, is_forced)
        is_forced = shared_settings.is_forced
        if shared_settings.is_needed:

            def settings() -> Mapping[str, Any]:
                shared_settings.write()
                return read_settings()

    try:
        with _add_release_to_errors(resume), break_silence(print_notice, backend.first and not quiet):
            code = _execute_plan(
                backend.plan_together(lambda: parse_config(settings())), backend, quiet, resume, is_forced
            )
    except AgreedError as error:
        if str(error):
            print_notice(f"error: {error}{suggest() if isinstance(backend, MpiBackend) else ''}")
        code = error.exit_code
    backend.exit(code)
    return code


def _name_other_release(folder: str) -> str:
    """Return a phrase for the release that last started the run in a folder, or an empty string if this one did."""
    with suppress(ResultsError):
        if (files := choose_files(Path(folder))).is_of_other_release:
            return name_release(files.latest_version)
    return ""


@contextmanager
def _add_release_to_errors(resume: str) -> Iterator[None]:
    """Let an error name the release that can finish the run in the folder ``resume``, unless this one has begun."""
    try:
        yield
    except DmtlError as error:
        if resume and str(error) and (release := _name_other_release(resume)):
            error.args = (f"{error} The run is unchanged, and can be finished by {release}, which began it.",)
        raise


def _read_settings_once(settings: Settings) -> tuple[Mapping[str, Any], Settings]:
    """Read the settings, and return them with a function that returns them again.

    If reading fails, the returned settings hold only the transport, and the function raises the error.
    """
    try:
        raw_settings = settings()
    except DmtlError as error:
        failure = error

        def raise_failure() -> Mapping[str, Any]:
            raise failure

        return {"transport": find_simulator_transport(sys.argv)}, raise_failure
    return raw_settings, lambda: raw_settings


def _execute_plan(plan: Plan, backend: Backend, quiet: bool, resume: str, is_forced: bool) -> int:
    """Run a plan on a backend, write its files, print the closing lines, and return the exit code."""
    if isinstance(backend, MpiBackend) or not isinstance(
        backend, Connected
    ):  # Sites share no disk to find a free folder on.
        plan = assign_new_folder(plan, backend.gather, backend.first)
    files = RunFiles(plan, Path(resume) if resume else None, is_forced=is_forced)
    console = Console(plan, backend, quiet)
    outcome = Runner(plan, backend, [console], files=files, signals=True, progress=not quiet).run(judge=False)
    if backend.first and backend.closes and not outcome.stopped:
        from dmtl.cli._closing import print_closing_lines  # Other processes need not load these.
        from dmtl.results.verdict.ending import Ending, read_ending

        ending = Ending()
        if not quiet:
            ending = read_ending(
                files.folder, plan.topology.size, plan.byzantine, plan.last_third, is_minimising_loss(plan)
            )
        print_closing_lines(files.folder, find_builtin_method(plan.method), ending, quiet, console.has_advised)
    return outcome.exit_code


def rejoin_run(settings: Mapping[str, Any], rank: int, quiet: bool) -> int:
    """Run one rank of the run with these ``settings``, whose other ranks are running; return the exit code."""
    from dmtl.runtime.tcp.backend import Rejoining

    if release := _name_other_release(settings["out"]):
        raise ResultsError(
            f"{release} began the run in {settings['out']}, and all its ranks must follow the same rules. Rejoin with "
            "that release, or stop the job and resume it as a whole."
        )
    backend = Rejoining(parse_config(settings), rank)
    plan = backend.plan
    state = backend.state
    files = RunningFiles(plan, state.view.round)
    console = Console(plan, backend, quiet)
    runner = Runner(plan, backend, [console], files=files, states=[state], signals=True, progress=not quiet)
    return runner.run().exit_code
