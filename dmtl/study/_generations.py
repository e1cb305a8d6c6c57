"""Decide which stored runs a start of a study keeps.

No digest covers all that the user's code or a plug-in may read. So a start computes their runs again, as a new
*generation*, unless it resumes. A stored run names its generation, and stays until a later one has ended. The folder
lists the generations that its latest start wants, so that a start which goes on with it takes no earlier run.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from dmtl.inputs.files import read_regular
from dmtl.results.storage.folder import open_atomically, translate_write_errors
from dmtl.settings.config import parse_config, select_result_settings
from dmtl.study._files import uses_own_code
from dmtl.study._single_run import Done

_GENERATIONS_FILE = ".generations.json"


class Reuse(NamedTuple):
    """The generations that one start wants."""

    generations: Mapping[str, int]
    """The generation of each run, by its key. It is 0 for built-in runs."""
    own_keys: Collection[str]
    """The keys of the runs that use the user's code or a plug-in."""

    def select_current(self, stored_runs: Mapping[str, Done]) -> dict[str, Done]:
        """Return the stored runs that are not of an earlier generation."""
        return {key: run for key, run in stored_runs.items() if run.generation >= self.generations.get(key, 0)}

    def describe(self, stored_runs: Mapping[str, Done], option: str = "--resume") -> list[str]:
        """Return sentences on the stored runs of the user's code that are repeated, and on those that are reused."""
        own_runs = {key: run for key, run in stored_runs.items() if key in self.own_keys and run.is_final}
        reused_count = len(self.select_current(own_runs))
        sentences = []
        if repeated_count := len(own_runs) - reused_count:
            sentences.append(
                f"stored runs that are computed again: {repeated_count}. They use your code or a plug-in, and dmtl "
                f"cannot see all that this reads. If nothing has changed, {option} keeps such runs."
            )
        if reused_count:
            sentences.append(
                f"stored runs of your code or a plug-in that are kept, since this start continues an earlier one: "
                f"{reused_count}. If anything that they read has changed, give another folder."
            )
        return sentences

    def write(self, folder: Path) -> None:
        """Record in the folder that this is its latest start."""
        if self.own_keys:
            with translate_write_errors(folder):
                folder.mkdir(parents=True, exist_ok=True)
                with open_atomically(folder / _GENERATIONS_FILE) as file:
                    file.write(msgspec.json.encode(self.generations))


def decide_reuse(
    folder: Path,
    runs: Mapping[str, Mapping[str, Any]],
    stored_runs: Mapping[str, Done],
    resume: bool,
    queued_keys: Collection[str] | None = None,
) -> Reuse:
    """Return the generations for a start that has the settings ``runs``, and has just read the ``stored_runs``.

    ``queued_keys`` is the share of a job that may be one of several, or may have been queued again. Such a job goes on
    with an unfinished start of the same runs, so that all jobs agree on the generation without communication.
    """
    own_keys = {key for key, settings in runs.items() if uses_own_code(select_result_settings(parse_config(settings)))}
    former = read_reuse(folder)
    generations = [run.generation for key, run in stored_runs.items() if key in own_keys]
    generations += [former.generations[key] for key in own_keys & former.generations.keys()]
    finished_keys = {key for key, run in former.select_current(stored_runs).items() if run.is_final}
    is_unfinished = former.generations.keys() == runs.keys() and not finished_keys >= runs.keys()
    goes_on = resume or (queued_keys is not None and (is_unfinished or own_keys.isdisjoint(queued_keys)))
    generation = max(generations, default=0)
    if generations and not goes_on:
        generation += 1
    return Reuse({key: generation if key in own_keys else 0 for key in runs}, own_keys)


def read_reuse(folder: Path) -> Reuse:
    """Return the generations that the latest start in a folder wants, without its ``own_keys``."""
    with suppress(OSError, ValueError):
        return Reuse(msgspec.json.decode(read_regular(folder / _GENERATIONS_FILE), type=dict[str, int]), ())
    return Reuse({}, ())
