"""What the runs of a study say: means with intervals over seeds, and which value is best beyond chance.

The unit of every interval and test is the seed. The ranks of a run share their attackers and often their model, so
they are not independent of each other. Runs with the same seed have the same rows, and are compared in pairs.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from dmtl.core.errors import ConfigError
from dmtl.results.report.metrics import METRICS
from dmtl.study._comparison import Note, Planned, describe_differences
from dmtl.study._metrics import AUC, METRIC_SYNONYMS
from dmtl.study._results import COSTS, OWN, Ranks, Result
from dmtl.study._scored_ranks import count_scored_ranks, describe_scored_ranks, score_common_ranks
from dmtl.study._untested import describe_untested

__all__ = [
    "ALONE",
    "LEVEL",
    "METHOD",
    "Cell",
    "Layout",
    "Places",
    "Row",
    "Table",
    "check_layout",
    "combine_ranks",
    "describe_comparison",
    "find_sign",
    "interval",
    "measured",
    "pass_holm",
    "places",
    "summarise",
]

LEVEL = 0.95
"""of the intervals; 1 - LEVEL is that of the tests"""
METHOD = ("algorithm", "screen")
"""The settings that make a method. Rows that differ only in these compete with each other."""
ALONE = "alone"
"""The reference of a study of defences, in the place of an algorithm, or else of a screen."""
_RARE = 0.2
"""Classes are rare if less than this share of the test rows lie outside the most frequent class."""

Row = tuple[str, ...]
"""The values of the settings that make the rows."""
_Figure = tuple[Mapping[str, str], int, float]
"""The settings and the seed of a run, and what its honest ranks have reached."""
_Sample = dict[tuple[Any, ...], float]
"""The mean of each run in a cell, by its seed and its values of the settings that are averaged."""


class Cell(NamedTuple):
    """The mean of a metric over the honest ranks of some runs; infinite if one of them has diverged."""

    mean: float
    spread: float
    """half the width of the 95 % interval over seeds, by Student's t; NaN for one seed"""
    best: bool = False
    """whether it is better than all its competitors, by paired t-tests with Holm's correction"""
    worst: str = ""
    """the value of the setting ``Layout.worst`` that the cell shows"""
    beyond: bool = False
    """whether one of its runs was beyond the guarantee of its screen or method"""
    seeds: int = 0
    """the number of seeds on which the mean rests"""
    failed: int = 0
    """the number of its runs that have failed; if all have, the mean is NaN"""
    runs: int = 0
    """the number of its runs, the failed ones included"""
    unconverged: bool = False
    """whether one of its runs had not converged"""
    own: float | None = None
    """the mean with the method's own models, if its runs have personalised them"""


class Layout(NamedTuple):
    """What a table shows. It averages over all settings that are not named here."""

    rows: tuple[str, ...]
    """The settings with a row for each combination of their values."""
    columns: str = ""
    metric: str = ""
    """By default the test error, or the AUC if classes are rare."""
    where: Mapping[str, Sequence[str]] = MappingProxyType({})
    """The values to which settings are restricted."""
    against: Mapping[str, str] = MappingProxyType({})
    """If given, each run counts by its difference from the run that has these values and is otherwise the same."""
    worst: str = ""
    """The setting of whose values each cell shows the worst."""
    worst_rank: bool = False
    """Whether a run counts by its worst honest rank, and not by their mean."""

    def includes(self, result: Result) -> bool:
        """Return whether a run has the values to which the table is restricted."""
        return all(result.settings[name] in values for name, values in self.where.items())

    def locate(self, settings: Mapping[str, str]) -> tuple[Row, str]:
        """Return the row and the column of the runs with these settings."""
        return tuple(settings[name] for name in self.rows), settings.get(self.columns, "")

    def group_of(self, row: Row) -> Row:
        """Return what a row has in common with its competitors."""
        if not set(METHOD) & set(self.rows):
            return ()
        return tuple(value for name, value in zip(self.rows, row, strict=True) if name not in METHOD)


