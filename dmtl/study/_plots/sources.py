"""The runs behind a figure, arranged in lines and panels.

A source is one run in a figure, and its course is its training history.

Theory of operation
-------------------
No rank knows the objective, and no folder has the models of past rounds. But a run gives the same models whenever it is
repeated, so a figure that needs more than was stored repeats the run in this process. The repetition counts only if it
reproduces the stored losses, or if another release computed these; the figure then says that today's rules drew it. A
repetition runs no user code that the settings name, so a study records the disagreement of such runs while it computes
them.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from dmtl.core.errors import ConfigError, DmtlError, ResultsError
from dmtl.formats.migration import migrate_settings
from dmtl.formats.releases import is_other_release
from dmtl.inputs.places import guard_imports
from dmtl.inputs.text import join_first_items
from dmtl.planner.plan import plan_for_runner
from dmtl.results.scores.hindsight import refuse_code
from dmtl.results.scores.logged import choose_score, find_direction
from dmtl.results.scores.metric import AUC
from dmtl.results.scores.reader import Run
from dmtl.results.verdict.metrics import measure_late_loss_change
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config
from dmtl.settings.families import is_screened_variant
from dmtl.settings.loops import is_loop_run
from dmtl.settings.settings import normalise_specs, read_spec
from dmtl.settings.specs import find_builtin_method
from dmtl.study._loop.definition import is_loop
from dmtl.study._plots.course import (
    CURVES_FOLDER,
    Course,
    CourseLog,
    DisagreementLog,
    RedrawnCourse,
    load_course,
    read_course,
    watch_final_run,
)
from dmtl.study._plots.objective import CONVEX_METHODS, Objective
from dmtl.study._results import Grid, Result
from dmtl.study._setup import describe_setup
from dmtl.study.statistics import METHOD_SETTINGS, Layout, describe_comparison, name_unstated_methods
from dmtl.study.tables import condense_notes

WITHOUT_FILES = {"checkpoint_every": 0, "timeline": False, "trace": False, "force": True}


@dataclass
class Source:
    """One run in a figure. The runs of a line differ only in their seed.

    The flag ``beyond`` says that the run was beyond the guarantee of its screen or method, and ``powerless`` that its
    attack had no way to act.
    """

    panel: str
    line: str
    seed: int
    settings: Mapping[str, Any]
    losses: Sequence[float | None]
    """The last training loss of each honest rank. The sequence is empty if the run has diverged or failed."""
    beyond: bool
    powerless: bool
    course: Course | None
    home: tuple[Path, str] | None = None
    """The folder of its study and its key, under which a repetition is stored. Only this release's runs have one."""
    alone: Mapping[str, float] = field(default_factory=dict)
    """The mean test metrics of its honest ranks when each learns alone, where these are known."""
    is_variant: bool = False
    is_personalised: bool = False
    notes: Sequence[str] = ()
    """Sentences on the differences between the runs of its study that their labels do not show."""
    unconverged: bool = False
    is_from_other_release: bool = False
    folder: Path | None = None
    """The folder of its study."""

    @property
    def remark(self) -> str:
        """The remark on the run for the caption of a figure, or an empty string."""
        if not self.losses:
            return "the line ends where a run diverged or failed"
        remarks = {
            "the attack had no way to act": self.powerless,
            "the penalty is its screened variant": self.is_variant,
            "the final models are personalised by a last step": self.is_personalised,
        }
        return " and ".join(remark for remark, is_relevant in remarks.items() if is_relevant)

    def get_course(self, metric: str = "") -> Course:
        """Return the course. The run is repeated if it has none, or if the ``metric`` is missing and can be recomputed.

        The gap, the objective, the disagreement and the AUC can be recomputed, and the new course is stored in the
        run's study if possible. Raises ConfigError, with a clause that gives the reason, if there is no course.
        """
        curves = self.course.curves if self.course else {}
        if not self.losses and metric not in curves:
            raise ConfigError("it diverged or failed")
        if not self.losses:  # The last values of a diverged run must not be carried forward while other seeds continue.
            rounds = [*curves["rounds"], (curves["rounds"][-1] or 0) + 1]
            return Course({name: [*values, None] for name, values in curves.items()} | {"rounds": rounds})
        is_certified = metric == "gap" and np.isfinite(np.array(curves.get("bound", ()), float)).any()
        has_classes = "test_error" in curves
        can_recompute = metric in ("gap", "objective", "disagreement") or (metric == AUC and has_classes)
        is_missing = can_recompute and metric not in curves and not is_certified
        if self.course is None or is_missing:
            if not self.settings:
                raise ConfigError("its folder lacks its settings")
            if is_loop(self.settings) or is_loop_run(self.settings):
                raise ConfigError("its training loop has not logged what the figure needs")
            try:
                with guard_imports(refuse_code), np.errstate(all="ignore"):
                    new_course = self._repeat_run(metric if is_missing else "")
            except (DmtlError, NotImplementedError, np.linalg.LinAlgError) as error:
                raise ConfigError(str(error).rstrip(".")) from error
            new_course.curves.pop("seconds", None)  # They include the time of the new measurements.
            if "seconds" in curves and curves["rounds"] == new_course.curves["rounds"]:
                new_course.curves["seconds"] = curves["seconds"]
            if self.home and not (self.home[0] / CURVES_FOLDER).is_symlink():
                with suppress(ResultsError):  # The folder might not be writable.
                    new_course.write(*self.home)
            return new_course
        return self.course

    def _repeat_run(self, metric: str) -> Course:
        """Repeat the run in this process, check it against the stored losses, and return its course with ``metric``."""
        settings = locate_files(self.settings, self.folder)
        config = parse_config(settings)
        is_objective_needed = metric in ("gap", "objective")
        if is_objective_needed and find_builtin_method(config.algorithm) not in CONVEX_METHODS:
            raise ConfigError("no convex objective is known for its method")
        if config.transport == "async":
            raise ConfigError("asynchronous ranks cannot be repeated; take --transport simulated-async")
        timing = {} if config.asynchronous else {"transport": "simulated", "on_failure": "abort"}
        plan = plan_for_runner(parse_config({**settings, **WITHOUT_FILES, **timing}))
        objective = Objective(plan) if is_objective_needed else None
        log = CourseLog(plan, objective, metric == AUC)
        disagreement = DisagreementLog(plan)
        runner = Runner(plan, observers=[log, disagreement], progress=False)
        watch_final_run(runner)
        runner.run(judge=False)
        models = [model for _, model in sorted(log.models.items())]
        losses = [runner.nodes[rank].task.loss(model) for rank, model in sorted(log.models.items())]
        tolerance = np.finfo(config.dtype).eps ** 0.5
        course = log.build_course()
        if len(losses) != len(self.losses) or not np.allclose(losses, np.array(self.losses, float), tolerance, 1e-14):
            if not self.is_from_other_release:
                raise ConfigError("repeating it gives other models, as with changed data or a lost rank")
            course = RedrawnCourse(**msgspec.structs.asdict(course))
        course.curves["disagreement"] = [disagreement.average(round or 0) for round in course.curves["rounds"]]
        if objective:
            values = np.array([log.objectives.get(int(round or 0), np.nan) for round in course.curves["rounds"]])
            course.curves["objective"] = values.tolist()
            if metric == "gap":
                minimum = objective.minimise(np.column_stack(models).astype(float))
                course.curves["gap"] = np.maximum(values - minimum, objective.precision * max(abs(minimum), 1)).tolist()
        return course


