"""The runs of a study, side by side in worker processes; what is done is never computed again.

Theory of operation
-------------------
The parent plans its combinations first, so that impossible ones cost nothing. Workers start once and take run after
run; a run gets one core and has the bits that ``dmtl run`` gives it. The parent appends the results of each run as one
line, named by a digest of all its settings. So a study that was killed goes on where it was, and one with a further
value or seed computes only what is new.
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
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from concurrent.futures.process import BrokenProcessPool
from functools import partial
from multiprocessing import get_context
from numbers import Real
from pathlib import Path
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, getrusage
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import TYPE_CHECKING, Any, NamedTuple

from dmtl._inputs.kinds import Kind, find_kind, mark
from dmtl.core.errors import ConfigError, DivergedError, TransportError
from dmtl.experiment.families import is_variant
from dmtl.results._limited_counts import LIMITED_SHARE, describe_limited_tests
from dmtl.results.folder import json_value, writing
from dmtl.study._comparison import NO_OUTLINE, Outline, outline_run
from dmtl.study._metrics import hash_graph, measure_minority_share, measure_ranks

if TYPE_CHECKING:
    from dmtl.core.node import Node
    from dmtl.experiment.config import Config
    from dmtl.experiment.plan import Plan
    from dmtl.results._defence import MessageUse

__all__ = [
    "FILE",
    "Done",
    "Run",
    "compute",
    "estimate",
    "key_of",
    "known",
    "name_weakness",
    "run_on_mpi",
    "run_once",
    "shown",
]

FILE = "runs.jsonl"
"""in the folder of a study: a line for each run"""
AHEAD = 3
"""runs that wait for each worker"""
_AFTERMATH = ("RevokedError", "TransportError", "AgreedError")
_Events = defaultdict[str, dict[int, dict[str, Any]]]
"""The last event of each kind, by its kind and its rank."""
_START_AGAIN = "Start the study again; the runs that are done stay."


class Done(NamedTuple):
    """The results of one run."""

    key: str
    """digest of its settings"""
    rows: list[dict[str, Any]]
    """one for each rank; none if the run has diverged or failed"""
    why: str = ""
    """why it has no results"""
    warnings: Sequence[str] = ()
    weakness: str | None = None
    """Why its attack was not bounded; empty if it was. Releases up to 0.6.0 did not record that."""
    following: Sequence[Mapping[str, float]] = ()
    """How far the network of each honest rank has followed its neighbours, if the method reports that."""
    is_judged_whole: bool = True
    """Whether the ``weakness`` is about the whole run. Releases up to 0.7.0 checked only single rounds."""
    is_variant: bool = False
    """Whether its penalty ran as the screened variant."""
    unconverged: bool = False
    """Whether it has said that more rounds would give other models. Releases up to 0.8.0 did not record that."""
    taken: Outline = NO_OUTLINE
    """The settings of its plan, with the rounds that it took. Those releases did not record these either."""
    graph: str = ""
    """A digest of its graph. Releases up to 0.10.0 recorded neither this nor the next two."""
    isolated: int = 0
    """The number of its honest ranks that used no honest message in any logged round."""
    minority_share: float | None = None
    """The share of its test rows that lie outside the most frequent class; None unless the targets are classes."""

    @property
    def kinds(self) -> list[Kind]:
        """The kind of the reason and of each warning."""
        return [*map(find_kind, (self.why, *self.warnings))]


Run = Callable[[str, Mapping[str, Any]], Done]
"""(key, settings) -> results; a function that other processes can import"""


def key_of(raw: Mapping[str, Any]) -> str:
    """Return a digest of all that can change a result: the settings, and the files that they name."""
    from dmtl.experiment.config import digest, identity, is_stated, load, true_format
    from dmtl.legacy._defence_rules import choose_rules
    from dmtl.study._files import hash_files

    config = load(raw)
    text = digest(config)
    if is_stated(config, "held_out") and not config.held_out and choose_rules(true_format(config)).honours_held_out:
        text += " no held-out rows"  # The same value, left open, allows the planner to hold rows out.
    return hashlib.sha256(text.encode() + hash_files(identity(config))).hexdigest()


def name_weakness(plan: Plan) -> str:
    """Return why the attack of a run is not bounded, as its verdict says; empty if it is, or has no way to act."""
    from dmtl.results.recorder import describe_defence

    notes = describe_defence(plan).values() if plan.byzantine else ()
    return next((note["weakness"] for note in notes if note.get("weakness") and not note["powerless"]), "")


def run_once(key: str, raw: Mapping[str, Any], study: Path | None = None) -> Done:
    """Compute all ranks of one run; ``key`` is its digest. The folder of a ``study`` gets its curves."""
    from dmtl.experiment.config import load
    from dmtl.experiment.plan import plan_for_runner
    from dmtl.results._defence import tally_message_use
    from dmtl.results._following import collect_following, describe_following
    from dmtl.results.recorder import observe
    from dmtl.runtime.evaluation import Evaluation
    from dmtl.runtime.runner import Runner
    from dmtl.study._plots.course import CourseLog, MessageLog

    began = perf_counter()
    warnings: list[str] = []
    weakness = ""
    log = None
    try:
        plan = plan_for_runner(load(raw))
        weakness = name_weakness(plan)
        log = CourseLog(plan)
        messages = MessageLog(plan)
        runner = Runner(plan, observers=[log, messages] if study else [messages], progress=False)
        warnings = runner.warnings
        outcome = runner.run()
    except DivergedError as error:
        if study and log:
            log.finish().write(study, key)
        return Done(key, [], mark(Kind.DIVERGED, f"diverged: {error}"), warnings, weakness)
    except Exception as error:
        return _record_error(Done(key, [], "", warnings, weakness), error, study)
    seconds = perf_counter() - began
    rows = []
    last = Evaluation(runner.nodes, outcome.states)
    if log.newest and log.newest.nodes is last.nodes and log.newest.round == plan.config.rounds:
        last = log.newest
    observed = {node.view.rank: seen for node, seen in zip(last.nodes, last.of_all(observe), strict=True)}
    further = measure_ranks(plan, last.nodes, last.states, observed)
    for node, state, metrics in zip(last.nodes, last.states, last.numbers, strict=True):
        rank, rounds = state.view.rank, state.view.round
        facts = {"rank": rank, "task": plan.label(rank), "byzantine": rank in plan.byzantine, "rounds": rounds}
        numbers = {**metrics, **node.algorithm.metrics(state.model, state.view), **further[rank]}
        scalars = {name: value for name, value in numbers.items() if isinstance(value, Real) and name not in facts}
        rows.append(json_value({**facts, **scalars, "bytes": node.bytes_sent(rounds), "seconds": seconds}))
    if study:
        log.finish().write(study, key)
    following = collect_following(last.nodes, last.states, plan.byzantine)
    _, doubt = describe_following(rank.get for rank in following)
    limited = describe_limited_tests(row.get(LIMITED_SHARE) for row in rows if not row["byzantine"])
    warnings = [*dict.fromkeys(filter(None, [*outcome.warnings, outcome.unconverged, doubt, limited]))]
    done = Done(key, rows, "", warnings, weakness, following, is_variant=is_variant(plan.config.algorithm))
    done = _add_evidence(done, plan, last.nodes, tally_message_use(plan, messages.rounds))
    unconverged = bool(outcome.unconverged or outcome.falling) or Kind.UNFINISHED in done.kinds
    return done._replace(unconverged=unconverged, taken=outline_run(plan, last.nodes, last.states, outcome.round))


def _add_evidence(run: Done, plan: Plan, nodes: Sequence[Node], use: MessageUse) -> Done:
    """Return the run with the facts from which a table tells what it has tested."""
    from dmtl.attacks.silent import Silent

    warnings = [*run.warnings]
    is_meant = all(isinstance(faults.attack, Silent) for faults in plan.byzantine.values())
    if use.is_attack_unheard and not is_meant and Kind.POWERLESS not in run.kinds:
        text = "the attack had no way to act: no valid message of it reached an honest rank in any logged round."
        warnings.append(mark(Kind.POWERLESS, text))
    share = measure_minority_share(plan, nodes)
    return run._replace(warnings=warnings, graph=hash_graph(plan), isolated=use.isolated, minority_share=share)


def _record_error(run: Done, error: Exception, study: Path | None) -> Done:
    """Return the run with the error as its result, or raise an error that is none."""
    if isinstance(error, ConfigError):
        return Done(run.key, [], mark(find_kind(error.args[0]), str(error)))
    # A fault of the machine is no result of the run, and must not be stored as one.
    if study is None or any(isinstance(cause, OSError | MemoryError) for cause in (error, error.__cause__)):
        raise error
    return run._replace(why=f"{type(error).__name__}: {error}")


def run_on_mpi(key: str, raw: Mapping[str, Any], study: Path | None = None) -> Done:
    """Compute one run as a job of MPI ranks on this machine; some ranks may have no results, as after an attack.

    Raises TransportError if the job could not start or was killed, which says nothing about the run.
    """
    from dmtl.experiment._defence.cut_warnings import warn_of_cuts
    from dmtl.experiment.config import load
    from dmtl.experiment.plan import plan_for_runner
    from dmtl.results.files import list_ranks, read_events
    from dmtl.results.report.reader import read_run
    from dmtl.runtime.mpi.local_job import command, environment
    from dmtl.study._plots.course import read_course

    config = load(raw)
    try:
        plan = plan_for_runner(config)
        nodes = [plan.node(rank) for rank in range(plan.topology.size)]
    except Exception as error:
        return _record_error(Done(key, []), error, study)
    run = Done(key, [], "", [*warn_of_cuts(plan), *plan.warnings, *plan.data_warnings()], name_weakness(plan))
    with TemporaryDirectory(prefix="dmtl-") as folder:
        settings = Path(folder, "settings.toml")
        out = Path(folder, "run")
        settings.write_text(_spell_request(config), encoding="utf-8")
        job = command(len(nodes), ["-m", "dmtl", "run", "--config", str(settings), "--trust-code", "--out", str(out)])
        ended = subprocess.run(job, env=environment(), capture_output=True, text=True, errors="replace", check=False)
        events: _Events = defaultdict(dict)
        for rank, log in list_ranks(out).items() if out.exists() else ():
            for event in read_events(log)[0]:
                events[event["event"]][rank] = event
        if study and events["round"]:
            read_course(read_run(out)).write(study, key)
        if events["end"] and ended.returncode != DivergedError.exit_code:
            return _read_results(run, plan, nodes, out, events)
    return run._replace(why=_explain_failure(ended, events))


def _spell_request(config: Config) -> str:
    """Return the stated settings as TOML. A file with all settings cannot tell a stated default from an open one."""
    import tomli_w

    from dmtl.experiment.config import is_stated, to_toml

    settings = tomllib.loads(to_toml(config))
    return tomli_w.dumps({key: value for key, value in settings.items() if key == "format" or is_stated(config, key)})


def _read_results(run: Done, plan: Plan, nodes: Sequence[Node], folder: Path, events: _Events) -> Done:
    """Return the run with the results that its job has written."""
    from dmtl.algorithms.wrappers import regrouped
    from dmtl.results._defence import read_message_use
    from dmtl.results._following import FOLLOWING_METRICS
    from dmtl.results._model.flagged import describe_flagged, read_model_summary
    from dmtl.results._sites import site_warnings
    from dmtl.results.checkpoints import Saved
    from dmtl.results.ending import read_ending
    from dmtl.runtime.backend import minimises

    rows: list[dict[str, Any]] = []
    for rank in sorted({*events["round"], *plan.byzantine}):  # A dead attacker still counts in the Byzantine share.
        last = events["round"].get(rank, {})
        numbers = {name: value for name, value in last.items() if isinstance(value, float | int | None)}
        facts = {"rank": rank, "task": plan.label(rank), "byzantine": rank in plan.byzantine}
        rows.append(facts | ({"rounds": numbers.pop("round")} if last else {}) | numbers)
    rounds = max(end["round"] for end in events["end"].values())
    finished = [nodes[rank] for rank in events["end"]]
    saved = Saved(folder)
    states = [saved.load(nodes[rank], end["round"]) for rank, end in events["end"].items()]
    further = measure_ranks(plan, finished, states, events["round"])
    rows = [json_value(row | further.get(row["rank"], {})) for row in rows]
    if any(isinstance(state.model, regrouped.State) for state in states):  # The method has started again, or halted.
        states = []
    ending = read_ending(folder, len(nodes), plan.byzantine, plan.last_third, minimises(plan))
    unfinished = ""
    if events["halted"]:
        unfinished = f"the run has stopped after {rounds} rounds, because a rank went missing."
    elif plan.config.stop and not (
        finished[0].algorithm.done(states[0].model) if states else rounds < plan.config.rounds
    ):
        unfinished = f"did not terminate within {rounds} rounds: --stop {plan.config.stop} was not reached."
    warnings = [*run.warnings, *site_warnings(folder), *ending.sites, ending.risen or ending.unconverged, unfinished]
    warnings += describe_flagged(read_model_summary(folder, plan.config.algorithm["name"]))
    if events[Kind.UNASKED]:
        warnings.append(mark(Kind.UNASKED, "the screen had no effect: the method never called mix() or mix.trust()."))
    reporting = [row for row in rows if row.keys() >= set(FOLLOWING_METRICS) and not row["byzantine"]]
    run = run._replace(
        rows=rows,
        warnings=[*dict.fromkeys(filter(None, warnings))],
        following=[{name: row[name] for name in FOLLOWING_METRICS} for row in reporting],
        is_variant=is_variant(plan.config.algorithm),
        unconverged=bool(unfinished or ending.unconverged or ending.falling) or Kind.UNFINISHED in run.kinds,
        taken=outline_run(plan, finished, states, rounds),
    )
    return _add_evidence(run, plan, nodes, read_message_use(folder))


def _explain_failure(ended: subprocess.CompletedProcess[str], events: _Events) -> str:
    """Return why a job has no results. Raises TransportError if that is the fault of the machine."""
    # One failure makes the other ranks fail too. A job that ends before it has a folder can only print its error.
    errors = sorted(
        (event["error"] for event in events["failed"].values()), key=lambda error: error.startswith(_AFTERMATH)
    )
    errors += re.findall(r"(?m)^dmtl: error: (.*)", ended.stderr)
    code = ended.returncode
    if code == DivergedError.exit_code:
        return mark(Kind.DIVERGED, f"diverged: {next(iter(errors), '').removeprefix('DivergedError: ')}")
    is_killed = not 0 <= code <= 128
    if not is_killed and (events["round"] or events["failed"] or (errors and code == ConfigError.exit_code)):
        return str(next(iter(errors), f"the job ended with {code}"))
    words = [line.strip() for line in ended.stderr.splitlines() if re.search(r"\w", line)]  # Open MPI draws frames.
    reason = next(iter(errors), " ".join(words[:3]).partition(". ")[0] or "it gave no reason")
    raise TransportError(
        f"the MPI job of a run {'was killed' if is_killed else 'could not start'} (exit code {code}): "
        f"{reason.rstrip('.')}. Check the machine with 'mpirun -n 2 dmtl doctor'. {_START_AGAIN}"
    )


def estimate(todo: Mapping[str, Mapping[str, Any]], jobs: int, run: Run) -> tuple[float, int]:
    """Return the seconds that all runs will take, and the bytes of each worker, from a few of them."""
    few = dict(list(todo.items())[:: max(1, len(todo) // (3 * jobs))])
    costs = [done.rows[0] for done in _compute(few, jobs, partial(_measure, run))]
    seconds = sum(each["seconds"] for each in costs) / len(costs) * len(todo) / min(jobs, len(todo))
    return seconds, max(each["peak"] for each in costs)


def _measure(run: Run, key: str, raw: Mapping[str, Any]) -> Done:
    """Return the seconds of a run and the most bytes that its process has taken."""
    began = perf_counter()
    run(key, raw)
    unit = 1 if sys.platform == "darwin" else 1024
    peak = max(getrusage(who).ru_maxrss for who in (RUSAGE_SELF, RUSAGE_CHILDREN)) * unit
    return Done(key, [{"seconds": perf_counter() - began, "peak": peak}])


def known(folder: Path) -> dict[str, Done]:
    """Return the runs that a folder has, from all jobs of an array; a line that was cut off does not count."""
    by_key = {}
    for file in sorted(folder.glob("runs*.jsonl")):
        for line in file.read_text(encoding="utf-8").splitlines():
            try:
                stored = dict(json.loads(line))
                kinds = stored.pop("kinds", ())
                done = Done(**{"is_judged_whole": False, **stored})
                if kinds:
                    why, *warnings = map(mark, map(Kind, kinds), (done.why, *done.warnings))
                    done = done._replace(why=why, warnings=warnings)
            except (ValueError, TypeError):
                continue
            by_key[done.key] = done
    return by_key


def compute(
    todo: Mapping[str, Mapping[str, Any]], folder: Path, jobs: int, name: str = FILE, run: Run = run_once
) -> Iterator[Done]:
    """Compute ``run`` of each on ``jobs`` processes, append each result to the file ``name``, and yield it."""
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        cut = (folder / name).exists() and not (folder / name).read_bytes().endswith(b"\n")
        file = (folder / name).open("a", encoding="utf-8")
    with file:
        if cut:
            file.write("\n")
        for done in _compute(todo, jobs, run):
            with writing(folder):
                file.write(json.dumps(done._asdict() | {"kinds": done.kinds}) + "\n")
                file.flush()
            yield done


def _compute(todo: Mapping[str, Mapping[str, Any]], jobs: int, run: Run) -> Iterator[Done]:
    if jobs == 1:
        yield from map(run, todo, todo.values())
        return
    with ProcessPoolExecutor(jobs, get_context("spawn"), _prepare, (list(sys.path),)) as workers:
        rest, running = iter(todo.items()), set()
        try:
            while True:
                for key, raw in rest:
                    running.add(workers.submit(_unless_orphaned, run, os.getpid(), key, raw))
                    if len(running) >= AHEAD * jobs:
                        break
                if not running:
                    return
                ended, running = wait(running, return_when=FIRST_COMPLETED)
                for future in sorted(ended, key=lambda future: future.exception() is not None):  # Results come first.
                    yield future.result()
        except BrokenProcessPool:
            raise TransportError(
                f"a worker process of the study was killed, perhaps for lack of memory, which fewer --jobs than {jobs} "
                f"would save. {_START_AGAIN}"
            ) from None
        except BaseException:  # do not wait for runs that nobody wants; without an error 'with' waits for the workers
            workers.shutdown(wait=False, cancel_futures=True)
            raise


def _unless_orphaned(run: Run, parent: int, key: str, raw: Mapping[str, Any]) -> Done:
    """Compute a run, or end this worker if the study was killed."""
    if os.getppid() != parent:
        os._exit(1)
    return run(key, raw)


def _prepare(path: list[str]) -> None:
    """Prepare a worker: the parent's modules, and no interruption of its own."""
    import signal
    import warnings

    from dmtl.runtime.memory import keep_pages

    sys.path[:] = path
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends the study
    warnings.filterwarnings("ignore", "invalid value encountered in matmul", RuntimeWarning)
    keep_pages()


def shown(runs: Iterator[Done], count: int, quiet: bool = False) -> Iterator[Done]:
    """Show progress and the time left on a terminal."""
    if quiet or not count or not sys.stderr.isatty():
        return runs
    from rich.console import Console
    from rich.progress import track

    return iter(track(runs, "runs", count, console=Console(stderr=True), transient=True))
