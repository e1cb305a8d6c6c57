"""The table of a run's defence against an attack, as the terminal, the report and JSON show it.

The module ``verdict.defence`` reads the table from a run.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean

from dmtl.inputs.text import add_nodes, align_table, join_first_items

NEGLIGIBLE_WEIGHT = 0.005
"""A weight below this is printed as 0.00."""
UNSCREENED = ("average", "none")
"""The screen names that mean that a run has no defence."""
_MAX_ROWS = 7
"""The number of Byzantine ranks, and also of honest ranks, to which a longer printed table is cut."""


@dataclass(frozen=True)
class Influence:
    """The effect of an attack on one honest rank, relative to the twin: the same run without the attack."""

    shift: float
    """The distance between the two runs' models over the distance that the twin has moved, in the worst round."""
    metric: str
    """The name of a test error, or 'loss' for the training loss of a rank without test rows."""
    error: float
    silent_error: float
    """The error in the twin, of either kind."""
    uncertainty: float = 0.0
    """The standard error of log(error / silent_error), from the losses of the same test rows, or 0 if unknown."""
    test_rows: int = 0
    error_rates: tuple[float, float] | None = None
    """A classifier's shares of misclassified test rows: under the attack, and in the twin."""
    shares_rows: bool = False
    """Whether all ranks have the same test rows, so that their errors are not independent evidence."""
    online: Influence | None = None
    """The influence on the predictions of a stream, by which its run is judged. Its rows count as test rows."""
    alone_online_error: float | None = None
    """The online error of learning alone, if the method measures it."""
    twin: str = "silent"
    """Whether the Byzantine ranks of the twin were 'honest' or 'silent'. Earlier releases did not store this."""
    aucs: tuple[float, float] | None = None
    """A classifier's AUC under the attack and in the twin, if both are known."""
    class_counts: tuple[int, ...] = ()
    """The number of test rows of each class."""
    backdoor_rates: tuple[float, float] | None = None
    """The success rate of a backdoor's trigger under the attack and in the twin, if the attack has one."""
    backdoor_rows: int = 0
    """The number of test rows on which the trigger was tried."""

    def as_reported(self) -> Influence:
        """Return this influence in terms of the error that a run prints, which for a classifier is its error rate."""
        if self.error_rates is None:
            return self
        metric = "online_error" if self.metric == "online_loss" else "test_error"
        influence = Influence(self.shift, metric, *self.error_rates, test_rows=self.test_rows, twin=self.twin)
        return replace(influence, shares_rows=self.shares_rows)

    @property
    def rise(self) -> float:
        """The relative change of the final error."""
        return (self.error - self.silent_error) / max(abs(self.silent_error), 1e-30)


@dataclass(frozen=True)
class RankWeight:
    """The weight that the honest ranks gave to one rank, with the reason."""

    rank: int
    task: str
    byzantine: bool
    weight: float | None
    """The share (0 to 1) of its summary, or of its messages in the evaluated rounds, that was used; None if silent."""
    reason: str
    influence: Influence | None = None
    """The attack's effect on this rank. It is None for a Byzantine rank, and if the run has not measured it."""


@dataclass(frozen=True)
class Defence:
    """The outcome of the attack on a run: the verdict, its wording, and the weight of each rank."""

    screen: str
    verdict: str
    """'stopped', 'bounded', 'harmful', 'not bounded', 'undefended', 'no way to act' or 'unknown'."""
    sentence: str
    ranks: tuple[RankWeight, ...]
    harm: str = "unknown"
    """The measured harm, regardless of any guarantee: 'none', 'uncertain', 'harmful' or 'unknown'."""
    worst_rank: int | None = None
    """The honest rank whose error rose most, or None if the errors were not measured."""
    outcome: str = ""
    """The clause of ``sentence`` that states the effect of the attack."""
    guarantee: str = ""
    """The clause that says whether the influence of any attack by these ranks has a bound."""
    isolation: str = ""
    """The clause on ranks that used no honest message, or an empty string if there are none."""
    nodes: tuple[str, ...] = ()
    """The name of each rank's node, unless these names are the ranks."""
    twin: str = ""
    """Whether the Byzantine ranks of the twin were 'honest' or 'silent', or an empty string if none was measured."""
    rejected: bool = False
    """Whether the logs show that no message of a Byzantine rank was used, either directly or relayed."""
    caveats: tuple[str, ...] = ()
    """The clauses of ``sentence`` on what else the comparison with an honest twin includes, or leaves out."""
    backdoor_rates: tuple[float, float] | None = None
    """The mean success rate of a backdoor's trigger under the attack and in the twin, if both were measured."""

    def list_rows(self) -> list[tuple[str, str, str, str, str]]:
        """Return a header and a few rows: the Byzantine ranks of highest weight, and the honest ones of lowest."""
        rows = [("rank", "task", "kind", "weight", "why")]
        for kind, sign in (("Byzantine", -1), ("honest", 1)):
            group = [entry for entry in self.ranks if entry.byzantine == (kind == "Byzantine")]
            group.sort(key=lambda entry: sign * round(entry.weight or 0.0, 2))
            count = len(group) if len(group) <= _MAX_ROWS + 1 else _MAX_ROWS
            rows += [
                (self._name_rank(entry.rank), entry.task, kind, format_mean_weight([entry]), entry.reason)
                for entry in group[:count]
            ]
            if remaining_entries := group[count:]:
                rows.append(
                    (
                        "",
                        f"{len(remaining_entries):,} others",
                        kind,
                        format_mean_weight(remaining_entries),
                        "on average",
                    )
                )
        return rows

    def _name_rank(self, rank: int) -> str:
        return add_nodes(f"rank {rank}", self.nodes).removeprefix("rank ")

    def format_table(self) -> str:
        """Return the rows as aligned text."""
        return "\n".join(f"  {line}".rstrip() for line in align_table(self.list_rows()) if self.ranks)


def name_tasks(ranks: Sequence[int], labels: Mapping[int, str], max_names: int = 6) -> str:
    """Return "west, east", "task 7" or, without labels, "ranks 0, 1". At most ``max_names`` of them are listed."""
    names = [labels.get(rank, "") for rank in ranks]
    plural = "s" * (len(ranks) > 1)
    if all(name in ("", str(rank), f"rank {rank}") for rank, name in zip(ranks, names, strict=True)):
        return f"rank{plural} {join_first_items(ranks, max_names)}"
    return (f"task{plural} " if all(map(str.isdecimal, names)) else "") + join_first_items(names, max_names)


def name_ranks(ranks: Sequence[int], labels: Mapping[int, str], max_names: int = 6) -> str:
    """Return "west and east" or "ranks 4 and 6". At most ``max_names`` of them are listed.

    Tasks whose names are numbers are called by their ranks, so that a text has one numbering: that of ``--byzantine``.
    """
    names = [labels.get(rank, "") for rank in ranks]
    prefix = ""
    if any(name.isdecimal() or name in ("", f"rank {rank}") for rank, name in zip(ranks, names, strict=True)):
        names = [*map(str, ranks)]
        prefix = "rank " if len(ranks) == 1 else "ranks "
    if 1 < len(names) <= max_names:
        return f"{prefix}{', '.join(names[:-1])} and {names[-1]}"
    return prefix + join_first_items(names, max_names)


def format_mean_weight(ranks: Sequence[RankWeight]) -> str:
    """Return the mean weight of the ranks that have a weight as text, or "-" if none has one."""
    weights = [entry.weight for entry in ranks if entry.weight is not None]
    return f"{fmean(weights):.2f}" if weights else "-"
