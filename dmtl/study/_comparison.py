"""Compare the resolved plans of a study's runs, and report the differences that the labels of its cells do not show.

The labels of a run are its values of the settings that the study varies. A cell is the runs with the same labels.

Theory of operation
-------------------
A run stores an *outline* of its plan: every setting as text, under the component that owns it. The study stores the
same outline of the settings that the user requested, reduced to those that vary. A setting is reported if two runs with
the same seed and the same owner have different values. The report leaves out the runs whose value the user has stated,
because their label shows that value. This needs no knowledge of a setting, so one that the planner newly chooses is
named without new code. Settings of different methods cannot be compared by name, so the outline also has the training
that they amount to. It also has the planner's decisions that overrule a stated value. These make a label false, so they
are always reported.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import combinations, compress
from operator import not_
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core.node import Node, NodeState
from dmtl.experiment._defence.safeguard import format_screens
from dmtl.experiment.config import Config
from dmtl.experiment.families import format_method_name
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import get_setting_types
from dmtl.results.report.reader import format_spec
from dmtl.study._training import BY_CURVATURE, OWN_SOLVER, summarise_training

__all__ = [
    "MARKED_TEST_ROWS",
    "NO_OUTLINE",
    "Note",
    "Outline",
    "Planned",
    "describe_differences",
    "drop_common_settings",
    "list_replacements",
    "name_affected_cells",
    "outline_config",
    "outline_run",
]

Outline = Mapping[str, Mapping[str, str]]
"""The settings of a run as text, keyed by the component that owns them, such as "screen median", and then by name."""
NO_OUTLINE: Outline = {}
MARKED_TEST_ROWS = "as marked in the data"
"""The value of ``test`` in the outline of a run whose data bring their own split."""
Labels = Mapping[str, str]
"""The values of the settings that a study varies."""
_Cell = tuple[tuple[str, str], ...]
"""The labels of a table cell, or some of them, as pairs of a setting's name and its value."""

_OR = ", or "
_RUN_OWNER = ""
"""The owner of the settings that belong to no component."""
_ATTACKERS = "byzantine the Byzantine ranks"
_TRAINING = "training"
_REPLACED = "replaced"
"""The owner under which an outline has a sentence for each stated setting that the planner has overruled."""
_ABSENT = "none"
_IGNORED_SETTINGS = ("name", "out", "seed", "format", "force", "eval_every", "curve_rows", "rank_order", "personalise")
"""The settings that are not compared, because they change no model, pair the runs, or have their own mark in a cell."""
_CAPS = ("cap of pdmm", "cap of dadmm")
_CAP_TEXT = "A screen switches on this cap, with which each rank keeps its own model."
_STEP_SETTINGS = ("step_size", "rho", "sigma")
_MAX_LISTED_VALUES = 4
"""The largest number of numeric values that a note lists. If there are more, it gives the smallest and the largest."""
_UNEQUAL_STEPS_RATIO = 2
"""The ratio between the gradient steps of two runs from which the note on this difference is essential."""


class Note(NamedTuple):
    """A sentence that is printed below a table."""

    text: str
    is_essential: bool = True
    """Whether the note changes how the table must be read. Other notes are printed only if no file contains them."""
    setting: str = ""
    """The setting in which cells differ according to the note, or an empty string."""


class Planned(NamedTuple):
    """One run of a comparison, with the outlines of its requested (``asked``) and its actual (``taken``) settings."""

    labels: Labels
    seed: int
    asked: Outline
    taken: Outline
    left_to_auto: tuple[str, ...] = ()
    """Those of the settings "algorithm" and "screen" that were stated as auto."""


def outline_config(config: Config, **measurements: Any) -> dict[str, dict[str, str]]:
    """Return the outline of a configuration. Values that were measured in the run replace settings of the same name."""
    config_values = msgspec.to_builtins(config) | measurements
    config_values.pop("planning", None)  # This entry is a record of the planner, and not a setting.
    outline: dict[str, dict[str, str]] = {_RUN_OWNER: {}}

    def add_components(owner: str, key: str, components: Sequence[tuple[str, Mapping[str, Any]]]) -> None:
        outline.setdefault(owner, {})[key] = "+".join(spec["name"] for _, spec in components) or _ABSENT
        for kind, spec in components:
            component_settings = outline.setdefault(f"{kind} {format_method_name(spec)}", {})
            for name, value in spec.items():
                if name != "name":  # A value without a name is that of the first setting.
                    component_settings[name or next(iter(get_setting_types(kind, spec["name"])), "")] = _format_value(
                        value
                    )

    *pre_screens, screen = config_values.pop("screen")
    add_components(_RUN_OWNER, "screen", [*(("pre-screen", spec) for spec in pre_screens), ("screen", screen)])
    if groups := [group for group in config_values.pop("byzantine") if group["ranks"] or group["count"]]:
        for kind in ("attack", "poison"):
            add_components(_ATTACKERS, kind, [(kind, group[kind]) for group in groups if group[kind]])
    for key, value in config_values.items():
        if isinstance(value, Mapping):
            add_components(_RUN_OWNER, key, [(key.replace("_", "-"), value)])
        elif key not in _IGNORED_SETTINGS:
            outline[_RUN_OWNER][key] = _format_value(value)
    return outline


