"""The table of the defence, as the terminal, the report and JSON show it. ``_defence`` reads it from a run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean

from dmtl._inputs.text import align, list_some

__all__ = ["NEGLIGIBLE_WEIGHT", "UNSCREENED", "Defence", "Influence", "RankWeight", "format_mean", "name_tasks"]

NEGLIGIBLE_WEIGHT = 0.005
"""A weight below this is printed as 0.00."""
UNSCREENED = ("average", "none")
"""The names of the screen of a run without a defence."""
_MOST_ROWS = 7
"""Of Byzantine and of honest ranks, in a table for people."""


@dataclass(frozen=True)
class Influence:
    """What an attack did to one honest rank, compared with the same run in which the Byzantine ranks are silent."""

    shift: float
    """The distance between its two models in the worst round, over the distance that the silent one has covered."""
    metric: str
    """The name of a test error, or 'loss' for the training loss of a rank without test rows."""
    error: float
    silent_error: float
    uncertainty: float = 0.0
    """The standard error of the logarithm of their ratio, from the losses of the same test rows; 0 if unknown."""
    test_rows: int = 0
    error_rates: tuple[float, float] | None = None
    """A classifier's shares of wrong test rows: under the attack, and with the Byzantine ranks silent."""
    shares_rows: bool = False
    """Whether all ranks have the same test rows, so that their errors are no independent evidence."""

    def as_reported(self) -> Influence:
        """Return the influence on the error that a run prints, which for a classifier is its error rate."""
        if self.error_rates is None:
            return self
        return Influence(
            self.shift, "test_error", *self.error_rates, test_rows=self.test_rows, shares_rows=self.shares_rows
        )

    @property
    def rise(self) -> float:
        """The relative change of the final error."""
        return (self.error - self.silent_error) / max(abs(self.silent_error), 1e-30)


@dataclass(frozen=True)
class RankWeight:
    """What the honest ranks made of one rank."""

    rank: int
    task: str
    byzantine: bool
    weight: float | None
    """From 0 to 1: the used share of its summary, or of its messages in the evaluated rounds; None: silent."""
    reason: str
    influence: Influence | None = None
    """None for a Byzantine rank, and in a run that has not measured it."""


@dataclass(frozen=True)
class Defence:
    """What became of the attack in a run."""

    screen: str
    verdict: str
    """'stopped', 'bounded', 'harmful', 'not bounded', 'undefended', 'no way to act' or 'unknown'."""
    sentence: str
    ranks: tuple[RankWeight, ...]
    harm: str = "unknown"
    """What was measured, whatever is guaranteed: 'none', 'uncertain', 'harmful' or 'unknown'."""
    worst_rank: int | None = None
    """The honest rank whose error rose most; None if that was not measured."""
    outcome: str = ""
    """The clause of the sentence that says what happened."""
    guarantee: str = ""
    """The clause that says whether the influence of any attack by these ranks has a bound."""
    isolation: str = ""
    """The clause on ranks that used no honest message; empty if there are none."""

    def list_rows(self) -> list[tuple[str, str, str, str, str]]:
        """Return a head and a few rows: the Byzantine ranks with most weight, and the honest ones with least."""
        rows = [("rank", "task", "kind", "weight", "why")]
        for kind, sign in (("Byzantine", -1), ("honest", 1)):
            group = [one for one in self.ranks if one.byzantine == (kind == "Byzantine")]
            group.sort(key=lambda one: sign * round(one.weight or 0.0, 2))
            count = len(group) if len(group) <= _MOST_ROWS + 1 else _MOST_ROWS
            rows += [(str(one.rank), one.task, kind, format_mean([one]), one.reason) for one in group[:count]]
            if rest := group[count:]:
                rows.append(("", f"{len(rest):,} others", kind, format_mean(rest), "on average"))
        return rows

    def format_table(self) -> str:
        """Return the rows as aligned text."""
        return "\n".join(f"  {line}".rstrip() for line in align(self.list_rows()) if self.ranks)


def name_tasks(ranks: Sequence[int], labels: Mapping[int, str], most: int = 6) -> str:
    """Return "west, east", "task 7" or, without labels, "ranks 0, 1". At most ``most`` of them are listed."""
    names = [labels.get(rank, "") for rank in ranks]
    plural = "s" * (len(ranks) > 1)
    if all(name in ("", str(rank), f"rank {rank}") for rank, name in zip(ranks, names, strict=True)):
        return f"rank{plural} {list_some(ranks, most)}"
    return (f"task{plural} " if all(map(str.isdecimal, names)) else "") + list_some(names, most)


def format_mean(ranks: Sequence[RankWeight]) -> str:
    """Return the mean weight of those ranks that have one."""
    weights = [one.weight for one in ranks if one.weight is not None]
    return f"{fmean(weights):.2f}" if weights else "-"
