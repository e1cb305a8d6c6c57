"""``dmtl leaderboard``: where a screen or a method stands among the others."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import product
from math import isnan
from pathlib import Path
from typing import Any

import numpy as np

from dmtl._inputs.kinds import Kind
from dmtl.cli._console import plural, say
from dmtl.cli.options import reader
from dmtl.cli.study import free_cores
from dmtl.core.errors import ConfigError
from dmtl.results.folder import writing
from dmtl.results.report.formatting import fold_to_terminal
from dmtl.study.board import NONE, Board, Errors, Place
from dmtl.study.kept import BOARD_SEEDS, Kept, measured
from dmtl.study.leaderboard import SCREENS
from dmtl.study.runs import compute, key_of, known, shown
from dmtl.study.statistics import Cell
from dmtl.study.tables import aligned, markdown

__all__ = ["measure", "print_leaderboard"]


def print_leaderboard(
    screens: Sequence[str],
    folder: str,
    jobs: int,
    seeds: int | None,
    as_markdown: bool,
    table: str,
    board: Board | None = None,
    data: str = "",
) -> None:
    """Compute the errors of ``screens``, or what else the rows of the ``board`` are, and print all rows in their order.

    ``seeds``: use so many, None: all; ``table``: write all errors there; ``board``: None: that of screens;
    ``data``: the folder of the real sets of the board of methods.
    """
    board = board or SCREENS
    if table and (Path(table).is_dir() or not Path(table).parent.is_dir()):
        raise ConfigError(f"--table is {table!r}, which cannot be written. Name a file in a folder that exists.")
    rows = [board.spec(name) for name in screens or (board.list_rows() if table else ())]
    errors = {} if table else board.published()
    if rows and isinstance(board, Kept):
        errors |= _measure_methods(board, rows, seeds, data, jobs)
    elif rows:
        errors |= measure(board.runs(rows, seeds), Path(folder), jobs)
    seeds = min([*map(len, errors.values()), *filter(None, [seeds])])  # Some rows have fewer seeds than others.
    errors = {cell: values[:seeds] for cell, values in errors.items()}
    if table:
        with writing(Path(table).parent):
            board.write(errors, Path(table))
    heads = board.settings if as_markdown else [name.split(", ")[-1].removesuffix(" graph") for name in board.settings]
    lines = [["", board.kind, "place", *heads]]
    for number, (row, mean_place, scores) in enumerate(board.standings(errors), 1):
        if as_markdown:
            cells = [f"{_format_cell(score.worst, 3)} {score.attack.partition(':')[0]}" for score in scores.values()]
            lines.append([str(number), f"`{row}`", _format_cell(mean_place, 1), *cells])
        else:
            cells = [_format_number(score.worst.mean, 3) for score in scores.values()]
            lines.append(
                [f"{number} >" if row in rows and not table else str(number), row, f"{mean_place.mean:.1f}", *cells]
            )
    print(markdown(lines) if as_markdown else aligned(lines, 2))
    about = f"{board.about()} 'place' is the mean over the settings, of {plural(seeds, 'seed')}."
    print(f"\n{fold_to_terminal(about)}")


def _measure_methods(board: Kept, rows: Sequence[str], seeds: int | None, data: str, jobs: int) -> Errors:
    """Return the errors of some rows of the board of methods, on as many seeds as the other rows have."""
    cells = [*product(rows, board.settings, (NONE, *board.attacks()))]
    errors: Errors = {}
    for batch in measured(cells, board.seeds[: seeds or BOARD_SEEDS], data, jobs or free_cores()):
        errors |= batch
        say(f"{len(errors)} of {len(cells)} cells")
    return errors


def _format_cell(cell: Cell, digits: int) -> str:
    """Return a mean with its interval."""
    return _format_number(cell.mean, digits) + (
        "" if isnan(cell.spread) else f" +- {_format_number(cell.spread, digits)}"
    )


def _format_number(value: float, digits: int) -> str:
    """Return a figure; of a run that has exploded only its size."""
    return f"{value:.{digits}f}" if abs(value) < 1e4 else f"{value:.0e}"


def measure(runs: Iterable[tuple[Place, dict[str, Any]]], folder: Path, jobs: int) -> Errors:
    """Return the errors of runs, given by place and options; those that the folder has are not computed again."""
    wanted = {}
    for cell, options in runs:
        raw = reader(options)()
        wanted[key_of(raw)] = cell, raw
    done = known(folder)
    todo = {key: raw for key, (_, raw) in wanted.items() if key not in done}
    say(f"{len(wanted)} runs, {len(wanted) - len(todo)} of them done")
    done |= {run.key: run for run in shown(compute(todo, folder, jobs or free_cores()), len(todo))}
    errors = defaultdict[Place, tuple[float, ...]](tuple)
    for key, (cell, _) in wanted.items():
        rows = [row for row in done[key].rows if not row["byzantine"]]
        if not rows and Kind.DIVERGED not in done[key].kinds:
            raise ConfigError(f"{cell[0]!r} cannot run: {done[key].why}")
        measured = [row.get("test_error", row.get("test_rmse")) for row in rows]
        finite = [error for error in measured if error is not None]
        errors[cell] += (float(np.mean(finite)) if finite and len(finite) == len(measured) else np.inf,)
    return errors