def get_repeated_settings(grid: Grid, result: Result) -> Mapping[str, Any]:
    """Return the settings that repeat a run. Another release may have chosen its strength otherwise, so it is named."""
    settings = grid.settings.get(result.key, {})
    if not (settings and is_other_release(grid.release)):
        return settings
    with suppress(ConfigError):  # The repetition reports it.
        method = read_spec(settings, "algorithm")
        taken = {} if "" in method else result.taken.get(f"algorithm {method['name']}", {})
        if strengths := {name: taken[name] for name in ("strength", "own") if name in taken}:
            return {**settings, "algorithm": strengths | method}
    return settings


def locate_files(settings: Mapping[str, Any], study: Path | None) -> Mapping[str, Any]:
    """Return the settings of a run in which data and graphs that are not found from here lie above its ``study``.

    Their paths are relative to the folder in which the study began. The stored losses tell if the files are right.
    """
    located = dict(settings)
    for key in settings.keys() & {"data", "topology"} if study else ():
        with suppress(ConfigError, OSError):  # The repetition reports these.
            spec = normalise_specs(key, settings[key])
            for name in spec.keys() & {"path", ""} if spec["name"] in ("file", "images") else ():
                paths = (folder / str(spec[name]) for folder in (Path(), *Path(study or "").absolute().parents))
                located[key] = {**spec, name: str(next(filter(Path.exists, paths), spec[name]))}
    return located