class Table(NamedTuple):
    """Cells by row and column."""

    layout: Layout
    rows: tuple[Row, ...]
    columns: tuple[str, ...]
    cells: Mapping[tuple[Row, str], Cell]
    others: Mapping[str, Sequence[str]]
    """the values of the settings that make neither rows nor columns"""
    seeds: int
    partial: bool = False
    """whether some runs are missing, so that competitors have only what all of them have"""
    has_former_stars: bool = False
    """whether the best cells were tested over ranks, as before format 5"""
    variants: Sequence[str] = ()
    """the methods that ran as their screened variant"""
    notes: Sequence[Note] = ()
    """on cells that did not test what they name, on the scored ranks, and on all in which cells differ unasked"""
    test_sets: Sequence[str] = ()
    """the values of ``test_set`` among its runs"""
    scored: str = ""
    """how many of the ranks all cells score, such as "8 of 10"; empty if each run counts all its honest ranks"""
    notes_file: str = ""
    """the file that has the notes which are not essential; empty if there is none"""

    @property
    def averaged(self) -> dict[str, Sequence[str]]:
        """The settings over which the means go, with their values."""
        return {name: values for name, values in self.others.items() if len(values) > 1 and name != self.layout.worst}


def summarise(
    results: Sequence[Result], over: Mapping[str, Sequence[str]], layout: Layout, same_ranks: bool = True
) -> Table:
    """Return the table of the ``results`` of a study that varies the settings ``over``.

    With ``same_ranks`` its cells score the same ranks where they can, and otherwise all honest ranks of each run.

    Raises ConfigError for a setting or value that the study does not have, a metric that some runs lack, or a table
    without a cell.
    """
    check_layout(layout, over, with_reference=any(result.alone for result in results))
    partners = {tuple({**one.settings, **layout.against}.values()) for one in results if layout.includes(one)}
    compared = [one for one in results if layout.includes(one) or tuple(one.settings.values()) in partners]
    scored = score_common_ranks(compared) if same_ranks else compared
    metric, notes = _choose_metric(compared, layout.metric)
    table = _tabulate(scored, over, layout._replace(metric=metric))
    layout = table.layout
    notes += describe_comparison(compared, scored)
    personalised = {layout.locate(one.settings) for one in scored if one.is_personalised and layout.includes(one)}
    if personalised and OWN + layout.metric in measured(scored):
        own = _tabulate([_undo_personalising(result) for result in scored], over, layout).cells
        marked = {
            position: table.cells[position]._replace(own=own[position].mean) for position in personalised & {*own}
        }
        table = table._replace(cells={**table.cells, **marked})
    elif personalised and layout.metric not in (*COSTS, "consensus_error"):
        notes.append(Note(f"Where runs personalise their models, {layout.metric} is that before personalising."))
    return table._replace(notes=notes, scored=count_scored_ranks(compared, scored))


def _choose_metric(results: Sequence[Result], asked: str) -> tuple[str, list[Note]]:
    """Return the metric by its stored name, which is empty for the test error, and a note if classes are rare."""
    ended = [result for result in results if result.ranks]
    if asked:
        return asked if asked in measured(ended) else METRIC_SYNONYMS.get(asked, asked), []
    shares = [result.minority_share for result in ended if result.minority_share is not None]
    if not shares or np.mean(shares) >= _RARE:
        return "", []
    rarity = f"Only {100 * np.mean(shares):.2g} % of the test rows lie outside the most frequent class"
    if all(AUC in measured([result]) for result in ended):
        return AUC, [Note(f"{rarity}, so the table shows the AUC, of which more is better, and not test_error.")]
    return "", [Note(f"{rarity}, so error rates say little, but not all runs have an AUC.")]


def describe_comparison(results: Sequence[Result], scored: Sequence[Result]) -> list[Note]:
    """Return notes on what runs did not test, on the ranks that are ``scored``, and on differences between plans."""
    plans = [Planned(one.settings, one.seed, one.asked, one.taken) for one in results if one.taken]
    return [*describe_untested(results), *describe_scored_ranks(results, scored), *describe_differences(plans)]


def _undo_personalising(result: Result) -> Result:
    """Return the result with the test metrics of the method's own models."""
    ranks = {
        rank: {**metrics, **{name.removeprefix(OWN): value for name, value in metrics.items() if name.startswith(OWN)}}
        for rank, metrics in result.ranks.items()
    }
    return result._replace(ranks=ranks)


