"""Compare the resolved plans of a study's runs, and name the differences that the labels of its cells do not.

Theory of operation
-------------------
A run stores an *outline* of its plan: every setting as text, under the component that owns it. The study stores the
same outline of what the user asked for, as far as that varies. A setting is reported if two runs with the same seed
and the same owner have different values. The report leaves out the runs whose value the user has stated, because their
label says it. Nothing here knows what a setting means, so one that the planner newly chooses is named without new code.
Settings of different methods cannot be compared by name, so the outline also has the training that they amount to.
It also has the planner's decisions that overrule a stated value. These make a label false, so they are always reported.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Any, NamedTuple

import msgspec

from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core.node import Node, NodeState
from dmtl.experiment.config import Config
from dmtl.experiment.families import name_method
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import settings
from dmtl.results.report.reader import spec_text
from dmtl.study._training import BY_CURVATURE, OWN_SOLVER, summarise_training

__all__ = [
    "NO_OUTLINE",
    "Note",
    "Outline",
    "Planned",
    "describe_differences",
    "keep_varied",
    "list_replacements",
    "name_concerned",
    "outline_config",
    "outline_run",
]

Outline = Mapping[str, Mapping[str, str]]
"""The settings of a run as text, by their owner, such as "screen median", and their name."""
NO_OUTLINE: Outline = {}
Labels = Mapping[str, str]
"""The values of the settings that a study varies."""
_Cell = tuple[tuple[str, str], ...]
"""Labels, or some of them, as pairs of a name and a value."""

_OR = ", or "
_RUN = ""
"""The owner of the settings that belong to no component."""
_ATTACKERS = "byzantine the Byzantine ranks"
_TRAINING = "training"
_REPLACED = "replaced"
"""The owner of the sentence on each setting whose stated value a decision has overruled."""
_ABSENT = "none"
_UNCOMPARED = ("name", "out", "seed", "format", "force", "eval_every", "curve_rows", "rank_order", "personalise")
"""These change no model, or pair the runs, or have a mark of their own in each cell."""
_MOST_VALUES = 4
"""Of more numbers than these, a sentence gives only the smallest and the largest."""
_UNEQUAL_STEPS = 2
"""The ratio of gradient steps from which a table prints them."""


class Note(NamedTuple):
    """A sentence on a table."""

    text: str
    is_essential: bool = True
    """Whether it changes how the table must be read. The others are printed only if no file has them."""
    setting: str = ""
    """The setting in which it says that cells differ, if any."""


class Planned(NamedTuple):
    """One run of a comparison."""

    labels: Labels
    seed: int
    asked: Outline
    taken: Outline


def outline_config(config: Config, **measured: Any) -> dict[str, dict[str, str]]:
    """Return the outline of a configuration. What was ``measured`` in the run replaces the setting of that name."""
    plain = msgspec.to_builtins(config) | measured
    plain.pop("planning", None)  # It is a record of the planner, and no setting.
    outline: dict[str, dict[str, str]] = {_RUN: {}}

    def add_components(owner: str, key: str, components: Sequence[tuple[str, Mapping[str, Any]]]) -> None:
        outline.setdefault(owner, {})[key] = "+".join(spec["name"] for _, spec in components) or _ABSENT
        for kind, spec in components:
            own = outline.setdefault(f"{kind} {name_method(spec)}", {})
            for name, value in spec.items():
                if name != "name":  # A value without a name is that of the first setting.
                    own[name or next(iter(settings(kind, spec["name"])), "")] = _spell(value)

    *pre_screens, screen = plain.pop("screen")
    add_components(_RUN, "screen", [*(("pre-screen", spec) for spec in pre_screens), ("screen", screen)])
    if groups := [group for group in plain.pop("byzantine") if group["ranks"] or group["count"]]:
        for kind in ("attack", "poison"):
            add_components(_ATTACKERS, kind, [(kind, group[kind]) for group in groups if group[kind]])
    for key, value in plain.items():
        if isinstance(value, Mapping):
            add_components(_RUN, key, [(key.replace("_", "-"), value)])
        elif key not in _UNCOMPARED:
            outline[_RUN][key] = _spell(value)
    return outline


def outline_run(plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState], rounds: int) -> Outline:
    """Return the outline of a run that has ended in these ``states`` after so many ``rounds``."""
    outline = outline_config(plan.config, rounds=rounds)
    if replaced := {one.setting: one.describe() for one in plan.decisions if one.overruled is not None}:
        outline[_REPLACED] = replaced
    if states:
        training = summarise_training(plan, nodes, states)._asdict()
        outline[_TRAINING] = {key: _spell(value) for key, value in training.items() if value is not None}
    steps = []
    for node in nodes:
        method = node.algorithm
        while isinstance(method, Wrapped):
            method = method.inner
        if method.common_step and isinstance(method.step_size, float):
            steps.append(method.step_size)
    if steps:  # A rank whose loss is too steep for the common step takes a shorter one.
        outline[f"algorithm {name_method(plan.config.algorithm)}"]["step_size"] = _spell(max(steps))
    return outline


def keep_varied(outlines: Mapping[str, Outline]) -> dict[str, Outline]:
    """Return the outlines without the settings that all of them have with the same value."""
    entries = [
        {(owner, *item) for owner, own in outline.items() for item in own.items()} for outline in outlines.values()
    ]
    common = set.intersection(*entries) if entries else set()
    return {
        name: {
            owner: varied
            for owner, own in outline.items()
            if (varied := {key: value for key, value in own.items() if (owner, key, value) not in common})
        }
        for name, outline in outlines.items()
    }


def list_replacements(outline: Outline) -> list[str]:
    """Return the sentences that say what has taken the place of stated settings in a run."""
    return [*outline.get(_REPLACED, {}).values()]


def describe_differences(runs: Sequence[Planned]) -> list[Note]:
    """Return a note for each setting in which the runs differ from what the user has said, or from each other."""
    notes = [*_describe_replacements(runs)]
    names = dict.fromkeys((owner, key) for run in runs for owner, own in run.taken.items() for key in own)
    for owner, key in names:
        path = f"{owner.partition(' ')[0]}.{key}" if owner else key
        values = [(run, run.taken[owner].get(key, _ABSENT)) for run in runs if owner in run.taken]
        unexplained = [(run.seed, value) for run, value in values if path not in run.taken.get(_REPLACED, ())]
        if owner in (_TRAINING, _REPLACED) or not _differ(unexplained):
            continue
        unstated = [(run.labels, value) for run, value in values if run.asked.get(owner, {}).get(key) != value]
        if unstated:
            setting = f"{key} of {owner.partition(' ')[2]}" if owner else key
            stated = [run.labels for run, value in values if run.asked.get(owner, {}).get(key) == value]
            notes.append(Note(f"Cells differ in {setting}: {_describe_values(unstated, stated)}.", False, setting))
    return [*notes, *_describe_training([run for run in runs if _TRAINING in run.taken])]


def _describe_replacements(runs: Sequence[Planned]) -> Iterator[Note]:
    """Yield each decision that overrules a stated setting once, with the cells that it concerns."""
    for sentence in dict.fromkeys(sentence for run in runs for sentence in list_replacements(run.taken)):
        concerned = [run.labels for run in runs if sentence in list_replacements(run.taken)]
        spared = [run.labels for run in runs if sentence not in list_replacements(run.taken)]
        yield Note(f"For {name_concerned(concerned, spared)}, {sentence}")


def name_concerned(concerned: Iterable[Labels], spared: Iterable[Labels]) -> str:
    """Return a short name for the cells of the ``concerned`` runs, which tells them from those of the ``spared``."""
    chosen = [tuple(labels.items()) for labels in concerned]
    others = [tuple(labels.items()) for labels in spared]
    texts = dict.fromkeys(others, "") | dict.fromkeys(chosen, "concerned")
    cells = "all cells" if all(texts.values()) else _name_cells(chosen, texts)
    return cells if set(chosen).isdisjoint(others) else f"{cells}, on some seeds"


def _describe_training(runs: Sequence[Planned]) -> Iterator[Note]:
    """Yield a note for each respect in which the runs have trained unequally.

    If they have one method, its settings and the rounds have been compared already, and are not named again.
    """
    methods = {run.taken[_RUN]["algorithm"] for run in runs}
    is_mixed = len(methods) > 1
    for key in ("gradient_steps", *(("optimiser", "step_size") if is_mixed else ()), "warm_start"):
        values = [(run, run.taken[_TRAINING].get(key, "")) for run in runs]
        by_rounds = key == "gradient_steps" and not is_mixed
        if {value for _, value in values} == {OWN_SOLVER}:
            yield Note("Each method has its own optimiser, so equal rounds need not be equal training.", False, key)
        if not _differ([((run.seed, by_rounds and run.taken[_RUN]["rounds"]), value) for run, value in values]):
            continue
        is_long = key == "step_size" or len({value for run, value in values if run.seed == runs[0].seed}) > _MOST_VALUES
        named = []
        others = []
        for run, value in values:
            by_method = is_mixed and is_long and "algorithm" in run.labels
            labels = {"algorithm": run.labels["algorithm"]} if by_method else run.labels
            if value and not any(own.get(key) == value for own in run.asked.values()):
                named.append((labels, value))
            else:
                others.append(labels)
        if named:
            most = len(named) if is_mixed else _MOST_VALUES
            rest = "; otherwise not counted" if others and key == "gradient_steps" else ""
            steps = [int(value) for _, value in values if value and key == "gradient_steps"]
            is_essential = bool(steps) and max(steps) >= _UNEQUAL_STEPS * min(steps)
            text = f"Cells differ in {key.replace('_', ' ')}: {_describe_values(named, others, most)}{rest}."
            yield Note(text, is_essential, key)


def _differ(values: Sequence[tuple[Hashable, str]]) -> bool:
    """Return whether any group has two values, given pairs of a group and a value."""
    return len(set(values)) > len(dict(values))


def _spell(value: Any) -> str:
    """Return a value as text that is the same whether it was read from a command line or comes from a component."""
    if isinstance(value, Mapping) and "name" in value:
        return spec_text(value)
    if isinstance(value, list | tuple):
        return ",".join(map(_spell, value)) or _ABSENT
    text = str(value) or _ABSENT
    if text.lower() in ("true", "false", "none"):
        return text.lower()
    number = _read_number(text)
    if number is None:
        return text
    return str(int(number)) if number.is_integer() else f"{number:.4g}"


def _read_number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None


def _describe_values(values: Sequence[tuple[Labels, str]], stated: Sequence[Labels], most: int = _MOST_VALUES) -> str:
    """Return which runs have which value. Those whose value is ``stated`` only have to be told from the others."""
    by_cell = defaultdict[_Cell, set[str]](set)
    for labels, value in values:
        by_cell[tuple(labels.items())].add(value)
    texts = {cell: _join_values(own) for cell, own in by_cell.items()}
    everything = {tuple(labels.items()): "" for labels in stated} | texts
    if len(set(texts.values())) > most and all(_read_number(value) is not None for _, value in values):
        ends = [choose(values, key=lambda pair: float(pair[1])) for choose in (min, max)]
        low, high = (f"{value} for {_name_cells([tuple(labels.items())], everything)}" for labels, value in ends)
        return f"from {low}, to {high}"
    groups = defaultdict[str, list[_Cell]](list)
    for cell, text in texts.items():
        groups[text].append(cell)
    scope = ""
    if stated and len(groups) > 1:  # If one label sets all these runs apart, it is said once.
        apart = _name_cells([*texts], {cell: str(cell in texts) for cell in everything})
        if _OR not in apart:
            scope = f"with {apart}, "
            everything = texts
    names = {text: _name_cells(cells, everything) for text, cells in groups.items()}
    longest = max(names, key=lambda text: len(names[text]))
    has_rest = everything == texts and len(names) > 1 and _OR in names[longest]
    clauses = [f"{text} for {name}" for text, name in names.items() if not (has_rest and text == longest)]
    return scope + "; ".join(clauses + [f"otherwise {longest}"] * has_rest)


def _join_values(values: set[str]) -> str:
    """Return the values that one combination has on its seeds."""
    if len(values) > 1 and None not in map(_read_number, values):
        return f"{min(values, key=float)} to {max(values, key=float)}"
    if BY_CURVATURE in values and len(values) > 1:
        return f"{_join_values(values - {BY_CURVATURE})} or {BY_CURVATURE}"
    return " or ".join(sorted(values))


def _name_cells(chosen: Sequence[_Cell], texts: Mapping[_Cell, str]) -> str:
    """Return few and short sets of labels that cover the ``chosen`` cells, and none that has another text."""
    rivals = [set(cell) for cell, text in texts.items() if text != texts[chosen[0]]]
    parts: list[_Cell] = []
    for cell in chosen:
        if not any(set(part) <= set(cell) for part in parts):
            subsets = (part for count in range(1, len(cell)) for part in combinations(cell, count))
            parts.append(next((part for part in subsets if not any(set(part) <= rival for rival in rivals)), cell))
    return _OR.join(" and ".join(f"{name}={value}" for name, value in part) for part in parts)
