"""Parallel computation of a study's runs in worker processes. A finished run is never computed again.

Theory of operation
-------------------
The parent plans its combinations first, so that impossible ones cost nothing. Workers start once and take run after
run; a run gets one core and its results are bitwise equal to those of ``dmtl run``. The parent appends the results of
each run as one line, named by a digest of all its settings. So a study that was killed resumes where it stopped, and
one with a further value or seed computes only the new runs.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, wait
from concurrent.futures.process import BrokenProcessPool
from functools import partial
from numbers import Real
from pathlib import Path
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, getrusage
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import TYPE_CHECKING, Any, NamedTuple

from dmtl._inputs.files import open_regular
from dmtl._inputs.kinds import Kind, find_kind, tag_sentence
from dmtl.core.errors import ConfigError, DivergedError, TransportError
from dmtl.experiment.families import is_screened_variant
from dmtl.formats._reading import skip_if_absent
from dmtl.results._limited_counts import LIMITED_SHARE, describe_limited_predictions
from dmtl.results.folder import to_json_value, translate_write_errors
from dmtl.study._comparison import NO_OUTLINE, Outline, outline_run
from dmtl.study._metrics import hash_graph, measure_minority_share, measure_ranks
from dmtl.study._workers import start_workers

if TYPE_CHECKING:
    from dmtl.core.node import Node
    from dmtl.experiment.config import Config
    from dmtl.experiment.plan import Plan
    from dmtl.results._defence import MessageUse

__all__ = [
    "RUNS_FILE",
    "Done",
    "Run",
    "compute_and_store_runs",
    "compute_run_key",
    "describe_weakness",
    "estimate_cost",
    "is_machine_fault",
    "read_stored_runs",
    "run_on_mpi",
    "run_once",
    "show_progress",
]

RUNS_FILE = "runs.jsonl"
"""The file in the folder of a study that has a line for each run."""
QUEUED_RUNS_PER_WORKER = 3
"""The number of runs that are submitted to each worker at a time."""
_SECONDARY_ERRORS = ("RevokedError", "TransportError", "AgreedError")
_MACHINE_FAULT = re.compile(r"(Results|Unreadable|\w*Memory|Import|ModuleNotFound)Error: |\w+: \[Errno ")
"""The beginning of an error in a rank's log that ``is_machine_fault`` would accept."""
_Events = defaultdict[str, dict[int, dict[str, Any]]]
"""The last event of each kind, by its kind and its rank."""
_RESTART_ADVICE = "Start the study again; the runs that are done stay."


class Done(NamedTuple):
    """The results of one run."""

    key: str
    """The digest of its settings."""
    rows: list[dict[str, Any]]
    """The number, task, role (Byzantine or not) and metrics of each rank.

    The list is empty if the run has diverged or failed.
    """
    why: str = ""
    """The reason why the run has no results, or an empty string."""
    warnings: Sequence[str] = ()
    weakness: str | None = None
    """The reason why its defence did not bound the attack, or else empty. Releases up to 0.6.0 stored none."""
    following: Sequence[Mapping[str, float]] = ()
    """The metrics of how far each honest rank's neural network has followed its neighbours, if the method has them."""
    is_judged_whole: bool = True
    """Whether the ``weakness`` is about the whole run. Releases up to 0.7.0 checked only single rounds."""
    is_variant: bool = False
    """Whether its penalty ran as the screened variant."""
    unconverged: bool = False
    """Whether the run reported that more rounds would change its models. Releases up to 0.8.0 did not record this."""
    taken: Outline = NO_OUTLINE
    """The settings of its plan, with the rounds that it took. Releases up to 0.8.0 did not record them."""
    graph: str = ""
    """A digest of its graph. Releases up to 0.10.0 recorded neither this field nor the next two."""
    isolated: int = 0
    """The number of its honest ranks that used no honest message in any logged round."""
    minority_share: float | None = None
    """The share of its test rows outside the most frequent class, or None if the targets are not classes."""

    @property
    def kinds(self) -> list[Kind]:
        """The kind of the failure in ``why``, followed by the kind of each warning."""
        return [*map(find_kind, (self.why, *self.warnings))]

    @property
    def has_failed(self) -> bool:
        """Whether it was refused, or ended with an error other than divergence."""
        return not self.rows and Kind.DIVERGED not in self.kinds