def _tabulate(results: Sequence[Result], over: Mapping[str, Sequence[str]], layout: Layout) -> Table:
    chosen = [result for result in results if layout.includes(result)]
    names = sorted(measured(chosen))
    is_metric_given = bool(layout.metric)
    layout = layout._replace(metric=layout.metric or next((name for name in METRICS if name in names), "loss"))
    lacking = [result for result in chosen if result.ranks and layout.metric not in measured([result])]
    # Only runs with a backdoor have its success. But a default must not leave out runs with another kind of target.
    if lacking and not (is_metric_given and layout.metric in names):
        where = ", ".join(f"{name}={value}" for name, value in lacking[0].settings.items())
        is_unstored = layout.metric == AUC and not lacking[0].graph
        remedy = " An earlier release stored no AUC, so repeat the study with another --out." * is_unstored
        raise ConfigError(f"runs with {where} have no {layout.metric!r}. The study has: {', '.join(names)}.{remedy}")
    others = [name for name in over if name not in (*layout.rows, layout.columns)]
    candidates = defaultdict[tuple[Row, str], dict[str, _Sample]](lambda: defaultdict(dict))
    ended = [result for result in chosen if not result.failed]
    counted = list(_measure(ended, [result for result in results if not result.failed], layout, _place_reference(over)))
    for settings, seed, value in counted:
        candidates[layout.locate(settings)][settings.get(layout.worst, "")][_pair(settings, seed, layout)] = value
    if not candidates:
        raise ConfigError(
            "the table would be empty: no run with these settings has results. 'dmtl study' says which runs have "
            "failed, and computes the missing ones; --where and --against may also ask for too much."
        )
    cells, partial = _compute_cells(candidates, chosen, layout)
    orders = [[*over[name], ALONE, ""] for name in layout.rows]
    rows = sorted({row for row, _ in cells}, key=lambda row: tuple(map(list.index, orders, row)))
    columns = [value for value in over.get(layout.columns, [""]) if value in layout.where.get(layout.columns, [value])]
    occurring = {item for settings, _, _ in counted for item in settings.items()}
    present = {name: [value for value in over[name] if (name, value) in occurring] for name in others}
    seed_count = len({result.seed for result in chosen})
    screened = ([one.settings[name] for name in METHOD if name in over] for one in chosen if one.is_variant)
    variants = sorted({" with ".join(names) or "all runs" for names in screened})
    return Table(
        layout,
        tuple(rows),
        tuple(columns),
        cells,
        present,
        seed_count,
        partial,
        variants=variants,
        test_sets=sorted({one.test_set for one in chosen}),
    )


def _place_reference(over: Mapping[str, Sequence[str]]) -> str:
    """Return the setting among whose values learning alone is listed."""
    return "algorithm" if "algorithm" in over else "screen"


def _pair(settings: Mapping[str, str], seed: int, layout: Layout) -> tuple[Any, ...]:
    """Return what a run has in common with the runs of other rows to which it is compared."""
    shown = (*layout.rows, layout.columns, layout.worst)
    return seed, *(value for name, value in settings.items() if name not in shown)


def _compute_cells(
    candidates: Mapping[tuple[Row, str], Mapping[str, _Sample]], results: Sequence[Result], layout: Layout
) -> tuple[dict[tuple[Row, str], Cell], bool]:
    """Return the cells, and whether some leave out runs that their competitors lack.

    Each cell has a sample for each value of ``layout.worst``. A run that fails by its seed takes that seed from no
    other cell, since it may well be the hardest one.
    """
    possible = {tuple(result.settings.values()) for result in results if not result.failed}
    unlucky = defaultdict[tuple[Row, str], set[tuple[Any, ...]]](set)
    for result in results:
        if result.failed and tuple(result.settings.values()) in possible:
            unlucky[layout.locate(result.settings)].add(_pair(result.settings, result.seed, layout))
    sign = find_sign(layout.metric)
    groups = defaultdict[tuple[Row, str], dict[tuple[Row, str], tuple[str, _Sample]]](dict)
    for (row, column), by_value in candidates.items():
        errors = [sign * np.mean([*sample.values()]) for sample in by_value.values()]
        groups[layout.group_of(row), column][row, column] = [*by_value.items()][np.argmax(errors)]
    failures = Counter(layout.locate(result.settings) for result in results if result.failed)
    cells = dict.fromkeys(failures, Cell(np.nan, np.nan))
    partial = False
    for group in groups.values():
        common = set.intersection(*({*sample, *unlucky[position]} for position, (_, sample) in group.items()))
        rivals = {}
        for position, (worst, sample) in group.items():
            shared = {pair: value for pair, value in sample.items() if pair in common} or sample
            partial |= len(shared) < len(sample)
            means = _average_by_seed(shared)
            diverged = [value for value in sample.values() if np.isinf(value)]
            cells[position] = interval(diverged[:1] or means)._replace(worst=worst, seeds=len(means))
            if not diverged:
                rivals[position] = means
        is_paired = common and not any(unlucky[position] for position in group)
        if is_paired and (best := _find_best(rivals, layout.metric)):
            cells[best] = cells[best]._replace(best=True)
    counts = Counter(layout.locate(result.settings) for result in results)
    beyond = {layout.locate(result.settings) for result in results if result.beyond}
    unconverged = {layout.locate(result.settings) for result in results if result.unconverged}
    for position, cell in cells.items():
        marked = cell._replace(beyond=position in beyond, unconverged=position in unconverged)
        cells[position] = marked._replace(failed=failures[position], runs=counts[position])
    return cells, partial


