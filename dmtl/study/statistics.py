"""The statistics of a study, which are means with confidence intervals over seeds, and tests for the best cell.

A row is a row of the table, and a cell's competitors are the cells of its column that differ only in the method. The
unit of every interval and test is the seed. The ranks of a run share their attackers and often their model, so they are
not independent of each other. Runs with the same seed have the same rows, and are compared in pairs.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dmtl.algorithms.wrappers.until import SETTLED, STALLED
from dmtl.core.errors import ConfigError
from dmtl.planner.common.termination import SCORES, STEADY
from dmtl.results.scores.logged import GAIN
from dmtl.results.scores.metric import (
    AUC,
    BACKDOOR_SUCCESS,
    METRIC_SYNONYMS,
    ONLINE_ERROR,
    TWIN_BACKDOOR_SUCCESS,
    are_classes_rare,
    choose_default_metric,
    describe_rarity,
)
from dmtl.study._comparison import Note, Planned, describe_differences, has_own_code, name_source
from dmtl.study._harm import find_unattacked_ranks, has_hidden_ruin
from dmtl.study._loop.definition import is_loop
from dmtl.study._loop.scoring import choose_loop_metric, describe_coverage, explain_missing_stars, has_loops
from dmtl.study._results import COST_METRICS, UNPERSONALISED_PREFIX, Ranks, Result
from dmtl.study._scored_ranks import (
    count_scored_ranks,
    describe_scored_ranks,
    get_metric_sign,
    match_competitors,
    restrict_to_common_ranks,
)
from dmtl.study._setup import describe_setup
from dmtl.study._tuning import describe_tuning_costs, describe_unequal_tuning
from dmtl.study._untested import describe_untested_cells

CONFIDENCE_LEVEL = 0.95
"""The confidence level of the intervals. The significance level of the tests is one minus this value."""
METHOD_SETTINGS = ("algorithm", "screen")
"""The settings that make a method. Rows that differ only in these compete with each other."""
ALONE = "alone"
"""The label of the baseline of learning alone."""
STUDY = "study"
"""The heading of the columns in a table of several studies."""
_COST_NOTE = Note(
    "Costs get no star unless all runs reached one goal, such as --stop gap=1e-6. For the costs to a common distance "
    "from the minimiser, see --plot spectral-gap.",
    paper="",
)

Row = tuple[str, ...]
"""The values of the settings that make the rows."""
_Figure = tuple[Mapping[str, str], int, float]
"""The settings and the seed of a run, and the value of the metric over its honest ranks."""
_Sample = dict[tuple[Any, ...], float]
"""The mean of each run in a cell, by its seed and its values of the settings that are averaged."""


class Cell(NamedTuple):
    """The mean of a metric over the honest ranks of some runs. It is infinite if one of the runs has diverged."""

    mean: float
    spread: float
    """Half the width of the 95 % interval over seeds by Student's t, or NaN for one seed."""
    best: bool = False
    """Whether the cell is better than all its competitors, by paired t-tests with Holm's correction."""
    worst: str = ""
    """The value of the setting ``Layout.worst`` that the cell shows."""
    beyond: bool = False
    """Whether one of its runs was beyond the guarantee of its screen or method."""
    seeds: int = 0
    """The number of seeds on which the mean rests."""
    failed: int = 0
    """The number of its runs that have failed. If all have failed, the mean is NaN."""
    runs: int = 0
    """The number of its runs, including the failed ones."""
    unconverged: bool = False
    """Whether one of its runs had not converged."""
    own: float | None = None
    """The mean with the method's own models, if its runs have personalised them."""
    pairs: Mapping[tuple[Any, ...], tuple[float, float]] = {}
    """The value of each finished run and that of learning alone, by the run's seed and its averaged settings."""
    online: tuple[float, float] | None = None
    """The online error of its streams and that of learning alone, if the table shows its default metric."""
    is_worst_distinct: bool = False
    """Whether the values of ``Layout.worst`` differ in their results, so that naming one says something."""
    powerless: bool = False
    """Whether the attack had no way to act in any of its runs."""
    missing: int = 0
    """The number of its runs that are still to come, if it takes the worst or the mean of several combinations."""
    all_honest: float | None = None
    """The mean over all its honest ranks, if one that the table does not score is ruined."""
    backdoor: tuple[float, float] | None = None
    """The success rate of a backdoor in those of its runs that have one, and without attack, which may be NaN."""
    is_attacked: bool = False
    """Whether an attack could act in one of its runs."""
    method: str = ""
    """The methods that its runs have used, if neither its labels nor the note on the setup name them."""

    def average_pairs(self) -> NDArray[np.float64]:
        """Return the mean (2, seeds) of each seed's runs, and below it that of learning alone."""
        return np.array([_average_by_seed({key: pair[side] for key, pair in self.pairs.items()}) for side in (0, 1)])

    @property
    def alone(self) -> float:
        """The mean of learning alone on the cell's seeds and ranks, or NaN unless each of these seeds has a pair."""
        baselines = self.average_pairs()[1]
        return float(baselines.mean()) if len(baselines) == self.seeds > 0 else np.nan


