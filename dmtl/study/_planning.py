"""From a study to its runs: the settings of each, what all cells share, and which runs a folder still lacks.

The command line and ``dmtl.run_study`` differ only in how they read the options of one run.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from dmtl._inputs.kinds import Kind
from dmtl.core.errors import CompatibilityError, ConfigError, unknown
from dmtl.experiment._shorthands import SHORTHANDS
from dmtl.experiment.config import Config, load
from dmtl.experiment.plan import plan
from dmtl.experiment.registry import look_up_alias, names
from dmtl.formats.table import FIRST_FORMAT_WITH_MATCHED_CELLS
from dmtl.study._common_plans import describe_data, has_common_reference
from dmtl.study._comparison import Outline, keep_varied, outline_config
from dmtl.study._references import Networks, has_open_bound, make_reference, set_open_bounds, share_rank_order
from dmtl.study._results import Grid
from dmtl.study._shared_scale import TRUTHFUL_SCALES, needs_truthful_scales
from dmtl.study._shared_solver import choose_solvers, describe_solvers, has_own_solver, set_solver
from dmtl.study.grid import Study, combinations
from dmtl.study.runs import Done, compute, key_of, known, name_weakness

__all__ = [
    "THREATS",
    "StudyPlan",
    "judge_earlier_runs",
    "lacks_weakness",
    "list_settings",
    "plan_study",
    "read_done",
    "split_pair",
    "try_plan",
]

NONE = "none"
"""the value that leaves an option out; with the attack 'none' no rank is Byzantine"""
_OPTIONAL = (
    *("attack", "poison", "compressor", "features", "shift", "time_varying", "private", "tune", "stop", "start_from"),
    *("link", "splits", "join", "slow", "assignments"),
)
"""The settings that have no other value for being left out."""
_OPEN_BUDGET = "screens without b or f take the most Byzantine neighbours of an honest rank, if the graph allows."
"""It stands for the sentences of the single runs about their screens."""
THREATS = ("attack", "poison")

Reader = Callable[[dict[str, Any]], dict[str, Any]]
"""A function from the options of ``dmtl run`` to the settings of a run."""


class StudyPlan(NamedTuple):
    """The runs of a study, and what planning them has shown."""

    grid: Grid
    inferences: list[str]
    """Sentences on what was made of open settings and of names from papers."""
    refusals: list[str]
    """Why combinations of a dry study are impossible."""
    unplanned: Mapping[str, Mapping[str, Any]]
    """For each run that a part has not planned, the settings that are still to be checked: those of its first seed."""
    most_ranks: int
    """The ranks of the largest run that was planned."""


def plan_study(
    study: Study,
    number: int,
    read: Reader,
    *,
    is_dry: bool = False,
    is_part: bool = False,
    mpi: bool = False,
    key_suffix: str = "",
) -> StudyPlan:
    """Return the runs of a study in the format ``number``. A study of defences gains runs in which ranks learn alone.

    A dry study plans every seed. A part plans combinations only as far as their references need it. Runs count as done
    only if they were computed with the same ``key_suffix``.
    """
    for transport in study.over.get("transport", [study.fixed.get("transport", "auto")]):
        if transport != "auto" and (transport in ("sync", "async")) != mpi:
            remedy = "Leave out --mpi" if mpi else "Add --mpi"
            raise ConfigError(f"transport is {transport!r}, and a study runs sync and async with --mpi. {remedy}.")
    refusals = []
    inferences: list[str] = []
    unplanned = {}
    most_ranks = 1
    runs: dict[str, Mapping[str, Any]] = {}
    chosen: dict[str, dict[str, Any]] = {}
    references = {}
    over = dict(study.over)
    suffix = "-mpi" * mpi + key_suffix
    planned = None
    first_seed: Mapping[str, Any] = {}
    linear_plans: dict[str, Config] = {}
    has_reference = _needs_reference(study)
    cells = list(list_settings(study, number, read, mpi, inferences))
    matched = [raw for values, raw in cells if not values["seed"] and number >= FIRST_FORMAT_WITH_MATCHED_CELLS]
    self_solving = [raw for raw in matched if has_own_solver(raw)]
    solvers = choose_solvers(raw for raw in matched if raw not in self_solving)
    scales = {"truthful_scales": True} if needs_truthful_scales(matched) else {}
    notes = describe_solvers(solvers) + [TRUTHFUL_SCALES] * bool(scales)
    asked: dict[str, Outline] = {}
    outline: Outline = {}
    shared = solvers
    for values, given in cells:
        if not values["seed"]:
            shared = {} if given in self_solving else solvers
        raw = set_solver(given, shared) | scales
        outline = outline if values["seed"] else outline_config(load(_read_cell(study, values, read)))
        key = key_of(raw) + suffix
        first_seed = first_seed if values["seed"] else raw
        data = describe_data(first_seed)
        if is_part and (data in linear_plans or not has_reference):
            unplanned[key] = first_seed
            planned = linear_plans.get(data)
        elif is_dry or not values["seed"] or not planned:
            planned, reason = try_plan(raw, inferences)
            if is_dry and reason:
                refusals.append(reason)
                continue
            most_ranks = max(most_ranks, planned.ranks if planned else 1)
            if planned and has_common_reference(planned):
                linear_plans[data] = planned
        name = f"{key}#{len(chosen)}" if key in runs else key
        chosen[name] = values
        asked[name] = outline
        runs[key] = raw
        if "byzantine" in over or (has_reference and "screen" not in over):
            # The line of the method needs a name, also if the study has only one.
            values.setdefault("algorithm", over.setdefault("algorithm", [load(raw).algorithm["name"]])[0])
        if has_reference and planned:
            alone = make_reference(raw, planned)
            references[key] = key_of(alone) + suffix
            runs[references[key]] = alone
    grid = Grid(over, chosen, references, runs, keep_varied(asked), notes)
    return StudyPlan(grid, inferences, refusals, unplanned, most_ranks)


def _needs_reference(study: Study) -> bool:
    """Return whether a study compares attacks or defences, and learning alone has to be added to it."""
    methods = [study.get_value("algorithm", label) for label in study.over.get("algorithm", ())]
    has_own = any(str(method).partition(":")[0] == "local" for method in methods)
    return "byzantine" in study.over or (not has_own and not study.over.keys().isdisjoint((*THREATS, "screen")))


def list_settings(
    study: Study, number: int, read: Reader, mpi: bool, inferences: list[str]
) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield the chosen values of each run, and all its settings in the format ``number``."""
    cells = [(values, _read_cell(study, values, read)) for values in combinations(study)]
    for _, given in cells:
        given["format"] = min(given.get("format", number), number)  # Further runs stay comparable with earlier ones.
    rank_order = share_rank_order(given for values, given in cells if not values["seed"])
    if rank_order.get("rank_order") == "tasks":
        inferences.append("numbers of ranks count the tasks of the data, so that they mean the same on every graph.")
    networks = Networks()
    for values, given in cells:
        raw: dict[str, Any] = given | (rank_order if given.get("rank_order", "auto") == "auto" else {})
        raw |= {"transport": "sync"} if mpi and raw.get("transport", "auto") == "auto" else {}
        # Leaving out the seeds on which a screen is overwhelmed would flatter it.
        if raw.get("byzantine") or {"byzantine", *THREATS} & study.over.keys():
            raw.setdefault("force", True)
        if has_open_bound(raw):
            raw = set_open_bounds(raw, networks.build(raw))
            inferences.append(_OPEN_BUDGET)
        yield values, raw


