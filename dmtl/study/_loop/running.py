"""One run of a user's loop. Each try gets a new folder, so that it finds no checkpoint of another.

A script runs on MPI ranks, since in threads its ranks would share the models and generators of the modules it imports.
"""

from __future__ import annotations

import logging
import os
import pickle
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

from dmtl.core.errors import ConfigError, ResultsError, TransportError
from dmtl.data.optional import import_optional_module
from dmtl.inputs.kinds import Kind, find_kind, tag_sentence
from dmtl.mpi.local_job import build_job_environment, build_mpirun_command, run_job
from dmtl.peer.spawn import spawn
from dmtl.results.scores.logged import choose_score
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.folder import translate_write_errors
from dmtl.study._loop.cells import get_method
from dmtl.study._loop.definition import StudiedLoop
from dmtl.study._loop.order import Order, explain_error
from dmtl.study._loop.rank import BEGUN_FILE, ERROR_FILE, ORDER_FILE, PROGRAM, RESULT_FILE
from dmtl.study._plots.course import read_course
from dmtl.study._single_run import RESTART_ADVICE, Done, Run

OUTPUT_FOLDER = "output"
"""The folder in which a study has a folder for each try of a run."""
OUTPUT_FILE = "output.txt"
_RUN_FOLDER = "run"
_DEFAULT_VARIABLES = {
    "OMP_NUM_THREADS": "1",  # Sums in several threads would make the results depend on --jobs.
    "PYTHONUNBUFFERED": "1",  # A rank that is killed keeps its output.
    "OMPI_MCA_hwloc_base_binding_policy": "none",  # Jobs that run side by side would all take the first cores.
    "PRTE_MCA_hwloc_default_binding_policy": "none",
}


def run_loop(loop: StudiedLoop, key: str, raw_config: Mapping[str, Any], study: Path | None = None) -> Done:
    """Compute one run, and keep its files below the folder ``study``, if there is one. An error only fails the run."""
    with ExitStack() as stack:
        root = study or Path(stack.enter_context(TemporaryDirectory(prefix="dmtl-")))
        folder = root / OUTPUT_FOLDER / f"{datetime.now():%Y%m%d-%H%M%S-%f}-{os.getpid()}"
        with translate_write_errors(root):
            folder.mkdir(parents=True)
        settings = {name: value for name, value in raw_config.items() if name not in ("data", "algorithm", "ranks")}
        settings["out"] = str((folder / _RUN_FOLDER).absolute())
        order = Order(settings, raw_config["data"]["omitted"], get_method(raw_config), raw_config["ranks"])
        start_time = perf_counter()
        if loop.function:
            outcome = _run_function(partial(loop.function, **loop.make_keywords(raw_config)), order)
        else:
            outcome = _run_script(loop.list_words(raw_config), order, folder / OUTPUT_FILE, loop.seconds)
        if isinstance(outcome, str):
            return Done(key, [], outcome, weakness="")
        facts = {"seconds": perf_counter() - start_time, "folder": f"{OUTPUT_FOLDER}/{folder.name}"}
        run = _join_ranks(key, outcome, facts)
        if study:
            _store_course(key, folder / _RUN_FOLDER, study)
        return _check_scores(run)


class _SentByValue:
    """A run that reaches a worker even if its function is a lambda, a closure, or defined in a notebook."""

    def __init__(self, run: Run) -> None:
        cloudpickle = import_optional_module("jobs", "cloudpickle", "cloudpickle")
        try:
            self._content = cloudpickle.dumps(run)
        except (TypeError, pickle.PicklingError) as error:
            raise ConfigError(f"train cannot be sent to other processes: {error}. Give jobs=1.") from None

    def __call__(self, key: str, raw_config: Mapping[str, Any]) -> Done:
        run: Run = pickle.loads(self._content)
        return run(key, raw_config)


def prepare_for_workers(run: Run, loop: StudiedLoop) -> Run:
    """Return the run of a loop in a form that other processes can load."""
    return _SentByValue(run) if loop.function else run


def _run_function(train: partial[Any], order: Order) -> list[Done] | str:
    """Return the results of each rank, or the reason why there are none."""
    logger = logging.getLogger("dmtl.inferences")  # The notes of the table say once what each run would say.
    was_disabled = logger.disabled
    logger.disabled = True
    try:
        with order.carry_out():
            spawn(train, order.ranks)
            return [order.describe_rank(rank) for rank in range(order.ranks)]
    except (Exception, SystemExit) as error:
        return explain_error(error)
    finally:
        logger.disabled = was_disabled


def _run_script(words: Sequence[str], order: Order, output: Path, seconds: float) -> list[Done] | str:
    """Return the results of each rank, or the reason why there are none. Raise TransportError if no rank starts."""
    with TemporaryDirectory(prefix="dmtl-") as name, output.open("w", encoding="utf-8") as file:
        folder = Path(name)
        (folder / ORDER_FILE).write_bytes(pickle.dumps((order, [*words])))
        file.write(f"{shlex.join(words)}\n")
        file.flush()
        command = build_mpirun_command(order.ranks, ["-c", PROGRAM, name], outlives_ranks=False)
        hint = f"Its output is in {output}."
        try:
            code = run_job(command, _DEFAULT_VARIABLES | build_job_environment(), file, seconds or None).returncode
        except subprocess.TimeoutExpired:
            return f"the script was stopped after --seconds {seconds:g}. {hint}"
        if not (folder / BEGUN_FILE).exists():
            raise TransportError(
                f"the MPI job of a run could not start (exit code {code}). {hint} Check the machine with 'mpirun -n 2 "
                f"dmtl doctor'. {RESTART_ADVICE}"
            )
        results = [_read_files(folder, pattern, order.ranks) for pattern in (RESULT_FILE, ERROR_FILE)]
    parts, errors = results
    if len(parts) == order.ranks:
        return parts
    if not errors:
        return f"a rank of the script was killed, or ended Python itself (exit code {code}). {hint}"
    reason: str = min(errors, key=lambda error: error[0])[1]
    separator = "\n" if "\n" in reason else " " if reason.endswith(".") else ". "
    return tag_sentence(find_kind(reason), f"{reason}{separator}{hint}")


def _read_files(folder: Path, pattern: str, ranks: int) -> list[Any]:
    """Return the objects that ranks have left. They come from the user's own processes, through a private folder."""
    paths = (folder / pattern.format(rank) for rank in range(ranks))
    return [pickle.loads(path.read_bytes()) for path in paths if path.exists()]


def _join_ranks(key: str, parts: Sequence[Done], facts: Mapping[str, Any]) -> Done:
    return parts[0]._replace(
        key=key,
        rows=[{**part.rows[0], **facts} for part in parts],
        warnings=[*dict.fromkeys(text for part in parts for text in part.warnings)],
        following=[metrics for part in parts for metrics in part.following],
    )


def _check_scores(run: Done) -> Done:
    """Return the run, which has diverged if the score of an honest rank is not finite."""
    for row in run.rows:
        if not row["byzantine"] and (score := choose_score(row)) and row[score] is None:
            reason = tag_sentence(Kind.DIVERGED, f"diverged: the {score} of rank {row['rank']} is not finite.")
            return Done(run.key, [], reason, run.warnings, run.weakness)
    return run


def _store_course(key: str, folder: Path, study: Path) -> None:
    """Store the curves of the run in a ``folder``. A loop that never exchanges has none."""
    try:
        course = read_course(read_run(folder))
    except ResultsError:
        return
    course.write(study, key)