class Layout(NamedTuple):
    """The rows, columns and metric of a table. The table averages over all settings that are not named here."""

    rows: tuple[str, ...]
    """The settings with a row for each combination of their values."""
    columns: str = ""
    metric: str = ""
    """The metric in the cells. The default is the test error, or the AUC if classes are rare."""
    where: Mapping[str, Sequence[str]] = MappingProxyType({})
    """The values to which settings are restricted."""
    against: Mapping[str, str] = MappingProxyType({})
    """If given, each run counts by its difference from the run that has these values and is otherwise the same."""
    worst: str = ""
    """The setting over whose values each cell shows the worst result."""
    worst_rank: bool = False
    """Whether a run counts by its worst honest rank, and not by their mean."""

    def includes(self, result: Result) -> bool:
        """Return whether a run has the values to which the table is restricted."""
        return all(result.settings[name] in values for name, values in self.where.items())

    def locate(self, settings: Mapping[str, str]) -> tuple[Row, str]:
        """Return the row and the column of the runs with these settings."""
        return tuple(settings[name] for name in self.rows), settings.get(self.columns, "")

    def get_group(self, row: Row) -> Row:
        """Return the values that a row shares with its competitors, which are all but its algorithm and its screen.

        The result is empty if the rows name neither of these, since all rows then compete.
        """
        if not set(METHOD_SETTINGS) & set(self.rows):
            return ()
        return tuple(value for name, value in zip(self.rows, row, strict=True) if name not in METHOD_SETTINGS)

    def get_conditions(self, row: Row) -> Row:
        """Return the values that a row shares with its rivals for a star, which are methods, or else graphs."""
        if set(METHOD_SETTINGS) & set(self.rows):
            return self.get_group(row)
        return tuple(value for name, value in zip(self.rows, row, strict=True) if not may_compete(name))


def may_compete(setting: str) -> bool:
    """Return whether the values of a setting may compete for a star: those of methods, screens and graphs do."""
    return setting.partition(".")[0] in (*METHOD_SETTINGS, "topology", "weights")


class Table(NamedTuple):
    """The cells of a study by row and column, with the facts that the notes below the table need."""

    layout: Layout
    rows: tuple[Row, ...]
    columns: tuple[str, ...]
    cells: Mapping[tuple[Row, str], Cell]
    others: Mapping[str, Sequence[str]]
    """The values of the settings that make neither rows nor columns."""
    seeds: int
    partial: bool = False
    """Whether some runs are missing, so that competing cells use only the runs that all of them have."""
    variants: Sequence[str] = ()
    """The methods that ran as their screened variant."""
    notes: Sequence[Note] = ()
    """Notes on cells that did not test what they name, on the scored ranks, and on unrequested differences."""
    test_sets: Sequence[str] = ()
    """The values of ``test_set`` among its runs."""
    scored: str = ""
    """The count of the ranks that all cells score, such as "8 of 10". It is empty if all honest ranks count."""
    notes_file: str = ""
    """The file with the notes that are not essential, or an empty string if there is none."""
    parts: Mapping[str, Table] = MappingProxyType({})
    """The table of each study, or of each data set if these differ in their metric. ``layout.metric`` lists them."""
    long_form: Table | None = None
    """If only graphs compete, the table that programs read, which lists the method and the baseline for each graph."""
    names_worst: bool = False
    """Whether each cell prints its worst attack."""
    allows_ratios: bool = True
    """Whether its figure may show ratios to learning alone."""
    by_attack: Table | None = None
    """The table with a column for each attack, which is drawn in place of this one."""
    is_narrowed: bool = False
    """Whether competing cells have different attackers, and score only the ranks that are honest in all of them."""
    may_transpose: bool = False
    """Whether the columns are counts of Byzantine ranks by default, so that the text may have them as rows."""

    def get_metric(self, row: Row, column: str) -> str:
        """Return the metric of a cell."""
        if self.layout.columns in ("data", STUDY):
            return self.get_part(column).layout.metric
        return next((part for part in self.parts.values() if row in part.rows), self).layout.metric

    def get_part(self, column: str) -> Table:
        """Return the table of the study or data set that a column shows, if it has one, and otherwise this table."""
        return self.parts.get(column, self) if self.layout.columns in ("data", STUDY) else self

    def name_seeds(self) -> str:
        """Return the numbers of seeds of the columns, such as "3 or 5 seeds"."""
        counts = {self.get_part(column).seeds for column in self.columns} if self.layout.columns == STUDY else ()
        return f"{' or '.join(map(str, sorted(counts or [self.seeds])))} seeds"

    @property
    def averaged(self) -> dict[str, Sequence[str]]:
        """The settings over which the cells are averaged, with their values."""
        return {name: values for name, values in self.others.items() if len(values) > 1 and name != self.layout.worst}