Run = Callable[[str, Mapping[str, Any]], Done]
"""A function that computes a run from its key and its settings. Other processes must be able to import it."""


def compute_run_key(raw_config: Mapping[str, Any]) -> str:
    """Return a digest of everything that can change a run's result: its settings and the files that they name."""
    from dmtl.experiment.config import get_true_format, hash_config, is_stated, parse_config, select_result_settings
    from dmtl.legacy._defence_rules import choose_defence_rules
    from dmtl.study._files import hash_files

    config = parse_config(raw_config)
    text = hash_config(config)
    if (
        is_stated(config, "held_out")
        and not config.held_out
        and choose_defence_rules(get_true_format(config)).honours_held_out
    ):
        text += " no held-out rows"  # The same value, left open, allows the planner to hold rows out.
    return hashlib.sha256(text.encode() + hash_files(select_result_settings(config))).hexdigest()


def describe_weakness(plan: Plan) -> str:
    """Return the reason why a run's defence does not bound its attack, in the words of the run's report.

    The result is empty if there is no attack, or if it is bounded or has no way to act.
    """
    from dmtl.results.recorder import describe_defence

    notes = describe_defence(plan).values() if plan.byzantine else ()
    return next((note["weakness"] for note in notes if note.get("weakness") and not note["powerless"]), "")


def run_once(key: str, raw_config: Mapping[str, Any], study: Path | None = None) -> Done:
    """Compute all ranks of one run in this process, and return its results.

    ``key`` is the digest of the run. If ``study`` is given, the run's curves are stored in that folder. A run that
    diverges or is refused returns no rows, and has the reason in ``why``; ``_record_error`` decides on other errors.
    """
    from dmtl.experiment.config import parse_config
    from dmtl.experiment.plan import plan_for_runner
    from dmtl.results._defence import tally_message_use
    from dmtl.results._following import collect_following_metrics, describe_following
    from dmtl.results.recorder import collect_diagnostics
    from dmtl.runtime.evaluation import Evaluation
    from dmtl.runtime.runner import Runner
    from dmtl.study._plots.course import CourseLog, MessageLog

    start_time = perf_counter()
    warnings: list[str] = []
    weakness = ""
    course_log = None
    try:
        plan = plan_for_runner(parse_config(raw_config))
        weakness = describe_weakness(plan)
        course_log = CourseLog(plan)
        message_log = MessageLog(plan)
        runner = Runner(plan, observers=[course_log, message_log] if study else [message_log], progress=False)
        warnings = runner.warnings
        outcome = runner.run()
    except DivergedError as error:
        if study and course_log:
            course_log.build_course().write(study, key)
        return Done(key, [], tag_sentence(Kind.DIVERGED, f"diverged: {error}"), warnings, weakness)
    except Exception as error:
        return _record_error(Done(key, [], "", warnings, weakness), error, study)
    seconds = perf_counter() - start_time
    rows = []
    last_evaluation = Evaluation(runner.nodes, outcome.states)
    if (
        course_log.last_evaluation
        and course_log.last_evaluation.nodes is last_evaluation.nodes
        and course_log.last_evaluation.round == plan.config.rounds
    ):
        last_evaluation = course_log.last_evaluation
    observations = {
        node.view.rank: observation
        for node, observation in zip(last_evaluation.nodes, last_evaluation.map_nodes(collect_diagnostics), strict=True)
    }
    extra_metrics = measure_ranks(plan, last_evaluation.nodes, last_evaluation.states, observations)
    for node, state, metrics in zip(
        last_evaluation.nodes, last_evaluation.states, last_evaluation.numbers, strict=True
    ):
        rank, rounds = state.view.rank, state.view.round
        facts = {"rank": rank, "task": plan.label(rank), "byzantine": rank in plan.byzantine, "rounds": rounds}
        all_metrics = {**metrics, **node.algorithm.metrics(state.model, state.view), **extra_metrics[rank]}
        scalars = {name: value for name, value in all_metrics.items() if isinstance(value, Real) and name not in facts}
        rows.append(to_json_value({**facts, **scalars, "bytes": node.bytes_sent(rounds), "seconds": seconds}))
    if study:
        course_log.build_course().write(study, key)
    following_metrics = collect_following_metrics(last_evaluation.nodes, last_evaluation.states, plan.byzantine)
    _, following_warning = describe_following(rank.get for rank in following_metrics)
    limited_tests_warning = describe_limited_predictions(row.get(LIMITED_SHARE) for row in rows if not row["byzantine"])
    warnings = [
        *dict.fromkeys(filter(None, [*outcome.warnings, outcome.unconverged, following_warning, limited_tests_warning]))
    ]
    result = Done(
        key, rows, "", warnings, weakness, following_metrics, is_variant=is_screened_variant(plan.config.algorithm)
    )
    result = _add_evidence(result, plan, last_evaluation.nodes, tally_message_use(plan, message_log.rounds))
    is_unconverged = bool(outcome.unconverged or outcome.falling) or Kind.UNFINISHED in result.kinds
    return result._replace(
        unconverged=is_unconverged,
        taken=outline_run(plan, last_evaluation.nodes, last_evaluation.states, outcome.round),
    )


