"""The time of a round in a stored run, and the settings on which runs must agree for their times to be compared.

Theory of operation
-------------------
Each evaluation has the seconds of its process, so the time between the first and the last is that of the rounds alone,
without the start and the end. With ``--timeline`` a process also sums the time of each phase, and of the twin, which
is the run's copy without the attack. A round takes as long as in the slowest process, and whatever the others do not
need of that time is waiting. A long first wait is for a process that has started late, and is left out.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import reduce
from operator import or_
from typing import Any, NamedTuple

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.inputs.declarations import Changes, list_settings_without
from dmtl.inputs.text import escape_controls, join_first_items
from dmtl.results.scores.reader import RankRun, Run
from dmtl.results.storage.timeline import read_timings

PHASES = ("computing", "screening", "waiting", "evaluating")
_MAX_WARM_UP_SHARE = 0.25
_MIN_RANKS_WITH_UNTIMED_SCREEN = 64
"""Releases that recorded no cores did not time the screen of a process with this many ranks."""
_IRRELEVANT_SETTINGS = (
    *list_settings_without(Changes.RESULTS | Changes.TIMING | Changes.SPEED),
    *("format", "seed", "truthful_scales", "timeline", "twin", "baseline"),
)
"""The settings that do not change the time of a round, or whose time is not counted."""
_SETTINGS_OF_LENGTH = ("rounds", "eval_every", "checkpoint_every")
_SETTINGS_OF_SIZE = ("tasks", "data.tasks", "byzantine.count", "screen.b", "screen.f")


class RoundTime(NamedTuple):
    """The time of a round in one run."""

    processes: int
    seconds: float
    phases: Mapping[str, float]
    """The seconds of each of the ``PHASES``. It is empty for a run without ``--timeline``."""
    warnings: Sequence[str]
    includes_twin: bool = False


def measure_round(run: Run) -> RoundTime:
    """Return the time of a round since the run's latest start. Raise ConfigError if its files do not show that."""
    leaders = [*{(rank.start.get("host"), rank.start.get("pid")): rank for rank in run.ranks}.values()]
    if not run.config or len(run.ranks) < run.size or run.dead:
        raise ConfigError(f"--plot scaling needs whole runs, which {run.folder} is not. {' '.join(run.warnings)}")
    if "clock" in leaders[0].table:
        raise ConfigError(f"{run.folder} has only simulated its delays. Run it under mpirun with --timeline.")
    totals, warm_up_shares = np.array([_measure_evaluations(run, rank) for rank in leaders]).T
    rounds = np.array([rank.round - (rank.start.get("resumed") or 0) for rank in leaders])
    timings = {rank: timing for rank, _, timing in read_timings(run.folder)}
    is_split = all(rank.ended and rank.rank in timings for rank in leaders)
    warnings = [*run.warnings, *_check_cores(run, leaders)]
    phases = {}
    if is_split:
        screen, write, twin, send, wait, late_start, first_screen = (
            np.array([_sum_phases(timings[rank.rank]) for rank in leaders]).T / rounds
        )
        computing = np.maximum(totals - screen - write - twin - send - wait, 0).mean()
        warm_up_shares = np.maximum(warm_up_shares - late_start / totals, first_screen / totals)
        totals = totals - late_start - twin.max()  # The other processes wait for the slowest twin.
        waiting = max(totals.max() - computing - screen.mean() - write.mean(), 0)
        phases = dict(zip(PHASES, np.round([computing, screen.mean(), waiting, write.mean()], 9).tolist(), strict=True))
        if "cores" not in leaders[0].start and run.size >= _MIN_RANKS_WITH_UNTIMED_SCREEN * len(leaders):
            warnings.append(f"{run.folder}: its release may have counted screening as computing. Run it again.")
    if warm_up_shares.max() > _MAX_WARM_UP_SHARE:
        warnings.append(
            f"{run.folder}: {warm_up_shares.max():.0%} of the time is due to slow first rounds, as when a screen or a "
            "method is compiled. Give more --rounds."
        )
    has_twin = bool(run.byzantine and run.config.get("twin")) and "async" not in run.config.get("transport", "")
    return RoundTime(len(leaders), float(totals.max()), phases, warnings, has_twin and not is_split)