class Places(NamedTuple):
    """The mean place of each row over the columns."""

    mean: Mapping[str, float]
    """row -> mean place, 1 for the best, in that order"""
    critical: float
    """least difference of two mean places that is none of chance at the 5 % level"""


def places(table: Table) -> Places:
    """Return the mean places of the rows, for columns that are data sets.

    The critical difference is that of Nemenyi's test: Demsar, "Statistical comparisons of classifiers over multiple
    data sets", JMLR 7, 2006. All cells must be there.
    """
    from scipy.stats import rankdata, studentized_range

    if missing := next(
        ((row, column) for row in table.rows for column in table.columns if (row, column) not in table.cells), None
    ):
        raise ConfigError(f"{', '.join(missing[0])!r} has no results on {missing[1]!r}, so places cannot be compared.")
    sign = find_sign(table.layout.metric)
    means = np.array([[sign * table.cells[row, column].mean for column in table.columns] for row in table.rows])
    mean_places = rankdata(means, axis=0).mean(axis=1)
    count, sets = means.shape
    critical = float(
        studentized_range.ppf(LEVEL, count, np.inf) / np.sqrt(2) * np.sqrt(count * (count + 1) / (6 * sets))
    )
    order = np.argsort(mean_places, kind="stable")
    return Places({", ".join(table.rows[row]): float(mean_places[row]) for row in order}, critical)


def measured(results: Iterable[Result]) -> set[str]:
    """Return the names of all metrics."""
    return {name for result in results for metrics in result.ranks.values() for name in metrics}


def interval(values: Sequence[float]) -> Cell:
    """Return the mean of the seeds' values with its interval."""
    from scipy.stats import t

    means = np.array(values)
    if len(means) < 2 or not np.isfinite(means).all():
        return Cell(float(means.mean()), np.nan)
    spread = t.ppf((1 + LEVEL) / 2, len(means) - 1) * means.std(ddof=1) / np.sqrt(len(means))
    return Cell(float(means.mean()), float(spread))


def check_layout(layout: Layout, over: Mapping[str, Sequence[str]], with_reference: bool) -> None:
    """Raise ConfigError if the layout names a setting or a value that the study does not have, or a setting twice."""
    shown = [name for name in (*layout.rows, layout.columns, layout.worst) if name]
    for name in (*shown, *layout.where, *layout.against):
        if name not in over:
            raise ConfigError(f"the study does not vary {name!r}. It varies: {', '.join(over)}.")
        if shown.count(name) > 1:
            raise ConfigError(f"{name!r} is named twice. Give it to only one of --rows, --columns and --worst.")
    named = [(name, value) for name, values in layout.where.items() for value in values]
    for name, value in (*named, *layout.against.items()):
        allowed = [*over[name], ALONE] if with_reference and name == _place_reference(over) else over[name]
        if value not in allowed:
            raise ConfigError(f"the study has no {name}={value}. Its values of {name} are: {'; '.join(allowed)}.")