def _add_evidence(run: Done, plan: Plan, nodes: Sequence[Node], message_use: MessageUse) -> Done:
    """Return the run with its graph's digest, its count of isolated ranks and its share of minority classes.

    A warning is added if no valid message of an attacker reached an honest rank, unless all attackers are meant to be
    silent. A table uses all this to judge whether the run tested its settings.
    """
    from dmtl.attacks.silent import Silent

    warnings = [*run.warnings]
    is_silence_intended = all(isinstance(faults.attack, Silent) for faults in plan.byzantine.values())
    if message_use.is_attack_unheard and not is_silence_intended and Kind.POWERLESS not in run.kinds:
        text = "the attack had no way to act: no valid message of it reached an honest rank in any logged round."
        warnings.append(tag_sentence(Kind.POWERLESS, text))
    minority_share = measure_minority_share(plan, nodes)
    return run._replace(
        warnings=warnings, graph=hash_graph(plan), isolated=message_use.isolated, minority_share=minority_share
    )


def is_machine_fault(error: BaseException) -> bool:
    """Return whether an error comes from a file, a lack of memory or a missing package.

    The same settings may run once that is mended, so it must not be stored as their result.
    """
    cause = error.__cause__ or (error.__context__ if error.__suppress_context__ else None)
    return isinstance(error, OSError | MemoryError | ImportError) or (cause is not None and is_machine_fault(cause))


def _record_error(run: Done, error: Exception, study_folder: Path | None) -> Done:
    """Return the run with the text of the ``error`` as the reason why it has no results.

    A fault of the machine is raised again. So is any error other than ConfigError if there is no study folder.
    """
    if is_machine_fault(error):
        raise error
    if isinstance(error, ConfigError):
        return Done(run.key, [], tag_sentence(find_kind(error.args[0]), str(error)))
    if study_folder is None:
        raise error
    return run._replace(why=f"{type(error).__name__}: {error}")


