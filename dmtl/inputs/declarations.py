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
    MESSAGES = auto()
    """The links and their messages, so that the setting means nothing to a rank that exchanges none."""
    TRAINING_ROWS = auto()
    """Which of its rows a rank trains on, or the scale of their features, while its test rows stay the same."""
    SPEED = auto()
    """The time that a round takes, although the setting changes no result."""


class EntryPoint(Flag):
    """The ways to start a run that take only some of the settings."""

    FIT = auto()
    """``dmtl fit`` and ``dmtl.fit``, which learn each task from all its rows."""
    TASKS = auto()
    """Any plan for task objects, whose rows dmtl does not hold."""
    ARRAYS = auto()
    """``dmtl.simulate`` with arrays or task objects, which has no run folder."""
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
_MESSAGES = Changes.MESSAGES
_TRAINING_ROWS = Changes.TRAINING_ROWS
_SPEED = Changes.SPEED
_FIT = EntryPoint.FIT
_TASKS = EntryPoint.TASKS
_ARRAYS = EntryPoint.ARRAYS
_LOOP = EntryPoint.LOOP
_STUDY = EntryPoint.STUDY
_ALL = _FIT | _TASKS | _ARRAYS | _LOOP | _STUDY
_ALL_BUT_ARRAYS = _ALL & ~_ARRAYS

DECLARATIONS: Mapping[str, Declaration] = {
    "data": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "tasks": Declaration(_RESULTS | _TEST_ROWS, _FIT | _STUDY),
    "partition": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "shift": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "test": Declaration(_RESULTS | _TEST_ROWS, _STUDY),
    "test_set": Declaration(_RESULTS | _TEST_ROWS, _FIT | _STUDY),
    "seed": Declaration(_RESULTS | _TEST_ROWS, _FIT | _TASKS | _ARRAYS | _LOOP),
    "ranks": Declaration(_TEST_ROWS, _ALL_BUT_ARRAYS),
    "shared_rows": Declaration(_RESULTS | _TEST_ROWS, _FIT | _TASKS | _STUDY),
    "name": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "task": Declaration(_RESULTS, _FIT | _STUDY),
    "held_out": Declaration(_RESULTS | _COOPERATION | _TRAINING_ROWS, _FIT | _STUDY),
    "standardise": Declaration(_RESULTS | _TRAINING_ROWS, _FIT | _STUDY),
    "features": Declaration(_RESULTS, _FIT | _STUDY),
    "stream": Declaration(_RESULTS, _TASKS | _STUDY),
    "private": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL_BUT_ARRAYS),
    "topology": Declaration(_RESULTS | _MESSAGES, _ALL),
    "weights": Declaration(_RESULTS | _MESSAGES, _ALL),
    "time_varying": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL),
    "algorithm": Declaration(_RESULTS, _FIT | _TASKS | _ARRAYS | _STUDY),
    "compressor": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL),
    "screen": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL),
    "byzantine": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL),
    "rounds": Declaration(_RESULTS, _FIT | _TASKS | _ARRAYS | _STUDY),
    "stop": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _ARRAYS | _STUDY),
    "tune": Declaration(_RESULTS | _COOPERATION, _FIT | _STUDY),
    "start_from": Declaration(_RESULTS, _STUDY),
    "eval_every": Declaration(_RESULTS, _ALL),
    "dtype": Declaration(_RESULTS, _FIT | _TASKS | _ARRAYS | _STUDY),
    "link": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL),
    "splits": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL_BUT_ARRAYS),
    "join": Declaration(_RESULTS | _COOPERATION, _ALL_BUT_ARRAYS),
    "slow": Declaration(_TIMING | _COOPERATION, _ALL_BUT_ARRAYS),
    "pace": Declaration(_TIMING | _COOPERATION, _ALL_BUT_ARRAYS),
    "max_age": Declaration(_TIMING | _COOPERATION | _MESSAGES, _ALL_BUT_ARRAYS),
    "seconds": Declaration(_RESULTS | _COOPERATION, _ALL_BUT_ARRAYS),
    "transport": Declaration(_TIMING, _ALL_BUT_ARRAYS),
    "force": Declaration(_NOTHING, _ALL),
    "on_failure": Declaration(_SPEED | _MESSAGES, _ALL_BUT_ARRAYS),
    "patience": Declaration(_NOTHING, _ALL_BUT_ARRAYS),
    "checkpoint_every": Declaration(_SPEED, _FIT | _TASKS | _LOOP),
    "out": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "overwrite": Declaration(_NOTHING, _FIT | _TASKS | _LOOP),
    "stall_warn": Declaration(_NOTHING, _ALL_BUT_ARRAYS),
    "place": Declaration(_SPEED, _ALL_BUT_ARRAYS),
    "timeline": Declaration(_SPEED, _ALL_BUT_ARRAYS),
    "trace": Declaration(_SPEED | _MESSAGES, _FIT | _TASKS | _LOOP),
    "targets": Declaration(_RESULTS, _FIT | _STUDY),
    "agreement": Declaration(_RESULTS, _FIT | _TASKS | _STUDY),
    "sums": Declaration(_RESULTS | _MESSAGES, _ALL_BUT_ARRAYS),
    "interface": Declaration(_SPEED, _ALL_BUT_ARRAYS),
    "returns": Declaration(_MESSAGES, _ALL_BUT_ARRAYS),
    "twin": Declaration(_SPEED, _FIT | _TASKS | _ARRAYS | _STUDY),
    "baseline": Declaration(_SPEED, _FIT | _TASKS | _STUDY),
    "personalise": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _ARRAYS | _STUDY),
    "tune_folds": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _STUDY),
    "truthful_scales": Declaration(_RESULTS | _COOPERATION, _FIT | _TASKS | _ARRAYS | _STUDY),
    "curve_rows": Declaration(_SPEED, _FIT | _TASKS | _STUDY),
    "rank_order": Declaration(_RESULTS, _ALL_BUT_ARRAYS),
    "equal_screens": Declaration(_RESULTS | _COOPERATION | _MESSAGES, _ALL),
    "planning": Declaration(_NOTHING, _ALL_BUT_ARRAYS),
}


def list_settings(changes: Changes) -> tuple[str, ...]:
    """Return the settings that can change any of these things."""
    return tuple(name for name, declaration in DECLARATIONS.items() if declaration.changes & changes)


def list_settings_without(changes: Changes) -> tuple[str, ...]:
    """Return the settings that can change none of these things."""
    return tuple(name for name, declaration in DECLARATIONS.items() if not declaration.changes & changes)


def list_taken_settings(entry_point: EntryPoint) -> tuple[str, ...]:
    """Return the settings that an entry point takes."""
    return tuple(name for name, declaration in DECLARATIONS.items() if entry_point in declaration.entry_points)


def list_refused_settings(entry_point: EntryPoint) -> tuple[str, ...]:
    """Return the settings that an entry point does not take."""
    return tuple(name for name, declaration in DECLARATIONS.items() if entry_point not in declaration.entry_points)
