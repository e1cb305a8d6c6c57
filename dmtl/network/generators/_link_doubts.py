"""Tables that fit the grammars of two forms, such as links and lists of neighbours. They raise ValueError."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import combinations

from dmtl._inputs.cells import NUMBERS, kind_of
from dmtl.network.generators._margins import Rows

__all__ = [
    "NEIGHBOUR",
    "are_mutual",
    "check_bare_rows",
    "check_header",
    "check_matrix",
    "check_not_by_position",
    "check_not_coordinates",
    "check_not_mutual",
    "check_other_columns",
    "check_separator",
    "check_sizes",
    "check_skipped_rows",
]

NEIGHBOUR = re.compile(r"neighbou?r|adjacen|^(nbr?|adj|peer)s?[\W_\d]*$", re.IGNORECASE)
"""The names of columns of neighbours."""
_AXIS = re.compile(r"lat(itude)?|lon(g|gitude)?|lng|easting|northing", re.IGNORECASE)
_FRACTION = re.compile(r"-?\d*[.,]\d*[1-9]0*")
_NEIGHBOURS_OR_LINKS = "its lines may list the neighbours of a node; give form=neighbours or form=links"


def check_not_coordinates(rows: Rows) -> None:
    """Check that the rows are not sites with their positions: each site once, and no column of other sites."""
    if len(rows) < 3 or len(rows[0]) < 3:
        return
    columns = [{*column} for column in zip(*rows[1:], strict=True)]
    axes = [
        index
        for index, cells in enumerate(columns)
        if all(kind_of(cell) in NUMBERS for cell in cells)
        and (_AXIS.fullmatch(rows[0][index]) or any(_FRACTION.fullmatch(cell) for cell in cells))
    ]
    others = [cells for index, cells in enumerate(columns) if index not in axes]
    if len(axes) < 2 or not others:
        return
    # The ends of links share nodes, except in a graph with two sides, where a node of one side repeats.
    is_unique = all(len(cells) == len(rows) - 1 for cells in others[:2])
    has_shared_nodes = not columns[0].isdisjoint(columns[1]) or any(
        one & other for one, other in combinations(others, 2)
    )
    if is_unique and not has_shared_nodes:
        raise ValueError(
            "it looks like coordinates of sites, and a graph needs links; list pairs of neighbouring sites under the "
            "header source,target, or give form=links if these are links"
        )


def check_not_mutual(rows: Rows) -> None:
    """Check that the rows are not the complete lists of neighbours of an undirected graph."""
    if are_mutual(rows):
        raise ValueError(_NEIGHBOURS_OR_LINKS)


def check_bare_rows(rows: Rows) -> None:
    """Check the rows of a list without a header."""
    nodes = {cell for row in rows for cell in row[:2]}
    thirds = [cell for row in rows for cell in row[2:3] if cell]
    is_ragged = 0 < len(thirds) < len(rows) == len({row[0] for row in rows})
    if any(cell in nodes and (is_ragged or kind_of(cell) not in NUMBERS) for cell in thirds):
        raise ValueError(_NEIGHBOURS_OR_LINKS)
    check_not_by_position(rows)
    if len(rows) > 1 and all(kind_of(row[0]) not in NUMBERS and kind_of(row[1]) in NUMBERS for row in rows):
        raise ValueError("its first column has names and its second numbers; if both are nodes, give form=links")


def check_not_by_position(rows: Rows) -> None:
    """Check that the rows are no lists of neighbours that leave out their own node, as those of METIS do."""
    for start in (0, 1) if len(rows) > 3 else ():
        if are_mutual([[str(number), *row] for number, row in enumerate(rows, start)]):
            raise ValueError(
                "each row may list the neighbours of the node of its number; add these, or give form=links"
            )


def check_matrix(rows: Rows) -> None:
    """Check that a matrix with empty cells is no set of lists of different lengths."""
    body = rows if rows[0][0].isdecimal() else rows[1:]
    lists = [[*filter(None, row)] for row in body]
    is_flush_left = all(row[: len({*cells})] == cells for row, cells in zip(body, lists, strict=True))
    heads = {row[0].removesuffix(":") for row in rows}
    are_nodes = all(cell in heads or (cell + cells[0]).isdecimal() for cells in lists for cell in cells[1:])
    if is_flush_left and are_nodes and not all(map(all, body)):
        raise ValueError("its lines may list neighbours or be rows of a matrix; give form=neighbours or form=matrix")


def check_separator(lines: Sequence[str], separator: str) -> None:
    """Check that no other sign divides all lines alike, if the first line lacks the separator of most."""
    if separator == " " or separator in lines[0]:
        return
    for sign in "\t;, ":
        if sign in lines[0] and len({line.count(sign) for line in lines}) == 1:
            raise ValueError(f"both {sign!r} and {separator!r} divide its lines; give form=neighbours or form=links")


def check_sizes(rows: Rows) -> None:
    """Check that the first row does not count the nodes and links of the others."""
    first, *body = rows
    sizes = [str(len({cell for row in body for cell in row[:2]})), str(len(body))]
    if len(body) > 2 and [*filter(None, first)] == sizes:
        raise ValueError("its first line may count the nodes and links, or be a link; give header=true or header=false")


def check_header(header: Sequence[str], body: Rows) -> None:
    """Check that a first row with unknown words, which was taken for a header, is not the list of a node."""
    cells = {cell.removesuffix(":") for row in body if row != header for cell in row}
    names = [name for name in header if name]
    if len(names) > 2 and cells.issuperset(names[1:]):
        raise ValueError(_NEIGHBOURS_OR_LINKS)


def check_other_columns(header: Sequence[str], body: Rows, ends: tuple[int, int], others: Sequence[int]) -> None:
    """Check a table whose header does not say which columns are the ``ends``: no other column may hold nodes."""
    nodes = {row[column] for row in body for column in ends} - {""}
    if len(header) > 2 and (are_mutual(body) or sum(bool(NEIGHBOUR.search(name)) for name in header) > 1):
        raise ValueError(_NEIGHBOURS_OR_LINKS)
    for column in others:
        cells = {row[column] for row in body} - {""}
        shared = [cell for cell in cells & nodes if column < min(ends) or kind_of(cell) not in NUMBERS]
        if shared and 2 * len(shared) >= len(cells):
            raise ValueError(
                f"its column {header[column][:60]!r} holds nodes too; call the ends of links source and target, or "
                "give form=neighbours"
            )


def check_skipped_rows(skipped: Rows, nodes: set[str]) -> None:
    """Check that what was taken for a title is no link with another separator."""
    for row in skipped:
        line = " ".join(filter(None, row))
        words = re.split(r"[\s,;|:>-]+", line)
        is_link = len(words) == 2 or (len(words) == 3 and kind_of(words[2]) in NUMBERS)
        if is_link and nodes.intersection(words[:2]):
            raise ValueError(f"line {line[:80]!r} names a node, and has not the separator of the other lines")


def are_mutual(rows: Rows) -> bool:
    """Return whether each row begins with another node, and all the nodes that it lists list that one too."""
    if len({row[0] for row in rows}) < len(rows):
        return False
    arcs = {(row[0], cell) for row in rows for cell in row[1:] if cell}
    return len(arcs) > len(rows) and all(u != v and (v, u) in arcs for u, v in arcs)