def run_on_mpi(key: str, raw_config: Mapping[str, Any], study: Path | None = None) -> Done:
    """Compute one run as a job of MPI ranks on this machine. Some ranks may have no results, as after an attack.

    Raises TransportError if the job could not start or was killed, which says nothing about the run.
    """
    from dmtl.experiment._defence.cut_warnings import warn_of_cuts
    from dmtl.experiment.config import parse_config
    from dmtl.experiment.plan import plan_for_runner
    from dmtl.results.files import read_events, read_rank_logs
    from dmtl.results.report.reader import read_run
    from dmtl.runtime.mpi.local_job import build_job_environment, build_mpirun_command
    from dmtl.study._plots.course import read_course

    config = parse_config(raw_config)
    try:
        plan = plan_for_runner(config)
        nodes = [plan.node(rank) for rank in range(plan.topology.size)]
    except Exception as error:
        return _record_error(Done(key, []), error, study)
    run = Done(key, [], "", [*warn_of_cuts(plan), *plan.warnings, *plan.data_warnings()], describe_weakness(plan))
    with TemporaryDirectory(prefix="dmtl-") as folder:
        settings_path = Path(folder, "settings.toml")
        run_folder = Path(folder, "run")
        settings_path.write_text(_format_stated_settings(config), encoding="utf-8")
        job = build_mpirun_command(
            len(nodes), ["-m", "dmtl", "run", "--config", str(settings_path), "--trust-code", "--out", str(run_folder)]
        )
        process = subprocess.run(
            job, env=build_job_environment(), capture_output=True, text=True, errors="replace", check=False
        )
        events: _Events = defaultdict(dict)
        for rank, log in read_rank_logs(run_folder).items() if run_folder.exists() else ():
            for event in read_events(log)[0]:
                events[event["event"]][rank] = event
        if study and events["round"]:
            read_course(read_run(run_folder)).write(study, key)
        if events["end"] and process.returncode != DivergedError.exit_code:
            return _read_results(run, plan, nodes, run_folder, events)
    return run._replace(why=_explain_failure(process, events))


def _format_stated_settings(config: Config) -> str:
    """Return the settings that the user has stated, and the version of the format, as TOML.

    A file with all settings could not distinguish a stated default from a setting that is left to the planner.
    """
    import tomli_w

    from dmtl.experiment.config import is_stated, to_toml

    settings = tomllib.loads(to_toml(config))
    return tomli_w.dumps({key: value for key, value in settings.items() if key == "format" or is_stated(config, key)})


def _read_results(run: Done, plan: Plan, nodes: Sequence[Node], folder: Path, events: _Events) -> Done:
    """Return the run with the metrics and warnings that its MPI job has left in ``folder`` and in the ``events``."""
    from dmtl.algorithms.wrappers import regrouped
    from dmtl.results._defence import read_message_use
    from dmtl.results._following import FOLLOWING_METRICS
    from dmtl.results._model.flagged import describe_flagged, read_model_summary
    from dmtl.results._sites import list_site_warnings
    from dmtl.results.checkpoints import Saved
    from dmtl.results.ending import read_ending
    from dmtl.runtime.backend import is_minimising_loss

    rows: list[dict[str, Any]] = []
    for rank in sorted({*events["round"], *plan.byzantine}):  # A dead attacker still counts in the Byzantine share.
        last_event = events["round"].get(rank, {})
        metrics = {name: value for name, value in last_event.items() if isinstance(value, float | int | None)}
        facts = {"rank": rank, "task": plan.label(rank), "byzantine": rank in plan.byzantine}
        rows.append(facts | ({"rounds": metrics.pop("round")} if last_event else {}) | metrics)
    rounds = max(end["round"] for end in events["end"].values())
    finished_nodes = [nodes[rank] for rank in events["end"]]
    checkpoints = Saved(folder)
    states = [checkpoints.load(nodes[rank], end["round"]) for rank, end in events["end"].items()]
    extra_metrics = measure_ranks(plan, finished_nodes, states, events["round"])
    rows = [to_json_value(row | extra_metrics.get(row["rank"], {})) for row in rows]
    if any(isinstance(state.model, regrouped.State) for state in states):  # The method has started again, or halted.
        states = []
    ending = read_ending(folder, len(nodes), plan.byzantine, plan.last_third, is_minimising_loss(plan))
    unfinished_warning = ""
    if events["halted"]:
        unfinished_warning = f"the run has stopped after {rounds} rounds, because a rank went missing."
    elif plan.config.stop and not (
        finished_nodes[0].algorithm.done(states[0].model) if states else rounds < plan.config.rounds
    ):
        unfinished_warning = f"did not terminate within {rounds} rounds: --stop {plan.config.stop} was not reached."
    warnings = [
        *run.warnings,
        *list_site_warnings(folder),
        *ending.sites,
        ending.risen or ending.unconverged,
        unfinished_warning,
    ]
    warnings += describe_flagged(read_model_summary(folder, plan.config.algorithm["name"]))
    if events[Kind.UNASKED]:
        warnings.append(
            tag_sentence(Kind.UNASKED, "the screen had no effect: the method never called mix() or mix.trust().")
        )
    following_rows = [row for row in rows if row.keys() >= set(FOLLOWING_METRICS) and not row["byzantine"]]
    run = run._replace(
        rows=rows,
        warnings=[*dict.fromkeys(filter(None, warnings))],
        following=[{name: row[name] for name in FOLLOWING_METRICS} for row in following_rows],
        is_variant=is_screened_variant(plan.config.algorithm),
        unconverged=bool(unfinished_warning or ending.unconverged or ending.falling) or Kind.UNFINISHED in run.kinds,
        taken=outline_run(plan, finished_nodes, states, rounds),
    )
    return _add_evidence(run, plan, nodes, read_message_use(folder))


