"""The folder of a study: which runs it consists of, and what they have measured."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from dmtl._inputs.kinds import BEYOND_GUARANTEE, Kind
from dmtl.core.errors import ResultsError
from dmtl.formats.numbers import checked
from dmtl.formats.table import FORMAT
from dmtl.results._following import describe_following
from dmtl.results.folder import replacing, writing
from dmtl.study._comparison import NO_OUTLINE, Outline
from dmtl.study.runs import Done

__all__ = ["COSTS", "GRID", "OWN", "Grid", "Ranks", "Result", "read_format", "read_grid"]

GRID = "study.json"
"""The file that says what a study compares."""
COSTS = ("rounds", "bytes", "seconds")
"""The metrics that are not compared with learning alone."""
OWN = "method_"
"""What a test metric is prefixed with for the models of the method, in a run that has personalised them."""
_FACTS = ("rank", "task", "byzantine")
"""What a run stores about a rank beside its metrics."""
_RENAMED = {"byzantine": "is_byzantine", "task": "task_name", "rounds": "rounds_run"}
"""The column of such a fact in the table of a study that varies the setting of the same name."""

Ranks = Mapping[int, Mapping[str, float | None]]
"""The metrics of ranks, by rank and name."""


class Result(NamedTuple):
    """What one run has measured."""

    settings: Mapping[str, str]
    """The values of the settings that the study varies."""
    seed: int
    ranks: Ranks
    """Its honest ranks; none if the run has diverged or failed."""
    alone: Ranks
    """The same ranks learning alone, if the study has that reference; all ranks if the run has diverged."""
    share: float
    """The share of its ranks that are Byzantine."""
    powerless: bool = False
    """Whether their attack had no way to act on the method."""
    beyond: bool = False
    """Whether it ran beyond the guarantee of its screen or method."""
    key: str = ""
    failed: bool = False
    """Whether it was refused, or ended with another error than divergence."""
    is_variant: bool = False
    """Whether its penalty ran as the screened variant."""
    tasks: tuple[tuple[int, str], ...] = ()
    """All its ranks with the names of their tasks."""
    unconverged: bool = False
    asked: Outline = NO_OUTLINE
    """The settings that the user has stated for it, as far as they vary."""
    taken: Outline = NO_OUTLINE
    """The settings of its plan. Releases up to 0.8.0 did not store them."""
    test_set: str = "own"
    warnings: Sequence[str] = ()
    graph: str = ""
    isolated: int = 0
    minority_share: float | None = None
    """``Done`` describes these three."""

    @property
    def is_personalised(self) -> bool:
        """Whether a last step has replaced the models of its method."""
        return any(name.startswith(OWN) for metrics in self.ranks.values() for name in metrics)


class Grid(NamedTuple):
    """The runs of a study."""

    over: Mapping[str, Sequence[str]]
    """The values of each setting that varies."""
    runs: Mapping[str, Mapping[str, Any]]
    """The values and the seed of each combination, by the key of its run.

    Combinations may be the same run, as all attacks are without Byzantine ranks. Later ones have the name KEY#NUMBER.
    """
    references: Mapping[str, str]
    """For the key of a run, that of the run in which the same ranks learn alone."""
    settings: Mapping[str, Mapping[str, Any]] = {}
    """All settings of each run, by its key. Releases up to 0.6.0 did not store them."""
    asked: Mapping[str, Outline] = {}
    """What the user has stated for each of the ``runs``, as far as it varies."""
    notes: Sequence[str] = ()
    """Sentences on what the study has set for its runs."""

    def relabel(self, labels: Mapping[str, str]) -> Grid:
        """Return the grid with other names for the values of its settings."""
        over = {name: [labels[value] for value in values] for name, values in self.over.items()}
        runs = {key: {name: labels.get(value, value) for name, value in run.items()} for key, run in self.runs.items()}
        return self._replace(over=over, runs=runs)

    def write(self, folder: Path, number: int) -> None:
        """Store the grid with the ``number`` of its format."""
        with writing(folder):
            folder.mkdir(parents=True, exist_ok=True)
            with replacing(folder / GRID) as file:
                file.write(json.dumps({"format": number, **self._asdict()}, default=repr).encode())

    def list_rows(self, done: Mapping[str, Done]) -> list[dict[str, Any]]:
        """Return a row for each run and rank, with settings, facts and metrics, in the order of the study."""
        renamed = {name: column for name, column in _RENAMED.items() if name in self.over}
        has_marks = any(map(_is_beyond, done.values()))
        return [
            {**values, **{renamed.get(name, name): value for name, value in row.items()}}
            | {f"alone_{name}": value for name, value in alone.get(row["rank"], {}).items() if name not in COSTS}
            | ({"beyond_guarantee": _is_beyond(run)} if has_marks else {})
            for _, values, run, alone in self._match(done)
            for row in run.rows
        ]

    def list_results(self, done: Mapping[str, Done]) -> list[Result]:
        """Return the runs that have ended, diverged or failed, in the order of the study."""
        results = []
        for combination, values, run, alone in self._match(done):
            honest = _list_honest(run)
            # A diverged run has no rows, but its reference has the same tasks.
            rows = run.rows or (done[self.references[run.key]].rows if alone else [])
            results.append(
                Result(
                    settings={name: values[name] for name in self.over},
                    seed=values["seed"],
                    ranks=honest,
                    alone={rank: alone[rank] for rank in honest or alone if rank in alone},
                    share=1 - len(honest) / len(run.rows) if honest else 0.0,
                    powerless=Kind.POWERLESS in run.kinds,
                    beyond=_is_beyond(run),
                    key=run.key,
                    is_variant=run.is_variant,
                    failed=not honest and Kind.DIVERGED not in run.kinds,
                    tasks=tuple(sorted((row["rank"], row.get("task", "")) for row in rows)),
                    unconverged=run.unconverged,
                    asked=self.asked.get(combination, {}),
                    taken=run.taken,
                    test_set=self.settings.get(run.key, {}).get("test_set", "own"),
                    warnings=run.warnings,
                    graph=run.graph,
                    isolated=run.isolated,
                    minority_share=run.minority_share,
                )
            )
        return results

    def describe_following(self, done: Mapping[str, Done]) -> list[str]:
        """Return a clause for each combination whose networks report how far they have followed their neighbours."""
        ranks_of: dict[str, list[Mapping[str, float]]] = {}
        for _, values, run, _ in self._match(done):
            if run.following:
                label = ", ".join([*(f"{name}={values[name]}" for name in self.over), "all seeds"])
                ranks_of.setdefault(label, []).extend(run.following)
        return [f"{label}: {describe_following(rank.get for rank in ranks)[0]}" for label, ranks in ranks_of.items()]

    def _match(self, done: Mapping[str, Done]) -> list[tuple[str, Mapping[str, Any], Done, Ranks]]:
        """Return the name, the values, the run and the reference of each combination that is done."""
        matched = []
        for name, values in self.runs.items():
            key = name.partition("#")[0]
            if key in done:
                reference = done.get(self.references.get(key, ""))
                matched.append((name, values, done[key], _list_honest(reference) if reference else {}))
        return matched


def read_grid(folder: Path) -> Grid:
    """Return the grid in a folder; raise ResultsError if there is none, or one of a newer format."""
    read_format(folder)
    try:
        stored = json.loads((folder / GRID).read_text(encoding="utf-8"))
        later = {name: stored[name] for name in Grid._field_defaults if name in stored}
        return Grid(stored["over"], stored["runs"], stored.get("references", {}), **later)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ResultsError(f"{folder} has no readable {GRID}. Start the study again; what is done stays.") from error


def read_format(folder: Path) -> int:
    """Return the format in which the study in a folder began; raise ResultsError for a newer one."""
    try:
        stored = json.loads((folder / GRID).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return FORMAT
    return checked(stored.get("format", 2), folder) if isinstance(stored, dict) else FORMAT


def _is_beyond(run: Done) -> bool:
    return bool(run.weakness or BEYOND_GUARANTEE.intersection(run.kinds))


def _list_honest(run: Done) -> Ranks:
    return {
        row["rank"]: {name: value for name, value in row.items() if name not in _FACTS}
        for row in run.rows
        if not row["byzantine"]
    }
