"""What leaderboards share: rows that are tried under every attack in several settings, and ordered by their places."""

from __future__ import annotations

import csv
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.study.statistics import Cell, interval

__all__ = ["NONE", "Board", "Errors", "Place", "Score", "Standing"]

NONE = "none"
"""in place of an attack: all ranks are honest"""

Place = tuple[str, str, str]
"""row, setting, attack"""
Errors = dict[Place, tuple[float, ...]]
"""mean error over the honest ranks, for each seed"""


class Score(NamedTuple):
    """What a row reaches in one setting."""

    worst: Cell
    """the board's figure under the worst attack"""
    attack: str
    """under which that is"""
    mean: float
    """over all attacks"""


class Standing(NamedTuple):
    """The place of a row among all."""

    screen: str
    """the row: a screen, or what else the board compares"""
    place: Cell
    """mean of its places in all settings, 1 for the best"""
    scores: Mapping[str, Score]
    """setting -> score"""


@dataclass(frozen=True)
class Board(ABC):
    """A standing comparison. Its file keeps errors; the figure by which it orders the rows is computed from them."""

    settings: Mapping[str, Mapping[str, Any]]
    """name of a setting -> options of ``dmtl run``, with the Byzantine ranks"""
    seeds: tuple[int, ...]
    """kept for this comparison: settings are chosen on others"""
    file: Path
    """errors of the rows that come with dmtl"""

    kind: ClassVar[str]
    """the option of ``dmtl run`` in which rows differ"""
    larger_is_better: ClassVar[bool] = False

    @abstractmethod
    def attacks(self) -> list[str]:
        """Return the specs of all attacks that take part."""

    @abstractmethod
    def about(self) -> str:
        """Return the sentences that say what the cells are."""

    def list_rows(self) -> list[str]:
        """Return the rows that come with dmtl."""
        return [*dict.fromkeys(row for row, _, _ in self.published())]

    def spec(self, name: str) -> str:
        """Return a row with the settings that it has on this board."""
        return name

    def figures(self, errors: Errors, place: Place) -> Sequence[float]:
        """Return the board's figure for each seed; by default the error itself."""
        return errors[place]

    def options(self, place: Place, seed: int) -> dict[str, Any]:
        """Return the options of one run."""
        row, setting, attack = place
        options = {**self.settings[setting], self.kind: row, "seed": seed, "attack": attack}
        return {key: value for key, value in options.items() if attack != NONE or key not in ("attack", "byzantine")}

    def runs(self, rows: Sequence[str], seeds: int | None) -> Iterator[tuple[Place, dict[str, Any]]]:
        """Yield the place and the options of each run, for the first ``seeds`` seeds or for all."""
        tried = (NONE, *self.attacks())
        for place in ((row, setting, attack) for row in rows for setting in self.settings for attack in tried):
            for seed in self.seeds[:seeds]:
                yield place, self.options(place, seed)

    def published(self) -> Errors:
        """Return the errors of the rows that come with dmtl."""
        with self.file.open(encoding="utf-8", newline="") as file:
            return {
                (row[self.kind], row["setting"], row["attack"]): tuple(map(float, row["errors"].split()))
                for row in csv.DictReader(file)
            }

    def write(self, errors: Errors, path: Path) -> None:
        """Write errors as ``published`` reads them."""
        with path.open("w", encoding="utf-8", newline="") as file:
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow([self.kind, "setting", "attack", "errors"])
            writer.writerows([*key, " ".join(f"{error:.4f}" for error in seeds)] for key, seeds in errors.items())

    def standings(self, errors: Errors) -> list[Standing]:
        """Return all rows, the best first."""
        from scipy.stats import rankdata

        rows = dict.fromkeys(place[0] for place in errors)
        scores = {row: {setting: self._score(errors, row, setting) for setting in self.settings} for row in rows}
        worst = np.array(
            [[self.figures(errors, (row, name, score.attack)) for name, score in scores[row].items()] for row in rows]
        )
        means = np.array([[score.worst.mean for score in scores[row].values()] for row in rows])
        sign = -1 if self.larger_is_better else 1
        places = rankdata(sign * means, axis=0).mean(axis=1)  # equal ones share their place
        seeds = rankdata(sign * worst, axis=0).mean(axis=1)  # (rows, seeds)
        made = [
            Standing(row, interval(seeds[number].tolist())._replace(mean=float(places[number])), scores[row])
            for number, row in enumerate(rows)
        ]
        return sorted(made, key=lambda each: (each.place.mean, each.screen))

    def _score(self, errors: Errors, row: str, setting: str) -> Score:
        scores = {key[2]: self.figures(errors, key) for key in errors if key[:2] == (row, setting) and key[2] != NONE}
        if not scores:
            raise ConfigError(f"{row!r} has no results for {setting!r}.")
        means = {attack: float(np.mean(each)) for attack, each in scores.items()}
        attack = (min if self.larger_is_better else max)(means, key=means.__getitem__)
        return Score(interval(scores[attack]), attack, float(np.mean([*means.values()])))