def summarise_results(
    results: Sequence[Result],
    over: Mapping[str, Sequence[str]],
    layout: Layout,
    same_ranks: bool = True,
    missing_runs: Sequence[Mapping[str, str]] = (),
) -> Table:
    """Return the table of the ``results`` of a study that varies the settings ``over``.

    With ``same_ranks``, the cells score the same ranks where they can, and otherwise all honest ranks of each run.
    ``missing_runs`` has the settings of each run that an unfinished study lacks.

    Raises ConfigError for a setting or value that the study does not have, a metric that some runs lack, or a table
    without a cell.
    """
    check_layout(layout, over, with_reference=any(result.alone for result in results))
    layout = _leave_out_baseline(results, over, layout) if layout.against else layout
    partners = {
        tuple({**candidate.settings, **layout.against}.values()) for candidate in results if layout.includes(candidate)
    }
    compared_results = [
        candidate
        for candidate in results
        if layout.includes(candidate) or tuple(candidate.settings.values()) in partners
    ]

    def make_contest_key(result: Result) -> tuple[Row, str]:
        row, column = layout.locate(result.settings)
        return layout.get_group(row), column

    may_narrow = same_ranks and not layout.worst_rank
    scored_results = nested_results = restrict_to_common_ranks(compared_results) if may_narrow else compared_results
    unmatched_results: list[Result] = []
    matching_notes: list[Note] = []
    if same_ranks:
        scored_results, unmatched_results, matching_notes = match_competitors(
            nested_results,
            lambda run: (make_contest_key(run), _make_pairing_key(run.settings, run.seed, layout)),
            may_narrow,
        )
    table = _tabulate(scored_results, over, layout)
    unattacked_ranks = dict(zip(map(id, results), find_unattacked_ranks(results), strict=True))
    ruined_positions = {
        position
        for run, scored_run in zip(compared_results, scored_results, strict=True)
        if (position := layout.locate(run.settings)) in table.cells
        and layout.includes(run)
        and layout.metric not in COST_METRICS
        and has_hidden_ruin(run, scored_run.ranks, unattacked_ranks[id(run)])
    }
    if ruined_positions:
        table = _mark_ruin(table, _tabulate(compared_results, over, layout), ruined_positions)
    notes = [
        *describe_setup(compared_results, over),
        *table.notes,
        *describe_comparison(compared_results, scored_results),
        *matching_notes,
    ]
    unfair_contests = {*map(make_contest_key, unmatched_results)}
    if table.layout.metric in COST_METRICS and (aimless_contests := _find_aimless_contests(compared_results, layout)):
        unfair_contests |= aimless_contests
        notes.append(_COST_NOTE)
    gaps = _count_missing_runs(results, missing_runs, layout)
    unfair_contests |= {(layout.get_group(row), column) for row, column in gaps}
    cells = {
        (row, column): cell._replace(
            best=cell.best and (layout.get_group(row), column) not in unfair_contests, missing=gaps[row, column]
        )
        for (row, column), cell in table.cells.items()
    }
    scored = count_scored_ranks(compared_results, scored_results)
    return table._replace(cells=cells, notes=notes, scored=scored, is_narrowed=scored_results != nested_results)


def _tabulate(results: Sequence[Result], over: Mapping[str, Sequence[str]], layout: Layout) -> Table:
    """Return the table of the results, in which data sets have their own metrics if the layout sets them apart."""
    metrics = choose_metrics_by_data(results, layout)
    if not (metrics and "data" in (*layout.rows, layout.columns)):
        return _tabulate_metric(results, over, layout)
    parts = {
        data: _tabulate_metric(
            [result for result in results if result.settings["data"] == data],
            over,
            layout._replace(where={**layout.where, "data": [data]}),
        )
        for data in metrics
    }
    return _join_parts(parts, _build_table(results, over, layout._replace(metric="loss")))


def _mark_ruin(table: Table, whole_table: Table, positions: set[tuple[Row, str]]) -> Table:
    """Return the table in which these cells lose their star, and also have their mean in ``whole_table``."""
    cells = {
        position: cell._replace(best=False, all_honest=whole_table.cells[position].mean)
        for position, cell in table.cells.items()
        if position in positions and np.isfinite(cell.mean)
    }
    parts = {data: _mark_ruin(part, whole_table, positions) for data, part in table.parts.items()}
    return table._replace(cells={**table.cells, **cells}, parts=parts)


def _find_aimless_contests(results: Sequence[Result], layout: Layout) -> set[tuple[Row, str]]:
    """Return each group and column whose runs have not all reached the same stated goal."""
    goals = defaultdict[tuple[Row, str], set[str]](set)
    for run in (run for run in results if run.ranks and layout.includes(run)):
        row, column = layout.locate(run.settings)
        stop = run.setup.get("stop", "")
        is_reached = stop.partition("=")[0].strip() not in (SCORES, SETTLED, STALLED, STEADY) and not run.unconverged
        goals[layout.get_group(row), column].add(stop * is_reached)
    return {contest for contest, stops in goals.items() if len(stops) > 1 or "" in stops}


def _count_missing_runs(
    results: Sequence[Result], missing_runs: Sequence[Mapping[str, str]], layout: Layout
) -> Counter[tuple[Row, str]]:
    """Return how many runs, or partners of runs, each cell lacks, if it covers several combinations.

    In any other cell the number of seeds shows what is missing.
    """
    gaps = Counter(tuple(settings.values()) for settings in missing_runs)
    counts = defaultdict[tuple[Row, str], dict[Row, int]](dict)
    for settings in (*(result.settings for result in results), *missing_runs) if gaps else ():
        if all(settings[name] in values for name, values in layout.where.items()):
            combination = tuple(settings.values())
            partner = tuple({**settings, **layout.against}.values())
            counts[layout.locate(settings)][combination] = max(gaps[combination], gaps[partner])
    return +Counter({position: sum(parts.values()) for position, parts in counts.items() if len(parts) > 1})


def _leave_out_baseline(results: Sequence[Result], over: Mapping[str, Sequence[str]], layout: Layout) -> Layout:
    """Return the layout with the baseline's values filtered out of the settings that make neither rows nor columns.

    A run's difference from itself is 0, and would dilute a mean or cap a worst case. Other labels can name the same
    run, as the attack 'none' does for byzantine=0. A setting keeps its values if none would remain.
    """
    keys = {(run.seed, *run.settings.values()): run.key for run in results}
    compared_labels = {
        label
        for run in filter(layout.includes, results)
        if run.key != keys.get((run.seed, *{**run.settings, **layout.against}.values()))
        for label in run.settings.items()
    }.difference(layout.against.items())
    where = dict(layout.where)
    for name in over.keys() - {*layout.rows, layout.columns}:
        values = [value for value in over[name] if (name, value) in compared_labels]
        where |= {name: values} if 0 < len(values) < len(over[name]) else {}
    return layout._replace(where=where)