def outline_run(plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState], rounds: int) -> Outline:
    """Return the outline of a run that has ended in ``states`` after the given number of ``rounds``.

    Besides the settings, it has the planner's overruling decisions and, if there are ``states``, the training.
    """
    test = MARKED_TEST_ROWS if plan.config.test and plan.pool.test is not None else plan.config.test
    outline = outline_config(plan.config, rounds=rounds, test=test)
    if replacements := {
        decision.setting: decision.describe() for decision in plan.decisions if decision.overruled is not None
    }:
        outline[_REPLACED] = replacements
    if states:
        training = summarise_training(plan, nodes, states)._asdict()
        outline[_TRAINING] = {key: _format_value(value) for key, value in training.items() if value is not None}
    step_sizes = []
    for node in nodes:
        method = node.algorithm
        while isinstance(method, Wrapped):
            method = method.inner
        if method.common_step and isinstance(method.step_size, float):
            # A stated step size applies to all columns, so it must be that of the steepest.
            step_sizes.append(method.step_size * float(getattr(method, "shares", np.ones(1)).min()))
    if step_sizes:  # A rank whose loss is too steep for the common step takes a shorter one.
        outline[f"algorithm {format_method_name(plan.config.algorithm)}"]["step_size"] = _format_value(max(step_sizes))
    return outline


def drop_common_settings(outlines: Mapping[str, Outline]) -> dict[str, Outline]:
    """Return the outlines, under the same keys, without the settings that all of them have with the same value."""
    entries = [
        {(owner, *item) for owner, owner_settings in outline.items() for item in owner_settings.items()}
        for outline in outlines.values()
    ]
    common_entries = set.intersection(*entries) if entries else set()
    return {
        name: {
            owner: varied_settings
            for owner, owner_settings in outline.items()
            if (
                varied_settings := {
                    key: value for key, value in owner_settings.items() if (owner, key, value) not in common_entries
                }
            )
        }
        for name, outline in outlines.items()
    }


def list_replacements(outline: Outline) -> list[str]:
    """Return a sentence for each stated setting that the planner has overruled in a run."""
    return [*outline.get(_REPLACED, {}).values()]


def describe_differences(runs: Sequence[Planned]) -> list[Note]:
    """Return notes on overruled settings, on unrequested differences between the runs, and on unequal training."""
    notes = [*_describe_choices(runs), *_describe_replacements(runs)]
    names = dict.fromkeys(
        (owner, key) for run in runs for owner, owner_settings in run.taken.items() for key in owner_settings
    )
    for owner, key in names:
        path = f"{owner.partition(' ')[0]}.{key}" if owner else key
        values = [(run, run.taken[owner].get(key, _ABSENT)) for run in runs if owner in run.taken]
        seed_value_pairs = [(run.seed, value) for run, value in values if path not in run.taken.get(_REPLACED, ())]
        if owner in (_TRAINING, _REPLACED) or not _has_difference_within_group(seed_value_pairs):
            continue
        explained = [path in run.left_to_auto or run.asked.get(owner, {}).get(key) == value for run, value in values]
        unstated_runs = [*compress(values, map(not_, explained))]
        unstated_values = [(run.labels, value) for run, value in unstated_runs]
        if unstated_values:
            setting = f"{key} of {owner.partition(' ')[2]}" if owner else key
            stated_labels = [run.labels for run, _ in compress(values, explained)]
            text = f"Cells differ in {setting}: {_describe_values(unstated_values, stated_labels)}."
            remedy = _CAP_TEXT if setting in _CAPS else _advise_equal_steps(owner, key, unstated_runs)
            notes.append(Note(f"{text} {remedy}") if remedy else Note(text, False, setting))
    return [*notes, *_describe_training([run for run in runs if _TRAINING in run.taken])]