def _measure(chosen: Sequence[Result], results: Sequence[Result], layout: Layout, reference: str) -> Iterator[_Figure]:
    """Yield the figures of the ``chosen`` runs that have the metric, and those of learning alone if that has a row.

    With ``layout.against`` a rank's value is its difference from a partner among all ``results``, at the ranks that are
    honest in both. A run without a partner is left out.
    """
    partners = {(result.seed, *result.settings.values()): result.ranks for result in results}
    worst = find_sign(layout.metric) * np.inf
    if reference in layout.rows and not layout.against and layout.metric not in COSTS:
        yield from _measure_alone(chosen, layout, reference)
    for result in chosen:
        settings = result.settings
        values = _select(result.ranks, layout.metric)
        if layout.against:
            partner = partners.get((result.seed, *{**settings, **layout.against}.values()))
            if layout.against.get(reference) == ALONE:
                partner = result.alone or None
            if partner is None:
                continue
            if result.ranks and not partner:
                yield settings, result.seed, -worst
            theirs = _select(partner, layout.metric)
            values = {rank: value - theirs[rank] for rank, value in values.items() if rank in theirs}
        if values or not result.ranks:
            yield settings, result.seed, combine_ranks([*values.values()], layout) if values else worst


def _measure_alone(chosen: Sequence[Result], layout: Layout, reference: str) -> Iterator[_Figure]:
    """Yield the figures of learning alone. Each method has a baseline with its own training, and the best counts."""
    labels = {name: "" for name in METHOD if name in layout.rows} | {reference: ALONE}

    def locate(result: Result) -> tuple[tuple[str, str], ...]:
        return tuple({**result.settings, **labels}.items())

    # A diverged run does not know its honest ranks.
    honest = {(locate(result), result.seed): result.ranks for result in chosen if result.ranks}
    by_method = defaultdict[tuple[tuple[str, str], ...], dict[Row, dict[int, float]]](lambda: defaultdict(dict))
    for result in chosen:
        values = _select(result.alone, layout.metric)
        ranks = honest.get((locate(result), result.seed), values)
        if own := [value for rank, value in values.items() if rank in ranks]:
            by_method[locate(result)][tuple(result.settings.values())][result.seed] = combine_ranks(own, layout)
    sign = find_sign(layout.metric)
    for settings, baselines in by_method.items():
        best = min(baselines.values(), key=lambda by_seed: (-len(by_seed), sign * np.mean([*by_seed.values()])))
        yield from ((dict(settings), seed, value) for seed, value in best.items())


def _select(ranks: Ranks, metric: str) -> dict[int, float]:
    """Return the value of each rank that has the metric; NaN where it is not finite."""
    return {rank: float(np.array(metrics[metric], float)) for rank, metrics in ranks.items() if metric in metrics}


def combine_ranks(values: Sequence[float], layout: Layout) -> float:
    """Return the mean of the values of a run's honest ranks, or the worst if the layout asks for that."""
    sign = find_sign(layout.metric)
    return float(sign * np.max(sign * np.array(values)) if layout.worst_rank else np.mean(values))


def find_sign(metric: str) -> int:
    """Return 1 for a metric of which less is better, and -1 for the others."""
    return -1 if metric.endswith(("r2", "accuracy", "auc", "trust_honest")) else 1


def _average_by_seed(sample: _Sample) -> list[float]:
    """Return the mean of each seed, in their order; all runs count alike."""
    runs = defaultdict[int, list[float]](list)
    for (seed, *_), value in sample.items():
        runs[seed].append(value)
    return [float(np.mean(runs[seed])) for seed in sorted(runs)]


def _find_best(seeds: Mapping[tuple[Row, str], Sequence[float]], metric: str) -> tuple[Row, str] | None:
    """Return the position of the best cell, if it is better than each other one beyond chance."""
    from scipy.stats import t

    errors = {
        position: find_sign(metric) * np.array(values)
        for position, values in seeds.items()
        if np.isfinite(values).all()
    }
    if len(errors) < 2:
        return None
    best = min(errors, key=lambda position: errors[position].mean())
    differences = np.array([errors[position] - errors[best] for position in errors if position != best])
    count = differences.shape[1]
    if count < 2 or not differences.any(axis=1).all():
        return None
    with np.errstate(divide="ignore"):  # A difference may be the same on every seed.
        chances = t.sf(differences.mean(axis=1) * np.sqrt(count) / differences.std(axis=1, ddof=1), count - 1)
    # The tests are two-sided, because the data have chosen which cell is the best.
    return best if pass_holm(2 * chances) else None


def pass_holm(chances: ArrayLike) -> bool:
    """Return whether all these p-values are significant after Holm's correction."""
    ascending = np.sort(chances)
    return bool((ascending * np.arange(len(ascending), 0, -1)).max() < 1 - LEVEL)