def choose_metrics_by_data(results: Sequence[Result], layout: Layout) -> dict[str, str]:
    """Return the default metric of each data set with results, or nothing if one metric serves the whole table."""
    groups = defaultdict[str, list[Result]](list)
    for result in results:
        if result.ranks and layout.includes(result):
            groups[result.settings.get("data", "")].append(result)
    metrics = {data: choose_metric(group, layout.metric)[0] for data, group in groups.items()}
    return metrics if len({*metrics.values()}) > 1 and "data" not in layout.against else {}


def _join_parts(parts: Mapping[str, Table], whole: Table) -> Table:
    """Return one table with the cells of all data sets.

    ``whole`` is their table in any common metric. It supplies the cells of data sets without any result.
    """
    cells = {
        position: cell for position, cell in whole.cells.items() if cell.failed == cell.runs > 0 or np.isinf(cell.mean)
    }
    cells |= {position: cell for part in parts.values() for position, cell in part.cells.items()}
    used_rows = {row for row, _ in cells}
    rows = dict.fromkeys(row for table in (whole, *parts.values()) for row in table.rows if row in used_rows)
    return whole._replace(
        layout=whole.layout._replace(
            metric=", ".join(f"{part.layout.metric} ({data})" for data, part in parts.items())
        ),
        rows=tuple(rows),
        cells=cells,
        notes=[name_source(note, data) for data, part in parts.items() for note in part.notes],
        parts=parts,
    )


def _tabulate_metric(scored_results: Sequence[Result], over: Mapping[str, Sequence[str]], layout: Layout) -> Table:
    """Return the table of a single metric, with learning alone, the unpersonalised means and notes on the metric."""
    metric, notes = choose_metric(scored_results, layout.metric)
    if not layout.metric and metric != GAIN:  # A note names the runs whose baseline gives no gain.
        check_metric([*filter(layout.includes, scored_results)], metric, must_be_common=True)
    has_streams = not (layout.metric or layout.against) and ONLINE_ERROR in collect_metric_names(
        filter(layout.includes, scored_results)
    )
    layout = layout._replace(metric=metric)
    table = _build_table(scored_results, over, layout)
    if any(result.alone for result in scored_results) and set(METHOD_SETTINGS).isdisjoint(layout.rows):
        table = _add_baseline_rows(table)
    if has_streams:
        online_cells = _build_table(scored_results, over, layout._replace(metric=ONLINE_ERROR)).cells
        errors = {key: (cell.mean, cell.alone) for key, cell in online_cells.items() if cell.seeds and cell.runs}
        table = table._replace(cells={key: cell._replace(online=errors.get(key)) for key, cell in table.cells.items()})
    if not layout.against and metric not in COST_METRICS:
        rates = average_backdoor_rates(scored_results, layout)
        table = table._replace(cells={key: cell._replace(backdoor=rates.get(key)) for key, cell in table.cells.items()})
    notes += describe_coverage([*filter(layout.includes, scored_results)], metric)
    if reasons := explain_missing_stars([*filter(layout.includes, scored_results)], metric):
        notes += reasons
        table = table._replace(cells={key: cell._replace(best=False) for key, cell in table.cells.items()})
    notes += describe_tuning_costs([*filter(layout.includes, scored_results)], metric)
    if metric == "seconds" and not has_loops(scored_results):
        notes.append(Note("Runs with equal rows share local fits of classes and counts, for which the first one pays."))
    personalised_positions = {
        layout.locate(candidate.settings)
        for candidate in scored_results
        if candidate.is_personalised and layout.includes(candidate)
    }
    if personalised_positions and UNPERSONALISED_PREFIX + layout.metric in collect_metric_names(scored_results):
        unpersonalised_cells = _build_table(
            [_undo_personalising(result) for result in scored_results], over, layout
        ).cells
        marked_cells = {
            position: table.cells[position]._replace(own=unpersonalised_cells[position].mean)
            for position in personalised_positions & {*unpersonalised_cells}
        }
        table = table._replace(cells={**table.cells, **marked_cells})
    elif personalised_positions and layout.metric not in (*COST_METRICS, "consensus_error"):
        notes.append(Note(f"Where runs personalise their models, {layout.metric} is that before personalising."))
    return table._replace(notes=notes)


def average_backdoor_rates(results: Sequence[Result], layout: Layout) -> dict[tuple[Row, str], tuple[float, float]]:
    """Return for each cell with a backdoor the success rate of its worst one, under attack and without."""
    samples = defaultdict[tuple[Row, str], dict[str, list[list[float]]]](lambda: defaultdict(list))
    for run in filter(layout.includes, results):
        sides = [_extract_metric(run.ranks, name) for name in (BACKDOOR_SUCCESS, TWIN_BACKDOOR_SUCCESS)]
        if sides[0]:
            rates = [combine_ranks([*side.values()] or [np.nan], layout._replace(metric="")) for side in sides]
            samples[layout.locate(run.settings)][run.settings.get(layout.worst, "")].append(rates)
    return {
        position: max(tuple(np.mean(rates, axis=0).tolist()) for rates in rates_by_attack.values())
        for position, rates_by_attack in samples.items()
    }