def _explain_failure(process: subprocess.CompletedProcess[str], events: _Events) -> str:
    """Return the reason why an MPI job has no results. Raise TransportError if the machine is at fault."""
    # One failure makes the other ranks fail too. A job that ends before it has a folder can only print its error.
    errors = sorted(
        (event["error"] for event in events["failed"].values()), key=lambda error: error.startswith(_SECONDARY_ERRORS)
    )
    errors += re.findall(r"(?m)^dmtl: error: (.*)", process.stderr)
    exit_code = process.returncode
    if exit_code == DivergedError.exit_code:
        return tag_sentence(Kind.DIVERGED, f"diverged: {next(iter(errors), '').removeprefix('DivergedError: ')}")
    if fault := next(filter(_MACHINE_FAULT.match, errors), ""):
        raise TransportError(f"the MPI job of a run failed with {fault.rstrip('.')}. {_RESTART_ADVICE}")
    is_killed = not 0 <= exit_code <= 128
    if not is_killed and (events["round"] or events["failed"] or (errors and exit_code == ConfigError.exit_code)):
        return str(next(iter(errors), f"the job ended with {exit_code}"))
    # Open MPI frames its messages with lines of dashes, which are skipped.
    text_lines = [line.strip() for line in process.stderr.splitlines() if re.search(r"\w", line)]
    reason = next(iter(errors), " ".join(text_lines[:3]).partition(". ")[0] or "it gave no reason")
    raise TransportError(
        f"the MPI job of a run {'was killed' if is_killed else 'could not start'} (exit code {exit_code}): "
        f"{reason.rstrip('.')}. Check the machine with 'mpirun -n 2 dmtl doctor'. {_RESTART_ADVICE}"
    )