def _sum_phases(timing: Mapping[str, Any]) -> list[float]:
    """Return the seconds of a process's phases, and by how much its first wait and screening exceed the later ones."""
    seconds = [timing["sums"].get(phase, 0.0) for phase in ("screen", "write", "twin", "send", "wait")]
    for phase in ("wait", "screen"):
        durations = [span[3] / 1e6 for span in timing["spans"] if span[0] == phase] or [0.0]
        seconds.append(max(durations[0] - np.median(durations), 0))
    return seconds


def _measure_evaluations(run: Run, rank: RankRun) -> tuple[float, float]:
    """Return the seconds of a round, and the share of them that is due to the first rounds being slower than later."""
    rounds, seconds = (rank.table.get(name, np.zeros(0)) for name in ("round", "seconds"))
    is_latest = rounds > (rank.start.get("resumed") or -1)
    if is_latest.sum() < 2:
        raise ConfigError(f"{run.folder} has only one evaluation since it started. Run it with a smaller --eval-every.")
    lengths, durations = np.diff(rounds[is_latest]), np.diff(seconds[is_latest])
    excess = durations[0] - lengths[0] * np.median((durations / lengths)[1:]) if len(lengths) > 1 else 0.0
    return durations.sum() / lengths.sum(), excess / durations.sum()


def _check_cores(run: Run, leaders: Sequence[RankRun]) -> Iterator[str]:
    """Yield a warning if the processes of some host had fewer cores than their number."""
    for host in dict.fromkeys(rank.start.get("host") for rank in leaders):
        masks = [int(rank.start.get("cores", "0"), 16) for rank in leaders if rank.start.get("host") == host]
        cores = reduce(or_, masks).bit_count()
        if len(masks) > max(cores, 1):
            yield f"{run.folder}: {len(masks)} processes " + (
                f"shared {cores} core{'s' * (cores > 1)}, so its time says little about more cores."
                if cores
                else "shared a host, and the run has not recorded whether each had a core."
            )
            return


def check_settings(runs: Sequence[Run]) -> list[str]:
    """Raise ConfigError if runs differ in a setting that changes their work, and return warnings of other differences.

    The planner derives some values from the data and the graph, so these may differ between sizes and between seeds.
    """
    warnings = []
    first = runs[0]
    for run in runs[1:]:
        settings, other_settings = _flatten_settings(first), _flatten_settings(run)
        is_same_problem = (run.size, run.config.get("seed")) == (first.size, first.config.get("seed"))
        differences = []
        for key in {**settings, **other_settings}:
            value, other_value = settings.get(key), other_settings.get(key)
            is_hyperparameter = key.startswith(("algorithm.", "task.")) and isinstance(value or other_value, float)
            is_length = key in _SETTINGS_OF_LENGTH and "chosen_rounds" in run.config.get("planning", {})
            is_shape = key.startswith("topology.") and key != "topology.name" and run.size != first.size
            if value == other_value or (key in _SETTINGS_OF_SIZE and run.size != first.size):
                continue
            if not is_same_problem and (is_hyperparameter or is_length or is_shape):
                warnings.append(f"the runs also differ in {key}, which may follow from their ranks or seeds.")
            else:
                differences.append(escape_controls(f"{key} ({value} and {other_value})"))
        if differences:
            raise ConfigError(
                f"{first.folder} and {run.folder} differ in {join_first_items(differences, 3)}. --plot scaling needs "
                "runs that differ only in their processes, ranks and seed."
            )
        for field in ("threads", "versions", "code_hashes", *["identity"] * is_same_problem):
            if first.ranks[0].start.get(field) != run.ranks[0].start.get(field):
                name = {"code_hashes": "code", "identity": "data"}.get(field, field)
                warnings.append(f"{first.folder} and {run.folder} had different {name}.")
    return warnings


def _flatten_settings(run: Run) -> dict[str, Any]:
    """Return the settings of a run that can change the time of a round, with keys such as 'algorithm.name'."""
    config = {key: value for key, value in run.config.items() if key not in _IRRELEVANT_SETTINGS}
    config["transport"] = config["transport"] if "async" in config.get("transport", "") else "sync"
    groups = config.get("byzantine", ())
    config["byzantine"] = [{**group, "ranks": None, "count": len(group.get("ranks", ()))} for group in groups]
    settings: dict[str, Any] = {}
    for key, value in config.items():
        for part in value if isinstance(value, list) else [value]:
            names = {f"{key}.{name}": item for name, item in part.items()} if isinstance(part, dict) else {key: part}
            settings |= {name: (settings[name], item) if name in settings else item for name, item in names.items()}
    return settings