def _add_baseline_rows(table: Table) -> Table:
    """Return the table with learning alone below it, on all seeds that any of its rows has finished.

    There is one such row if all rows have the same baseline on the seeds that they share, and otherwise one for each.
    """
    baselines = [
        (row, column, key, value)
        for (row, column), cell in table.cells.items()
        for key, (_, value) in cell.pairs.items()
    ]
    joint_values = {(column, key): value for _, column, key, value in baselines}
    is_common = "data" not in table.layout.rows and all(
        np.isclose(value, joint_values[column, key], rtol=1e-6, atol=0) for _, column, key, value in baselines
    )
    samples = defaultdict[tuple[Row, str], _Sample](dict)
    worst_values = {}
    for row, column, key, value in sorted(baselines, key=lambda baseline: table.rows.index(baseline[0])):
        label = (ALONE, *[""] * (len(row) - 1)) if is_common else (f"{ALONE} ({row[0]})", *row[1:])
        samples[label, column][key] = value
        worst_values[label, column] = table.cells[row, column].worst
    cells = dict(table.cells)
    for position, sample in samples.items():
        means = _average_by_seed(sample)
        cells[position] = compute_mean_interval(means)._replace(seeds=len(means), worst=worst_values[position])
    return table._replace(rows=(*table.rows, *dict.fromkeys(row for row, _ in samples)), cells=cells)


def is_alone(row: Row) -> bool:
    """Return whether a row shows learning alone."""
    return any(label.partition(" (")[0] == ALONE for label in row)


def is_local(result: Result) -> bool:
    """Return whether the method of a run is learning alone."""
    return result.setup.get("algorithm", "").partition(":")[0] == "local"


def _needs_stored_baselines(results: Sequence[Result], layout: Layout) -> bool:
    """Return whether the runs have baselines of learning alone, and the rows do not compare the method 'local'."""
    compares_local = "algorithm" in layout.rows and {is_local(run) for run in results if run.ranks} == {False, True}
    return any(result.alone for result in results) and not compares_local


def choose_metric(results: Sequence[Result], requested_metric: str) -> tuple[str, list[Note]]:
    """Return the stored name of the metric to show, and a note if classes are rare.

    The AUC is the default only if all runs have one.
    """
    successful_runs = [result for result in results if result.ranks]
    names = collect_metric_names(successful_runs)
    if requested_metric:
        return requested_metric if requested_metric in names else METRIC_SYNONYMS.get(
            requested_metric, requested_metric
        ), []
    if has_loops(successful_runs):
        return choose_loop_metric(successful_runs), []
    if not all(AUC in collect_metric_names([result]) for result in successful_runs):
        names.discard(AUC)
    shares = [result.minority_share for result in successful_runs if result.minority_share is not None]
    share = float(np.mean(shares)) if shares else None
    metric = choose_default_metric(names, share) or "loss"
    if share is None or not are_classes_rare(share):
        return metric, []
    rarity_text = describe_rarity(share).capitalize()
    if metric == AUC:
        text = f"{rarity_text}, so the table shows the AUC, of which more is better, and not test_error."
        return AUC, [Note(text, paper="")]
    return metric, [Note(f"{rarity_text}, so error rates say little, but not all runs have an AUC.")]


def describe_comparison(results: Sequence[Result], scored_results: Sequence[Result]) -> list[Note]:
    """Return notes on settings that the runs did not test, on the scored ranks, and on differences between plans."""
    plans = [
        Planned(
            run.settings,
            run.seed,
            run.asked,
            run.taken,
            tuple(key for key in METHOD_SETTINGS if run.setup.get(key, "").partition(":")[0] == "auto"),
        )
        for run in results
        if run.taken
    ]
    return [
        *describe_untested_cells(results),
        *describe_scored_ranks(results, scored_results),
        *describe_unequal_tuning(results),
        *describe_differences(plans),
    ]


def _undo_personalising(result: Result) -> Result:
    """Return the result with its test metrics replaced by those from before the models were personalised."""
    ranks = {
        rank: {
            **metrics,
            **{
                name.removeprefix(UNPERSONALISED_PREFIX): value
                for name, value in metrics.items()
                if name.startswith(UNPERSONALISED_PREFIX)
            },
        }
        for rank, metrics in result.ranks.items()
    }
    return result._replace(ranks=ranks)


def _build_table(results: Sequence[Result], over: Mapping[str, Sequence[str]], layout: Layout) -> Table:
    """Return the table of the results for a layout, still without notes and without the unpersonalised means.

    Raises ConfigError if no run has the metric, or if the table would be empty.
    """
    included_results = [result for result in results if layout.includes(result)]
    check_metric(included_results, layout.metric, must_be_common=False)
    other_settings = [name for name in over if name not in (*layout.rows, layout.columns)]
    candidates = defaultdict[tuple[Row, str], dict[str, _Sample]](lambda: defaultdict(dict))
    unfailed_results = [result for result in included_results if not result.failed]
    run_values = list(
        _compute_run_values(
            unfailed_results,
            [result for result in results if not result.failed],
            layout,
        )
    )
    baselines = defaultdict[tuple[Row, str, str], _Sample](dict)
    labels = dict(zip((name for name in METHOD_SETTINGS if name in layout.rows), (ALONE, ""), strict=False))
    has_baseline_row = labels and _needs_stored_baselines(unfailed_results, layout)
    for settings, seed, value in _compute_baseline_values(unfailed_results, layout):
        key = _make_pairing_key(settings, seed, layout)
        baselines[*layout.locate(settings), settings.get(layout.worst, "")][key] = value
        if has_baseline_row:  # Among methods, learning alone competes for the star.
            run_values.append(({**settings, **labels}, seed, value))
    for settings, seed, value in run_values:
        candidates[layout.locate(settings)][settings.get(layout.worst, "")][
            _make_pairing_key(settings, seed, layout)
        ] = value
    if not candidates:
        raise ConfigError(
            "the table would be empty: no run with these settings has results. 'dmtl study' says which runs have "
            "failed, and computes the missing ones; --where and --against may also ask for too much."
        )
    cells, is_partial = _compute_cells(candidates, baselines, included_results, layout)
    orders = [[*over[name], ALONE, ""] for name in layout.rows]
    rows = sorted({row for row, _ in cells}, key=lambda row: tuple(map(list.index, orders, row)))
    columns = [value for value in over.get(layout.columns, [""]) if value in layout.where.get(layout.columns, [value])]
    occurring_labels = {item for settings, _, _ in run_values for item in settings.items()}
    other_values = {
        name: [value for value in over[name] if (name, value) in occurring_labels] for name in other_settings
    }
    seed_count = len({result.seed for result in included_results})
    variant_labels = (
        [run.settings[name] for name in METHOD_SETTINGS if name in over] for run in included_results if run.is_variant
    )
    variants = sorted({" with ".join(names) or "all runs" for names in variant_labels})
    return Table(
        layout,
        tuple(rows),
        tuple(columns),
        cells,
        other_values,
        seed_count,
        is_partial,
        variants=variants,
        test_sets=sorted({run.test_set for run in included_results if not is_loop(run.setup)}),
    )