def _advise_equal_steps(owner: str, key: str, values: Sequence[tuple[Planned, str]]) -> str:
    """Return how to give a method one step size or penalty parameter, if its default differs on the same data."""
    is_unequal = _has_difference_within_group([((run.seed, run.labels.get("data")), value) for run, value in values])
    if not (is_unequal and owner.startswith("algorithm ") and key in _STEP_SETTINGS):
        return ""
    smallest = min((value for _, value in values if _parse_number(value)), key=float, default="VALUE")
    return f"To make them equal, state one value, as in --algorithm {owner.split()[1]}:{key}={smallest}."


def _describe_choices(runs: Sequence[Planned]) -> Iterator[Note]:
    """Yield a note on the methods, and one on the screens, that auto has chosen."""
    for key, subject in (("algorithm", "The method auto"), ("screen", "The screen auto")):
        values = [(run.labels, _describe_choice(run.taken, key)) for run in runs if key in run.left_to_auto]
        if choices := {value for _, value in values}:
            yield Note(f"{subject} chose {_describe_values(values, ()) if len(choices) > 1 else min(choices)}.")


def _describe_choice(outline: Outline, key: str) -> str:
    """Return the method that auto has chosen, or its screen with the settings."""
    text = outline[_RUN_OWNER][key]
    if key != "screen" or text == "average":
        return "no separate screen" if text == "average" else text
    *pre_names, name = text.split("+")
    specs = [{"name": pre_name, **outline.get(f"pre-screen {pre_name}", {})} for pre_name in pre_names]
    return format_screens([*specs, {"name": name, **outline.get(f"screen {name}", {})}], _format_value)


def _describe_replacements(runs: Sequence[Planned]) -> Iterator[Note]:
    """Yield one note for each decision that overrules a stated setting, with the cells that it affects."""
    for sentence in dict.fromkeys(sentence for run in runs for sentence in list_replacements(run.taken)):
        affected_labels = [run.labels for run in runs if sentence in list_replacements(run.taken)]
        unaffected_labels = [run.labels for run in runs if sentence not in list_replacements(run.taken)]
        yield Note(f"For {name_affected_cells(affected_labels, unaffected_labels)}, {sentence}")


def name_affected_cells(affected_labels: Iterable[Labels], unaffected_labels: Iterable[Labels]) -> str:
    """Return a short description, such as "screen=median", that sets the cells of the affected runs apart.

    It is "all cells" if every cell has an affected run, and ends in "on some seeds" if a cell has runs of both kinds.
    """
    affected_cells = [tuple(labels.items()) for labels in affected_labels]
    unaffected_cells = [tuple(labels.items()) for labels in unaffected_labels]
    texts = dict.fromkeys(unaffected_cells, "") | dict.fromkeys(affected_cells, "concerned")
    description = "all cells" if all(texts.values()) else _name_cells(affected_cells, texts)
    return description if set(affected_cells).isdisjoint(unaffected_cells) else f"{description}, on some seeds"


def _describe_training(runs: Sequence[Planned]) -> Iterator[Note]:
    """Yield a note if the runs differ in their gradient steps, and likewise for optimiser, step size and warm start.

    If all runs use the same method, its settings and the rounds have been compared already, and are not reported again.
    """
    methods = {run.taken[_RUN_OWNER]["algorithm"] for run in runs}
    has_several_methods = len(methods) > 1
    for key in ("gradient_steps", *(("optimiser", "step_size") if has_several_methods else ()), "warm_start"):
        values = [(run, run.taken[_TRAINING].get(key, "")) for run in runs]
        is_grouped_by_rounds = key == "gradient_steps" and not has_several_methods
        if {value for _, value in values} == {OWN_SOLVER}:
            yield Note("Each method has its own optimiser, so equal rounds need not be equal training.", False, key)
        if not _has_difference_within_group(
            [((run.seed, is_grouped_by_rounds and run.taken[_RUN_OWNER]["rounds"]), value) for run, value in values]
        ):
            continue
        has_many_values = (
            key == "step_size" or len({value for run, value in values if run.seed == runs[0].seed}) > _MAX_LISTED_VALUES
        )
        unstated_values = []
        other_labels = []
        for run, value in values:
            is_named_by_method = has_several_methods and has_many_values and "algorithm" in run.labels
            labels = {"algorithm": run.labels["algorithm"]} if is_named_by_method else run.labels
            if value and not any(owner_settings.get(key) == value for owner_settings in run.asked.values()):
                unstated_values.append((labels, value))
            else:
                other_labels.append(labels)
        if unstated_values:
            max_values = len(unstated_values) if has_several_methods else _MAX_LISTED_VALUES
            suffix = "; otherwise not counted" if other_labels and key == "gradient_steps" else ""
            steps = [int(value) for _, value in values if value and key == "gradient_steps"]
            is_essential = bool(steps) and max(steps) >= _UNEQUAL_STEPS_RATIO * min(steps)
            text = (
                f"Cells differ in {key.replace('_', ' ')}: "
                f"{_describe_values(unstated_values, other_labels, max_values)}{suffix}."
            )
            yield Note(text, is_essential, key)


