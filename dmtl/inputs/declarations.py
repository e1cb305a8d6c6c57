"""What each setting of ``Config`` changes, and which entry points take it.

A new setting needs a row here, and no entry in any other list of these facts. An entry point takes only what is
declared for it, so it refuses a setting until someone has implemented it there. ``dmtl run`` takes all of them.
``runtime/abilities.py`` has the values that one transport cannot serve.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Flag, auto
from typing import NamedTuple


class Changes(Flag):
    """What a setting can change."""

    NOTHING = 0
    RESULTS = auto()
    """The models of a planned run, so that the setting is part of the run's identity."""
    TIMING = auto()
    """The results only if ranks are asynchronous."""
    TEST_ROWS = auto()
    """The tasks or their test rows, so that errors can be compared only between runs that share the setting."""
    COOPERATION = auto()
    """How ranks cooperate, so that the baseline of learning alone does not inherit the setting."""


class EntryPoint(Flag):
    """The ways to start a run that take only some of the settings."""

    FIT = auto()
    """``dmtl fit`` and ``dmtl.fit``, which learn each task from all its rows."""
    TASKS = auto()
    """``dmtl.plan`` and ``dmtl.simulate`` with task objects, whose rows dmtl does not hold."""
    LOOP = auto()
    """``dmtl.join``, where the user's loop has the rows, the model and the steps."""
    STUDY = auto()
    """``dmtl study`` and ``dmtl.run_study``, which choose the seeds and folders of their runs."""


class Declaration(NamedTuple):
    """The facts of one setting."""

    changes: Changes
    entry_points: EntryPoint


_NOTHING = Changes.NOTHING
_RESULTS = Changes.RESULTS
_TIMING = Changes.TIMING
_TEST_ROWS = Changes.TEST_ROWS
_COOPERATION = Changes.COOPERATION
_FIT = EntryPoint.FIT
_TASKS = EntryPoint.TASKS
_LOOP = EntryPoint.LOOP
_STUDY = EntryPoint.STUDY
_ALL = _FIT | _TASKS | _LOOP | _STUDY

DECLARATIONS: Mapping[str, Declaration] = {
    "data": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "tasks": Declaration(_RESULTS | _TEST_ROWS, _FIT | _STUDY),
    "partition": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "shift": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "test": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "test_set": Declaration(_RESULTS | _TEST_ROWS, _FIT | _STUDY),
    "seed": Declaration(_RESULTS | _TEST_ROWS, _FIT | _TASKS | _LOOP),
    "ranks": Declaration(_TEST_ROWS, _ALL),
    "shared_rows": Declaration(_RESULTS | _TEST_ROWS, _FIT | _TASKS | _STUDY),
    "name": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "task": Declaration(_RESULTS, _FIT | _STUDY),
    "held_out": Declaration(_RESULTS | _COOPERATION, _FIT | _STUDY),
    "standardise": Declaration(_RESULTS, _FIT | _STUDY),
    "features": Declaration(_RESULTS, _FIT | _STUDY),
    "stream": Declaration(_RESULTS, _TASKS | _STUDY),
    "private": Declaration(_RESULTS | _COOPERATION, _ALL),
    "topology": Declaration(_RESULTS, _ALL),
    "weights": Declaration(_RESULTS, _ALL),
    "time_varying": Declaration(_RESULTS | _COOPERATION, _ALL),
    "algorithm": Declaration(_RESULTS, _FIT | _TASKS | _STUDY),
    "compressor": Declaration(_RESULTS | _COOPERATION, _ALL),
    "screen": Declaration(_RESULTS | _COOPERATION, _ALL),
    "byzantine": Declaration(_RESULTS | _COOPERATION, _ALL),
    "rounds": Declaration(_RESULTS, _FIT | _TASKS | _STUDY),
    "stop": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _STUDY),
    "tune": Declaration(_RESULTS | _COOPERATION, _FIT | _STUDY),
    "start_from": Declaration(_RESULTS, _STUDY),
    "eval_every": Declaration(_RESULTS, _ALL),
    "dtype": Declaration(_RESULTS, _FIT | _TASKS | _STUDY),
    "link": Declaration(_RESULTS | _COOPERATION, _ALL),
    "splits": Declaration(_RESULTS | _COOPERATION, _ALL),
    "join": Declaration(_RESULTS | _COOPERATION, _ALL),
    "slow": Declaration(_TIMING | _COOPERATION, _ALL),
    "pace": Declaration(_TIMING | _COOPERATION, _ALL),
    "max_age": Declaration(_TIMING | _COOPERATION, _ALL),
    "seconds": Declaration(_RESULTS | _COOPERATION, _ALL),
    "transport": Declaration(_TIMING, _ALL),
    "force": Declaration(_NOTHING, _ALL),
    "on_failure": Declaration(_NOTHING, _ALL),
    "patience": Declaration(_NOTHING, _ALL),
    "checkpoint_every": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "out": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "overwrite": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "stall_warn": Declaration(_NOTHING, _ALL),
    "place": Declaration(_NOTHING, _ALL),
    "timeline": Declaration(_NOTHING, _ALL),
    "trace": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "targets": Declaration(_RESULTS, _FIT | _STUDY),
    "agreement": Declaration(_RESULTS, _FIT | _TASKS | _STUDY),
    "sums": Declaration(_RESULTS, _ALL),
    "interface": Declaration(_NOTHING, _ALL),
    "returns": Declaration(_NOTHING, _ALL),
    "twin": Declaration(_NOTHING, _FIT | _TASKS | _STUDY),
    "baseline": Declaration(_NOTHING, _FIT | _TASKS | _STUDY),
    "personalise": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _STUDY),
    "tune_folds": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _STUDY),
    "truthful_scales": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _STUDY),
    "curve_rows": Declaration(_NOTHING, _FIT | _TASKS | _STUDY),
    "rank_order": Declaration(_RESULTS, _ALL),
    "equal_screens": Declaration(_RESULTS | _COOPERATION, _ALL),
    "planning": Declaration(_NOTHING, _ALL),
}


def list_settings(changes: Changes) -> tuple[str, ...]:
    """Return the settings that can change any of these things."""
    return tuple(name for name, declaration in DECLARATIONS.items() if declaration.changes & changes)


def list_refused_settings(entry_point: EntryPoint) -> tuple[str, ...]:
    """Return the settings that an entry point does not take."""
    return tuple(name for name, declaration in DECLARATIONS.items() if entry_point not in declaration.entry_points)