def check_metric(results: Sequence[Result], metric: str, must_be_common: bool) -> None:
    """Raise ConfigError if all runs with results lack a metric or, with ``must_be_common``, if one does.

    A requested metric, such as a backdoor's success, may exist in only some runs. But a default metric must not leave
    out runs with another kind of target.
    """
    names = sorted(collect_metric_names(results))
    run = next((result for result in results if result.ranks and metric not in collect_metric_names([result])), None)
    if run and (must_be_common or metric not in names):
        label = ", ".join(f"{name}={value}" for name, value in run.settings.items())
        remedy = ""
        if metric.startswith("worst_"):
            remedy += f" For the worst honest rank, give --metric {metric.removeprefix('worst_')} --worst rank."
        remedy += " With --columns data, each data set has its own metric." * (
            must_be_common and "data" in run.settings
        )
        raise ConfigError(f"runs with {label} have no {metric!r}. The study has: {', '.join(names)}.{remedy}")


def _make_pairing_key(settings: Mapping[str, str], seed: int, layout: Layout) -> tuple[Any, ...]:
    """Return the key by which a run is paired with runs of other rows, which is its seed and the averaged settings."""
    layout_settings = (*layout.rows, layout.columns, layout.worst)
    return seed, *(value for name, value in settings.items() if name not in layout_settings)


def _compute_cells(
    candidates: Mapping[tuple[Row, str], Mapping[str, _Sample]],
    baselines: Mapping[tuple[Row, str, str], _Sample],
    results: Sequence[Result],
    layout: Layout,
) -> tuple[dict[tuple[Row, str], Cell], bool]:
    """Return the cells by row and column, and whether some leave out runs that their competitors lack.

    ``candidates`` has a cell's sample for each value of ``layout.worst``, and the worst sample is shown. If a run fails
    on only some seeds, the other cells keep those seeds, since they may well be the hardest ones.
    """
    feasible_combinations = {tuple(result.settings.values()) for result in results if not result.failed}
    failed_pairs = defaultdict[tuple[Row, str], set[tuple[Any, ...]]](set)
    for result in results:
        if result.failed and tuple(result.settings.values()) in feasible_combinations:
            failed_pairs[layout.locate(result.settings)].add(_make_pairing_key(result.settings, result.seed, layout))
    sign = get_metric_sign(layout.metric)
    groups = defaultdict[tuple[Row, str], dict[tuple[Row, str], tuple[str, _Sample]]](dict)
    for (row, column), samples in candidates.items():
        errors = [sign * np.mean([*sample.values()]) for sample in samples.values()]
        groups[layout.get_group(row), column][row, column] = [*samples.items()][np.argmax(errors)]
    failures = Counter(layout.locate(result.settings) for result in results if result.failed)
    cells = dict.fromkeys(failures, Cell(np.nan, np.nan))
    is_partial = False
    for group in groups.values():
        common_pairs = set.intersection(
            *({*sample, *failed_pairs[position]} for position, (_, sample) in group.items())
        )
        seed_means = {}
        for position, (worst_value, sample) in group.items():
            paired_sample = {pair: value for pair, value in sample.items() if pair in common_pairs} or sample
            is_partial |= len(paired_sample) < len(sample)
            means = _average_by_seed(paired_sample)
            infinite_values = [value for value in sample.values() if np.isinf(value)]
            baseline = baselines.get((*position, worst_value), {})
            pairs = {
                key: (value, baseline[key])
                for key, value in paired_sample.items()
                if key in baseline and not np.isinf(value)
            }
            cells[position] = compute_mean_interval(infinite_values[:1] or means)._replace(
                worst=worst_value,
                seeds=len(means),
                pairs=pairs,
                is_worst_distinct=not is_alone(position[0])
                and any(other != sample for other in candidates[position].values()),
            )
            if not infinite_values:
                seed_means[position] = means
        # A worst case is unknown if some attack has made all its runs fail.
        is_paired = common_pairs and not any(
            (failures if layout.worst else failed_pairs)[position] for position in group
        )
        for conditions in {layout.get_conditions(row) for row, _ in seed_means} if is_paired else ():
            rivals = {key: means for key, means in seed_means.items() if layout.get_conditions(key[0]) == conditions}
            if best_position := _find_best_cell(rivals, layout.metric):
                cells[best_position] = cells[best_position]._replace(best=True)
    counts = Counter(layout.locate(result.settings) for result in results)
    positions_beyond_guarantee = {layout.locate(run.settings) for run in results if run.beyond and not is_local(run)}
    unconverged_positions = {layout.locate(result.settings) for result in results if result.unconverged}
    tested_positions = {layout.locate(result.settings) for result in results if not result.powerless}
    attacked_positions = {layout.locate(run.settings) for run in results if _is_attacked(run)}
    methods = name_unstated_methods(results, layout)
    for position, cell in cells.items():
        marked_cell = cell._replace(
            is_attacked=position in attacked_positions,
            method=methods.get(position, ""),
            beyond=position in positions_beyond_guarantee,
            unconverged=position in unconverged_positions,
            powerless=position in counts and position not in tested_positions,
        )
        cells[position] = marked_cell._replace(failed=failures[position], runs=counts[position])
    return cells, is_partial