def describe_redrawn_lines(names: Sequence[str]) -> list[str]:
    """Return the sentence on the lines or points whose repetition differs from what another release stored, if any."""
    if not names:
        return []
    return [
        f"Today's rules drew {join_first_items([*map(repr, names)], 3)}: the repetition differs from the losses that "
        "another release stored."
    ]


def arrange_runs(runs: Sequence[Run], names: Sequence[str]) -> list[Source]:
    """Return a source for each run, whose line is labelled by its entry of ``names``.

    Runs that differ only in their seed share a line, which is named after the first of them without its trailing
    number.
    """
    groups = defaultdict[str, list[int]](list)
    for index, run in enumerate(runs):
        # The seed decides which ranks are Byzantine, and with them the default number of rounds.
        faults = [{**group, "ranks": len(group.get("ranks", ()))} for group in run.config.get("byzantine", ())]
        ignored_settings = {"seed": 0, "name": "", "out": ""} | ({"byzantine": faults, "rounds": 0} if faults else {})
        groups[repr({**run.config, **ignored_settings})].append(index)
    lines = list(names)
    for group in groups.values():
        if len({runs[index].config.get("seed") for index in group}) == len(group) > 1:
            stem = re.sub(r"[-_/ ]*(seed)?[-_=]?\d+$", "", names[group[0]])
            line = stem if stem and stem not in lines else names[group[0]]
            lines = [line if index in group else current_line for index, current_line in enumerate(lines)]
    sources = []
    for run, line in zip(runs, lines, strict=True):
        losses = [] if any(rank.failed for rank in run.honest) else [rank.get_last("loss") for rank in run.honest]
        is_beyond_guarantee = any(rank.is_beyond_guarantee for rank in run.ranks)
        is_attack_powerless = any(rank.start.get("powerless") for rank in run.ranks)
        seed = run.config.get("seed", 0)
        baseline_metrics = _average_test_metrics([rank.alone for rank in run.scored])
        is_variant = is_screened_variant(run.config.get("algorithm", {}))
        versions = [rank.start.get("versions") for rank in run.ranks if rank.start]
        is_other = any(not isinstance(entry, Mapping) or is_other_release(entry.get("dmtl")) for entry in versions)
        source = Source(
            "",
            line,
            seed,
            migrate_settings(run.config) if is_other and run.config else run.config,
            losses,
            is_beyond_guarantee,
            is_attack_powerless,
            read_course(run),
            None,
            baseline_metrics,
            is_variant,
        )
        source.is_from_other_release = is_other
        source.is_personalised = bool(run.config.get("personalise"))
        source.notes = ["Only ranks that are honest in all runs are scored."] * bool(run.unscored)
        if is_loop_run(run.config):
            source.notes = [*source.notes, *_describe_mixed_scores([rank.table for rank in run.scored])]
        source.unconverged = bool(losses and not run.config.get("stop") and measure_late_loss_change(run))
        sources.append(source)
    return sources