def estimate_cost(pending_runs: Mapping[str, Mapping[str, Any]], jobs: int, run: Run) -> tuple[float, int]:
    """Estimate the seconds that all runs will take, and a worker's peak memory in bytes, from a sample of the runs."""
    sample = dict(list(pending_runs.items())[:: max(1, len(pending_runs) // (3 * jobs))])
    costs = [result.rows[0] for result in _compute_runs(sample, jobs, partial(_measure_cost, run))]
    seconds = sum(cost["seconds"] for cost in costs) / len(costs) * len(pending_runs) / min(jobs, len(pending_runs))
    return seconds, max(cost["peak"] for cost in costs)


def _measure_cost(run: Run, key: str, raw_config: Mapping[str, Any]) -> Done:
    """Compute a run, and return a result with only its seconds and the peak memory of its process in bytes."""
    start_time = perf_counter()
    run(key, raw_config)
    unit = 1 if sys.platform == "darwin" else 1024
    peak_bytes = max(getrusage(usage_scope).ru_maxrss for usage_scope in (RUSAGE_SELF, RUSAGE_CHILDREN)) * unit
    return Done(key, [{"seconds": perf_counter() - start_time, "peak": peak_bytes}])


def read_stored_runs(folder: Path) -> dict[str, Done]:
    """Return the runs that all jobs of an array have stored in a folder, by their keys. Truncated lines are skipped."""
    runs_by_key = {}
    for file in sorted(folder.glob("runs*.jsonl")):
        lines: list[bytes] = []
        with skip_if_absent(file), open_regular(file) as stream:
            lines = stream.readlines()
        for line in lines:
            try:
                record = dict(json.loads(line))
                kinds = record.pop("kinds", ())
                run = Done(**{"is_judged_whole": False, **record})
                if kinds:
                    reason, *warnings = map(tag_sentence, map(Kind, kinds), (run.why, *run.warnings))
                    run = run._replace(why=reason, warnings=warnings)
            except (ValueError, TypeError):
                continue
            runs_by_key[run.key] = run
    return runs_by_key


def compute_and_store_runs(
    pending_runs: Mapping[str, Mapping[str, Any]],
    folder: Path,
    jobs: int,
    file_name: str = RUNS_FILE,
    run: Run = run_once,
) -> Iterator[Done]:
    """Compute the pending runs with ``run`` on ``jobs`` processes. Append each result to a file, and yield it."""
    with translate_write_errors(folder):
        folder.mkdir(parents=True, exist_ok=True)
        is_truncated = (folder / file_name).exists() and not (folder / file_name).read_bytes().endswith(b"\n")
        file = (folder / file_name).open("a", encoding="utf-8")
    with file:
        if is_truncated:
            file.write("\n")
        for result in _compute_runs(pending_runs, jobs, run):
            with translate_write_errors(folder):
                file.write(json.dumps(result._asdict() | {"kinds": result.kinds}) + "\n")
                file.flush()
            yield result


def _compute_runs(pending_runs: Mapping[str, Mapping[str, Any]], jobs: int, run: Run) -> Iterator[Done]:
    """Yield the results of the pending runs as they finish, using worker processes if ``jobs`` exceeds 1."""
    if jobs == 1:
        yield from map(run, pending_runs, pending_runs.values())
        return
    with start_workers(jobs, _initialise_worker) as workers:
        remaining_runs, active_futures = iter(pending_runs.items()), set()
        try:
            while True:
                for key, raw_config in remaining_runs:
                    active_futures.add(workers.submit(_run_unless_orphaned, run, os.getpid(), key, raw_config))
                    if len(active_futures) >= QUEUED_RUNS_PER_WORKER * jobs:
                        break
                if not active_futures:
                    return
                finished_futures, active_futures = wait(active_futures, return_when=FIRST_COMPLETED)
                # Results are yielded before any error is raised.
                for future in sorted(finished_futures, key=lambda future: future.exception() is not None):
                    yield future.result()
        except BrokenProcessPool:
            raise TransportError(
                f"a worker process of the study was killed, perhaps for lack of memory, which fewer --jobs than {jobs} "
                f"would save. {_RESTART_ADVICE}"
            ) from None
        except BaseException:  # Do not wait for runs that nobody wants. Without an error, 'with' waits for them.
            workers.shutdown(wait=False, cancel_futures=True)
            raise


def _run_unless_orphaned(run: Run, parent_pid: int, key: str, raw_config: Mapping[str, Any]) -> Done:
    """Compute a run, or end this worker if the study was killed."""
    if os.getppid() != parent_pid:
        os._exit(1)
    return run(key, raw_config)


def _initialise_worker() -> None:
    """Make a worker ignore keyboard interrupts."""
    import signal
    import warnings

    from dmtl.runtime.memory import keep_freed_memory

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent ends the study.
    warnings.filterwarnings("ignore", "invalid value encountered in matmul", RuntimeWarning)
    keep_freed_memory()


def show_progress(runs: Iterator[Done], count: int, quiet: bool = False) -> Iterator[Done]:
    """Return the ``runs`` with a progress bar up to ``count``, unless ``quiet`` is set or there is no terminal."""
    if quiet or not count or not sys.stderr.isatty():
        return runs
    from rich.console import Console
    from rich.progress import track

    return iter(track(runs, "runs", count, console=Console(stderr=True), transient=True))