def _is_attacked(run: Result) -> bool:
    """Return whether attackers could act on a run. One that has diverged has not stored their share."""
    has_attackers = run.share or (not run.ranks and run.setup.get("byzantine", "0") not in ("0", "0%"))
    return bool(has_attackers and not (run.powerless or run.failed or is_local(run)))


def name_unstated_methods(results: Sequence[Result], layout: Layout) -> dict[tuple[Row, str], str]:
    """Return the methods of each cell whose runs left the choice to dmtl, or gave another name, such as 'gossip'."""
    runs = [run for run in results if run.taken and not has_own_code(run.taken, "algorithm")]
    has_one_method = len({run.taken[""]["algorithm"] for run in runs}) == 1
    methods = defaultdict[tuple[Row, str], dict[str, None]](dict)
    renamed_positions = set()
    for run in runs:
        method = run.taken[""]["algorithm"]
        methods[layout.locate(run.settings)][method] = None
        is_in_setup = has_one_method and "algorithm" not in run.settings
        if run.setup and run.setup.get("algorithm", method if is_in_setup else "").partition(":")[0] != method:
            renamed_positions.add(layout.locate(run.settings))
    return {position: " or ".join(names) for position, names in methods.items() if position in renamed_positions}


class Places(NamedTuple):
    """The mean place of each row when the rows are ranked within each column."""

    mean: Mapping[str, float]
    """The mean place of each row, where 1 is the best. The rows are sorted from best to worst."""
    critical: float
    """The smallest difference between two mean places that is significant at the 5 % level."""


def compute_mean_places(table: Table) -> Places:
    """Rank the rows within each column, which is a data set, and return their mean places.

    The critical difference is that of Nemenyi's test: Demsar, "Statistical comparisons of classifiers over multiple
    data sets", JMLR 7, 2006. No cell may be missing.
    """
    from scipy.stats import rankdata, studentized_range

    if missing_cell := next(
        ((row, column) for row in table.rows for column in table.columns if (row, column) not in table.cells), None
    ):
        raise ConfigError(
            f"{', '.join(missing_cell[0])!r} has no results on {missing_cell[1]!r}, so places cannot be compared."
        )
    signs = [get_metric_sign(table.get_metric(table.rows[0], column)) for column in table.columns]
    means = np.array([[table.cells[row, column].mean for column in table.columns] for row in table.rows]) * signs
    mean_places = rankdata(means, axis=0).mean(axis=1)
    row_count, data_set_count = means.shape
    critical_difference = float(
        studentized_range.ppf(CONFIDENCE_LEVEL, row_count, np.inf)
        / np.sqrt(2)
        * np.sqrt(row_count * (row_count + 1) / (6 * data_set_count))
    )
    order = np.argsort(mean_places, kind="stable")
    return Places({", ".join(table.rows[row]): float(mean_places[row]) for row in order}, critical_difference)


def collect_metric_names(results: Iterable[Result]) -> set[str]:
    """Return the names of all metrics that occur in the results."""
    return {name for result in results for metrics in result.ranks.values() for name in metrics}


def compute_mean_interval(values: Sequence[float]) -> Cell:
    """Return a cell with the mean of the seeds' values and half the width of its confidence interval."""
    from scipy.special import stdtrit

    means = np.array(values)
    if len(means) < 2 or not np.isfinite(means).all():
        return Cell(float(means.mean()), np.nan)
    spread = stdtrit(len(means) - 1, (1 + CONFIDENCE_LEVEL) / 2) * means.std(ddof=1) / np.sqrt(len(means))
    return Cell(float(means.mean()), float(spread))


def check_layout(layout: Layout, grid_values: Mapping[str, Sequence[str]], with_reference: bool) -> None:
    """Raise ConfigError if the layout names a setting or a value that the study does not have, or a setting twice.

    ``with_reference`` says that the study has baselines of learning alone, so that the value "alone" is allowed too.
    """
    layout_settings = [name for name in (*layout.rows, layout.columns, layout.worst) if name]
    against = {
        name: value
        for name, value in layout.against.items()
        if not (with_reference and name in METHOD_SETTINGS and value == ALONE)
    }
    for name in (*layout_settings, *layout.where, *against):
        if name not in grid_values:
            raise ConfigError(f"the study does not vary {name!r}. It varies: {', '.join(grid_values)}.")
        if layout_settings.count(name) > 1:
            raise ConfigError(f"{name!r} is named twice. Give it to only one of --rows, --columns and --worst.")
    filter_pairs = [(name, value) for name, values in layout.where.items() for value in values]
    for name, value in (*filter_pairs, *against.items()):
        allowed_values = (
            [*grid_values[name], ALONE] if with_reference and name in METHOD_SETTINGS else grid_values[name]
        )
        if value not in allowed_values:
            raise ConfigError(
                f"the study has no {name}={value}. Its values of {name} are: {'; '.join(allowed_values)}."
            )