def _describe_mixed_scores(ranks: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a sentence if the ranks of a loop, which have logged these metrics, differ in their scores."""
    scores = sorted({*map(choose_score, ranks)} - {""})
    if len(scores) < 2:
        return []
    return [f"The ranks' scores are {' or '.join(scores)}, and a curve covers only those that log its metric."]


def _average_logged_metrics(ranks: Sequence[Mapping[str, float | None]]) -> dict[str, float]:
    """Return the mean of each score of a loop over the ranks that log it."""
    names = {name for metrics in ranks for name in metrics if find_direction(name)}
    means = {name: np.array([metrics[name] for metrics in ranks if name in metrics], float).mean() for name in names}
    return {name: float(mean) for name, mean in means.items() if np.isfinite(mean)}


def _average_test_metrics(ranks: Sequence[Mapping[str, float | None]]) -> dict[str, float]:
    """Return the mean of each test metric that all ranks have."""
    names = {name for metrics in ranks for name in metrics if name.startswith("test_")}
    means = {name: float(np.array([metrics.get(name) for metrics in ranks], float).mean()) for name in names}
    means["accuracy"] = 1 - means.get("test_error", np.nan)
    return {name: mean for name, mean in means.items() if np.isfinite(mean)}


def arrange_study(folder: Path, grid: Grid, results: Sequence[Result], layout: Layout) -> list[Source]:
    """Return a source for each run of a study that the ``layout`` includes.

    Each row of the layout, by default each method, gets a line. Each combination of the other settings gets a panel.
    """
    varied_settings = [name for name, values in grid.over.items() if len(layout.where.get(name, values)) > 1]
    non_column_settings = [name for name in varied_settings if name != layout.columns]
    methods = [name for name in non_column_settings if name in METHOD_SETTINGS] or non_column_settings[:1]
    rows = layout.rows or (non_column_settings if layout.columns else methods) or [*grid.over][:1]

    def make_label(result: Result, names: Sequence[str]) -> str:
        values = {name: result.settings[name] for name in names}
        return ", ".join(
            value if value[:1].isalpha() and value != "none" else f"{name} {value}" for name, value in values.items()
        )

    included_results = [result for result in results if layout.includes(result)]
    # A stored curve is the mean over all honest ranks of its run.
    notes = condense_notes(
        [*describe_setup(included_results, grid.over), *describe_comparison(included_results, included_results)]
    )
    if grid.has_loop:
        notes += _describe_mixed_scores([metrics for result in included_results for metrics in result.ranks.values()])
    average_baseline = _average_logged_metrics if grid.has_loop else _average_test_metrics
    if methods_by_line := name_unstated_methods(included_results, Layout(tuple(rows))):
        listing = "; ".join(f"{method} for {', '.join(row)}" for (row, _), method in methods_by_line.items())
        notes.append(f"The method that ran is {listing}.")
    is_other = is_other_release(grid.release)
    sources = []
    drawn_runs: set[tuple[str, str, int]] = set()
    for result in results:
        if layout.includes(result):
            omitted = (*rows, *result.idle_settings)
            panel = make_label(result, [name for name in grid.over if name not in omitted and len(grid.over[name]) > 1])
            losses = [metrics.get("loss") for _, metrics in sorted(result.ranks.items())]
            settings = get_repeated_settings(grid, result)
            line = make_label(result, rows)
            if (panel, line, result.seed) in drawn_runs:
                continue
            drawn_runs.add((panel, line, result.seed))
            sources.append(
                Source(
                    panel,
                    line,
                    result.seed,
                    settings,
                    losses,
                    result.beyond,
                    result.powerless,
                    load_course(folder, result.key),
                    None if is_other else (folder, result.key),
                    average_baseline([*result.alone.values()] if result.ranks else []),
                    result.is_variant,
                    result.is_personalised,
                    notes,
                    result.unconverged,
                    is_other,
                    folder,
                )
            )
    return sources