def _has_difference_within_group(values: Sequence[tuple[Hashable, str]]) -> bool:
    """Return whether any group has two different values, given pairs of a group and a value."""
    return len(set(values)) > len(dict(values))


def _format_value(value: Any) -> str:
    """Return a value as text that is the same whether it was read from a command line or comes from a component."""
    if isinstance(value, Mapping) and "name" in value:
        return format_spec(value)
    if isinstance(value, list | tuple):
        return ",".join(map(_format_value, value)) or _ABSENT
    text = str(value) or _ABSENT
    if text.lower() in ("true", "false", "none"):
        return text.lower()
    number = _parse_number(text)
    if number is None:
        return text
    return str(int(number)) if number.is_integer() else f"{number:.4g}"


def _parse_number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None


def _describe_values(
    values: Sequence[tuple[Labels, str]], stated_labels: Sequence[Labels], max_values: int = _MAX_LISTED_VALUES
) -> str:
    """Return a text that lists each value with the cells that have it.

    The cells in ``stated_labels`` got their value from the user. They are not listed, but the description must exclude
    them. Of more than ``max_values`` numeric values, only the smallest and the largest are given.
    """
    values_by_cell = defaultdict[_Cell, set[str]](set)
    for labels, value in values:
        values_by_cell[tuple(labels.items())].add(value)
    texts = {cell: _join_values(cell_values) for cell, cell_values in values_by_cell.items()}
    all_texts = {tuple(labels.items()): "" for labels in stated_labels} | texts
    if len(set(texts.values())) > max_values and all(_parse_number(value) is not None for _, value in values):
        extremes = [choose(values, key=lambda pair: float(pair[1])) for choose in (min, max)]
        low, high = (f"{value} for {_name_cells([tuple(labels.items())], all_texts)}" for labels, value in extremes)
        return f"from {low}, to {high}"
    groups = defaultdict[str, list[_Cell]](list)
    for cell, text in texts.items():
        groups[text].append(cell)
    scope = ""
    if stated_labels and len(groups) > 1:  # A label that distinguishes all these runs is mentioned only once.
        common_label = _name_cells([*texts], {cell: str(cell in texts) for cell in all_texts})
        if _OR not in common_label:
            scope = f"with {common_label}, "
            all_texts = texts
    names = {text: _name_cells(cells, all_texts) for text, cells in groups.items()}
    default_text = max(names, key=lambda text: len(names[text]))
    has_default = all_texts == texts and len(names) > 1 and _OR in names[default_text]
    clauses = [f"{text} for {name}" for text, name in names.items() if not (has_default and text == default_text)]
    return scope + "; ".join(clauses + [f"otherwise {default_text}"] * has_default)


def _join_values(values: set[str]) -> str:
    """Return a text for the values that one cell has on its seeds, which is a range if they are numbers."""
    if len(values) > 1 and None not in map(_parse_number, values):
        return f"{min(values, key=float)} to {max(values, key=float)}"
    if BY_CURVATURE in values and len(values) > 1:
        return f"{_join_values(values - {BY_CURVATURE})} or {BY_CURVATURE}"
    return " or ".join(sorted(values))


def _name_cells(cells: Sequence[_Cell], texts: Mapping[_Cell, str]) -> str:
    """Return a text such as "a=1 and b=2, or a=3" that covers the ``cells`` with as few labels for each as possible.

    ``texts`` has a text for every cell. The result covers no cell whose text differs from that of the first of
    ``cells``.
    """
    excluded_cells = [set(cell) for cell, text in texts.items() if text != texts[cells[0]]]
    parts: list[_Cell] = []
    for cell in cells:
        if not any(set(part) <= set(cell) for part in parts):
            subsets = (part for count in range(1, len(cell)) for part in combinations(cell, count))
            parts.append(
                next(
                    (
                        part
                        for part in subsets
                        if not any(set(part) <= excluded_cell for excluded_cell in excluded_cells)
                    ),
                    cell,
                )
            )
    return _OR.join(" and ".join(f"{name}={value}" for name, value in part) for part in parts)