def _compute_run_values(
    included_results: Sequence[Result], results: Sequence[Result], layout: Layout
) -> Iterator[_Figure]:
    """Yield the settings, seed and value of each included run that has the metric.

    A run that has diverged has an infinitely bad value.

    With ``layout.against`` a rank's value is its difference from a partner among all ``results``, at the ranks that are
    honest in both. A run without a partner is left out.
    """
    partners = {(result.seed, *result.settings.values()): result.ranks for result in results}
    worst_value = get_metric_sign(layout.metric) * np.inf
    for result in included_results:
        settings = result.settings
        values = _extract_metric(result.ranks, layout.metric)
        if layout.against:
            partner = partners.get((result.seed, *{**settings, **layout.against}.values()))
            if ALONE in map(layout.against.get, METHOD_SETTINGS):
                partner = None if layout.metric == ONLINE_ERROR and result.has_other_stream else result.alone or None
            if partner is None:
                continue
            if result.ranks and not partner:
                yield settings, result.seed, -worst_value
            partner_values = _extract_metric(partner, layout.metric)
            values = {rank: value - partner_values[rank] for rank, value in values.items() if rank in partner_values}
        if values or not result.ranks:
            yield settings, result.seed, combine_ranks([*values.values()], layout) if values else worst_value


def _compute_baseline_values(included_results: Sequence[Result], layout: Layout) -> Iterator[_Figure]:
    """Yield the settings and seed of each run, and the value of learning alone on that seed and its honest ranks.

    Each method in the rows has a baseline with its own training. Of those with the most seeds, the best one counts for
    all. If the rows compare the method 'local', or the study has no baselines, its runs take their place.
    """
    if layout.against or layout.metric in COST_METRICS:
        return
    has_baselines = _needs_stored_baselines(included_results, layout)
    if layout.metric == ONLINE_ERROR:
        included_results = [result for result in included_results if not result.has_other_stream]
    method_settings = [name for name in METHOD_SETTINGS if name in layout.rows or not has_baselines]

    def make_cell_key(result: Result) -> Row:
        return tuple(value for name, value in result.settings.items() if name not in method_settings)

    # A diverged run does not know its honest ranks.
    honest_ranks = {(make_cell_key(result), result.seed): result.ranks for result in included_results if result.ranks}
    baselines_by_cell = defaultdict[Row, dict[Row, dict[int, float]]](lambda: defaultdict(dict))
    for result in included_results:
        if not (has_baselines or is_local(result)):
            continue
        values = _extract_metric(result.alone if has_baselines else result.ranks, layout.metric)
        ranks = honest_ranks.get((make_cell_key(result), result.seed), values)
        if honest_values := [value for rank, value in values.items() if rank in ranks]:
            baselines_by_cell[make_cell_key(result)][tuple(result.settings.values())][result.seed] = combine_ranks(
                honest_values, layout
            )
    sign = get_metric_sign(layout.metric)
    best_baselines = {
        key: min(baselines.values(), key=lambda values: (-len(values), sign * np.mean([*values.values()])))
        for key, baselines in baselines_by_cell.items()
    }
    for result in included_results:
        if result.seed in (baseline := best_baselines.get(make_cell_key(result), {})):
            yield result.settings, result.seed, baseline[result.seed]


def _extract_metric(ranks: Ranks, metric: str) -> dict[int, float]:
    """Return the value of each rank that has the metric. A value that was not finite is NaN."""
    return {rank: float(np.array(metrics[metric], float)) for rank, metrics in ranks.items() if metric in metrics}


def combine_ranks(values: Sequence[float], layout: Layout) -> float:
    """Return the mean of the values of a run's honest ranks, or the worst if the layout asks for that."""
    sign = get_metric_sign(layout.metric)
    return float(sign * np.max(sign * np.array(values)) if layout.worst_rank else np.mean(values))


def _average_by_seed(sample: _Sample) -> list[float]:
    """Return the mean of each seed's runs, in the order of the seeds. All runs have the same weight."""
    runs = defaultdict[int, list[float]](list)
    for (seed, *_), value in sample.items():
        runs[seed].append(value)
    return [float(np.mean(runs[seed])) for seed in sorted(runs)]


def _find_best_cell(seed_means: Mapping[tuple[Row, str], Sequence[float]], metric: str) -> tuple[Row, str] | None:
    """Return the row and column of the cell that is significantly better than every other, or else None.

    The tests are paired t-tests over seeds with Holm's correction. Cells with a value that is not finite are ignored,
    and at least two cells and two seeds are needed.
    """
    from scipy.special import stdtr

    errors = {
        position: get_metric_sign(metric) * np.array(values)
        for position, values in seed_means.items()
        if np.isfinite(values).all()
    }
    if len(errors) < 2:
        return None
    best_position = min(errors, key=lambda position: errors[position].mean())
    differences = np.array(
        [errors[position] - errors[best_position] for position in errors if position != best_position]
    )
    seed_count = differences.shape[1]
    if seed_count < 2 or not differences.any(axis=1).all():
        return None
    with np.errstate(divide="ignore"):  # A difference may be the same on every seed.
        p_values = stdtr(
            seed_count - 1, -differences.mean(axis=1) * np.sqrt(seed_count) / differences.std(axis=1, ddof=1)
        )
    # The tests are two-sided, because the data have chosen which cell is the best.
    return best_position if is_significant_after_holm(2 * p_values) else None


def is_significant_after_holm(p_values: ArrayLike) -> bool:
    """Return whether all these p-values are significant after Holm's correction."""
    sorted_p_values = np.sort(p_values)
    return bool((sorted_p_values * np.arange(len(sorted_p_values), 0, -1)).max() < 1 - CONFIDENCE_LEVEL)