def _read_cell(study: Study, labels: Mapping[str, Any], read: Reader) -> dict[str, Any]:
    """Return the configuration of one run."""
    chosen = {name: study.get_value(name, label) for name, label in labels.items()}
    given = {**study.fixed, **chosen}
    omitted = {key for key, value in given.items() if isinstance(value, str) and value == NONE}
    if "attack" in omitted or ("poison" in omitted and "attack" not in given):
        for key in ("byzantine", "poison"):
            given.pop(key, None)
    if isinstance(assignment := chosen.get("assignments"), str):
        given["assignments"] = (*study.fixed.get("assignments", ()), *[assignment] * (assignment != NONE))
    given = {key: value for key, value in given.items() if not (key in _OPTIONAL and key in omitted)}
    method, screen = split_pair(given["algorithm"]) if isinstance(given.get("algorithm"), str) else ("", "")
    alias = look_up_alias("algorithm", method.partition(":")[0])
    if alias and alias.screen and (screen or "screen" in study.over):
        raise ConfigError(f"the algorithm {method!r} includes its screen. Compare screens with {alias.component!r}.")
    if screen:
        if "screen" in given:
            raise ConfigError(f"the algorithm {given['algorithm']!r} names its screen. Leave out the setting 'screen'.")
        given |= {"algorithm": method, "screen": screen}
    allowed = {*Config.__struct_fields__, "attack", "poison", "config", "assignments", *SHORTHANDS}
    if wrong := next((key for key in given if key not in allowed), ""):
        raise unknown("setting", wrong, allowed)
    if isinstance(given.get("byzantine"), int | float):
        given["byzantine"] = str(given["byzantine"])
    several = {key: (given[key],) for key in ("partition", "splits", "assignments") if isinstance(given.get(key), str)}
    return read(given | several)


