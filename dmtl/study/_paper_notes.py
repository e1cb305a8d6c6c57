"""The marks and the notes of a table in a paper, which say only what its reader needs.

If most cells have a caveat, one sentence states it, and the others get a sign.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import isinf
from typing import NamedTuple

from dmtl.inputs.text import escape_latex
from dmtl.results.scores.formatting import name_metric
from dmtl.study._comparison import Note
from dmtl.study._scored_ranks import get_metric_sign
from dmtl.study.statistics import METHOD_SETTINGS, Row, Table, is_alone

MAX_WORDS = 80
_LARGE_SHARE = 2 / 3
"""If a larger share of the cells has a caveat, the others are marked."""
_Position = tuple[Row, str]


class _Caveat(NamedTuple):
    """A property of cells, with the LaTeX signs of the few cells that have it, or of the few that lack it."""

    meaning: str
    sign: str
    exception_sign: str


_CAVEATS = {
    "beyond": _Caveat("beyond the guarantee of the screen or method", r"\dag{}", r"\S{}"),
    "unconverged": _Caveat("not converged in some run", r"\ddag{}", r"\P{}"),
}
"""The caveats by their field of ``Cell``."""


def choose_marks(table: Table) -> tuple[dict[_Position, list[str]], list[str]]:
    """Return the LaTeX signs of each cell, and the sentences that explain them or take their place."""
    signs = defaultdict[_Position, list[str]](list)
    sentences = []
    for field, caveat in _CAVEATS.items():
        cells = {position: cell for position, cell in table.cells.items() if not is_alone(position[0])}
        subject = "All cells but learning alone" if len(cells) < len(table.cells) else "All cells"
        if field == "beyond" and all(cell.is_attacked for cell in cells.values() if cell.beyond):
            cells = {position: cell for position, cell in cells.items() if cell.is_attacked}
            subject = "All attacked cells"
        affected = [position for position, cell in cells.items() if getattr(cell, field)]
        is_majority = len(affected) > max(1, _LARGE_SHARE * len(cells))
        if is_majority and len(affected) == len(cells):
            sentences.append(f"{subject} are {caveat.meaning}.")
        elif is_majority:
            sentences.append(f"{subject} are {caveat.meaning}, except those with {caveat.exception_sign}.")
            for position in cells.keys() - affected:
                signs[position].append(caveat.exception_sign)
        elif affected:
            sentences.append(f"{caveat.sign} {caveat.meaning}.")
            for position in affected:
                signs[position].append(caveat.sign)
    return signs, sentences


def select_sentences(table: Table, notes: Sequence[Note]) -> tuple[list[str], list[str]]:
    """Return the LaTeX sentences that fit into ``MAX_WORDS``, and those that are left over.

    The key to the cells comes first, then the caveats, and last the setup, which a paper describes anyway.
    """
    sentences = [*_explain_cells(table), *choose_marks(table)[1]]
    sentences += [escape_latex(note.shorten_for_paper()) for note in notes if not note.is_setup]
    sentences.append(escape_latex(" ".join(note.shorten_for_paper() for note in notes if note.is_setup)))
    selected: list[str] = []
    left_over = []
    for sentence in dict.fromkeys(filter(None, sentences)):
        if len(" ".join([*selected, sentence]).split()) <= MAX_WORDS:
            selected.append(sentence)
        else:
            left_over.append(sentence)
    return selected, left_over


def _explain_cells(table: Table) -> Iterator[str]:
    """Yield the sentences that say what the numbers of a table are."""
    layout = table.layout
    cells = table.cells.values()
    ranks = f"the {table.scored} ranks that are always honest" if table.scored else "honest ranks"
    summary = f"worst of {ranks}" if layout.worst_rank else f"mean over {ranks}"
    if table.seeds > 1:
        summary += rf" $\pm$ 95\,\% interval over {table.name_seeds()}"
    if table.parts:  # The headings name the metrics.
        yield f"{summary[0].upper()}{summary[1:]}."
    else:
        metric = escape_latex(name_metric(layout.metric))
        direction = " (higher is better)" if get_metric_sign(layout.metric) < 0 else ""
        yield f"{metric[0].upper()}{metric[1:]}{direction}: {summary}."
    if any(cell.best for cell in cells):
        conditions = " and ".join(layout.get_conditions(layout.rows))
        rivals = f" with the same {escape_latex(conditions)}" if conditions else ""
        if set(METHOD_SETTINGS).isdisjoint(layout.rows) and any(map(is_alone, table.rows)):
            rivals += ", not counting alone"
        yield f"Bold: best in its column{rivals} (paired t-test, Holm, $p<0.05$)."
    if any(cell.own is not None for cell in cells):
        yield r"[\,] before being personalised by a last step."
    if any(cell.backdoor for cell in cells):
        yield "Backdoor: success rate with/without attack."
    if any(cell.all_honest is not None for cell in cells):
        yield "All: with an unscored honest rank that is ruined."
    if any(isinf(cell.mean) for cell in cells):
        yield "Diverged: in some run."
    if any(cell.failed and cell.seeds for cell in cells):
        yield "Means leave out failed runs."
    if table.partial:
        yield "Runs that one row lacks are left out of its rivals."