def split_pair(text: str) -> tuple[str, str]:
    """Return the method and the screen of METHOD/SCREEN; no screen if each slash belongs to a path or a setting."""
    screens = {"auto", *names("screen"), *names("pre-screen")}
    for slash in re.finditer(r"/(?!t/)", text):  # A step size may be 3/t.
        method = text[: slash.start()]
        screen = text[slash.end() :]
        is_method = ":" in method or (method in names("algorithm") and not Path(text.partition(":")[0]).is_file())
        is_own_screen = is_method and method.count("(") == method.count(")") and re.match(r"[^:,=()]+:[^\W\d]", screen)
        name = re.split("[:+]", screen)[0]
        is_alias = look_up_alias("screen", name) or look_up_alias("pre-screen", name)
        if method and (name in screens or is_alias or is_own_screen):
            return method, screen
    return text, ""


def try_plan(raw: Mapping[str, Any], inferences: list[str]) -> tuple[Config | None, str]:
    """Return the planned settings, or else why components do not go together. Raises ConfigError for wrong input."""
    try:
        planned = plan(load(raw))
        planned.node(0)
    except CompatibilityError as error:
        return None, str(error)
    inferences += [sentence for sentence in planned.inferences if not sentence.startswith("the screen ")]
    return planned.config, ""


def read_done(folder: Path, runs: Mapping[str, Mapping[str, Any]]) -> dict[str, Done]:
    """Return those of the ``runs`` that a folder has, except refusals that --force now overrides.

    Releases up to 0.8.0 stored an MPI job that could not start, with the first line of the launcher's message.
    """
    stored = {key: run for key, run in known(folder).items() if key in runs and not run.why.startswith("-----")}
    return {key: run for key, run in stored.items() if not (runs[key].get("force") and Kind.NEEDS_FORCE in run.kinds)}


def lacks_weakness(run: Done) -> bool:
    """Return whether an earlier release has stored an attacked run without saying whether the attack was bounded."""
    is_open = run.weakness is None or not (run.weakness or run.is_judged_whole)
    return is_open and any(row["byzantine"] for row in run.rows)


def _add_weakness(done: Mapping[str, Done], key: str, raw: Mapping[str, Any]) -> Done:
    try:
        return done[key]._replace(weakness=name_weakness(plan(load(raw))), is_judged_whole=True)
    except CompatibilityError as error:  # This release would refuse the run.
        return done[key]._replace(weakness=str(error))


def judge_earlier_runs(
    folder: Path, grid: Grid, done: Mapping[str, Done], keys: Collection[str], file_name: str
) -> dict[str, Done]:
    """Store and return the weakness of those runs among ``keys`` for which an earlier release has recorded none."""
    unjudged = {key: grid.settings[key] for key in keys if key in done and lacks_weakness(done[key])}
    if not unjudged:
        return {}
    # Of two lines for a run the later counts, and this file is read last.
    judged = compute(unjudged, folder, 1, file_name.replace("runs", "runs_judged"), partial(_add_weakness, done))
    return {run.key: run for run in judged}
