"""The header, the row numbers and the columns of a list of links. Ambiguous input raises ValueError."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

import networkx as nx

from dmtl.inputs.cells import Kind, classify_cell
from dmtl.network.generators._lines import ASK_FORM, Choices, Rows, is_counting_up, is_number, lists_all_neighbours

SOURCES = frozenset(("source", "from", "src", "u", "i", "node1", "nodea", "start", "origin", "sender", "tail"))
_TARGETS = frozenset(
    ("target", "to", "dst", "dest", "v", "j", "node2", "nodeb", "end", "destination", "receiver", "head")
)
_WEIGHTS = frozenset(("weight", "weights", "w", "strength", "coupling"))
_INDEX_COLUMN = re.compile(r"|unnamed0|index|idx|no|nr|row|edge|link|key")
_NON_WEIGHT_COLUMN = re.compile(
    r"|key|index|type|label|name|year|date|day|time(stamp)?|colou?r|group|class|kind|edge|link"
)
_WEIGHT_COLUMN = re.compile(r".*(weight|strength|coupling|similarit|affinit).*|value|wt|[vx]?\d*|unnamed\d+")
"""The names of a third column that holds weights, including the defaults that programs give to unnamed columns."""
_WEIGHT_ATTRIBUTE = re.compile(r"(edge|link)?(weights?|strength|coupling|similarity|affinity|value|wt?)")
"""Only a whole name counts, since a link may have many attributes, such as ``weight_limit_kg``."""


class Table(NamedTuple):
    """A list of links. The header is empty if there is none."""

    header: list[str]
    body: Rows
    end_columns: tuple[int, int]
    weight_column: int | None


def simplify_heading(name: str) -> str:
    """Return the name of a column in lower case, without punctuation and without an ``id`` at its end."""
    return re.sub(r"[\W_]", "", name.lower()).removesuffix("id")


def is_weight_name(name: str) -> bool:
    """Return whether an attribute of this name holds the weights of links."""
    return bool(_WEIGHT_ATTRIBUTE.fullmatch(simplify_heading(name[:100])))


def choose_weight_name(names: Iterable[str]) -> str | None:
    """Return the attribute of links that holds their weights, if any. A plain name precedes one such as "value"."""
    return min(
        filter(is_weight_name, names),
        key=lambda name: (name != "weight", simplify_heading(name) not in _WEIGHTS),
        default=None,
    )


def names_ends(names: Sequence[str]) -> bool:
    """Return whether one of some headings means the source of a link, and another its target."""
    words = {*map(simplify_heading, names)}
    return bool(words & SOURCES and words & _TARGETS)


def is_neighbour_heading(name: str) -> bool:
    """Return whether a column of this name lists neighbours."""
    return bool(re.search(r"neighbou?r|adjacen|^(nbr?|adj|peer)s?[\W_\d]*$", name, re.IGNORECASE))


def find_counted_columns(first_row: Sequence[str], choices: Choices) -> range:
    """Return the columns whose cells count as nodes while a table is read. An index has more values than that."""
    is_title = not any(first_row[1:])
    is_index = len(first_row) > 2 and (
        names_ends(first_row[1:]) or _INDEX_COLUMN.fullmatch(simplify_heading(first_row[0]))
    )
    return range(1 if choices.has_index or is_title or is_index else 0, 2)


def find_columns(rows: Rows, choices: Choices) -> Table:
    """Return the table in the rows of a list of links, without row numbers, units and repetitions of the header."""
    if len(rows[0]) < 2:
        raise ValueError(f"line {rows[0][0][:80]!r} is not two nodes and optionally a weight")
    # R writes no name above the numbers of its rows.
    lacks_corner = not rows[0][-1] and all(row[-1] for row in rows[1:]) and not any(map(is_number, rows[0]))
    has_empty_corner = not rows[0][0]
    if len(rows) > 1 and (_has_index(rows, lacks_corner) if choices.has_index is None else choices.has_index):
        rows = [rows[0][:-1] if lacks_corner else rows[0][1:], *(row[1:] for row in rows[1:])]
    if len(rows[0]) < 2:
        raise ValueError("it has one column beside its index, and a link needs two")
    has_numbers_above = len(rows) > 1 and is_counting_up(rows[0], 0) and choices.header is not False
    if has_numbers_above and (choices.header or has_empty_corner or _has_default_header(rows)):
        rows = [["source", "target", *(["weight"] if len(rows[0]) == 3 else rows[0][2:])], *rows[1:]]
    position = _find_header(rows) if choices.header is None else 0 if choices.header else None
    if position is None:
        return Table([], rows, (0, 1), 2 if len(rows[0]) > 2 else None)
    header, *body = rows[position:]
    may_be_title = choices.header is None and not names_ends(header) and len(body) > 1
    if may_be_title and not any(map(is_number, body[0])) and _find_header(body) == 0:
        raise ValueError(f"its line {' '.join(body[0])[:80]!r} may be a link or a header; put # before any title")
    words = [*map(simplify_heading, header)]
    if len(words) > 2 and _INDEX_COLUMN.fullmatch(words[0]) and words[1] not in ("col", "column"):
        labels = {row[0] for row in body if not (row[0].isdecimal() and any(row[1:]))} - {""}
        has_nodes = lists_all_neighbours(body) or any(cell in labels for row in body for cell in row[1:])
        if has_nodes and choices.form == "auto" and not names_ends(header):
            raise ValueError(f"its first column may hold nodes, whose neighbours follow; {ASK_FORM}")
        header, words, body = header[1:], words[1:], [row[1:] for row in body]
    weight = next((column for column, word in enumerate(words) if word in _WEIGHTS), None)
    ends = _find_ends(header, body, [column for column in range(len(words)) if column != weight or len(words) == 2])
    if any(words[column] == "weight" for column in ends):
        raise ValueError("it has weights and one column of nodes, and a link needs two")
    body = [row for row in body if row != header and (row[0] or row[ends[0]] or row[ends[1]])]
    if weight in ends:
        weight = None
    if weight is None and (column := find_third_column(header, body, ends)) and _WEIGHT_COLUMN.fullmatch(words[column]):
        weight = column
    if len(header) == 3 and not header[2] and header[0].isdecimal():  # The first line counts the nodes and links.
        weight = 2
    return Table(header, body, ends, weight)


def find_third_column(header: Sequence[str], body: Rows, ends: tuple[int, int]) -> int | None:
    """Return the column after the ``ends``, if it has numbers and is either the last or named as weights."""
    if len(header) < 3 or {*ends} != {0, 1} or _NON_WEIGHT_COLUMN.fullmatch(word := simplify_heading(header[2])):
        return None
    if len(header) > 3 and not (word.isalpha() and len(word) > 1 and _WEIGHT_COLUMN.fullmatch(word)):
        return None
    return 2 if any(is_number(row[2]) for row in body) else None


def _find_ends(header: Sequence[str], body: Rows, columns: Sequence[int]) -> tuple[int, int]:
    """Return the columns of sources and targets: by name, or else two adjacent ones with one stem or a shared node."""
    words = [*map(simplify_heading, header)]

    def find_column(keywords: frozenset[str]) -> int | None:
        partial_matches = (i for i in columns if keywords - {*"uvij"} & {*re.split(r"[\W_]+", header[i].lower())})
        return next((i for i in columns if words[i] in keywords), next(partial_matches, None))

    def score(pair: tuple[int, int]) -> tuple[bool, bool]:
        has_same_stem = len(words[pair[0]]) > 1 and words[pair[0]][:-1] == words[pair[1]][:-1]
        return has_same_stem, has_same_stem or not {row[pair[0]] for row in body}.isdisjoint(
            row[pair[1]] for row in body
        )

    source, target = find_column(SOURCES), find_column(_TARGETS)
    if source is None or target is None or source == target:
        return max(pairwise(columns), key=score)
    return source, target


def _find_header(rows: Rows) -> int | None:
    """Return the index of the row that names the columns, or None if the first row is a link."""
    for index, row in enumerate(rows[:20]):
        later_cells = (cell for later_row in rows[index + 1 :] if later_row != row for cell in later_row[:3])
        if rows[1:] and names_ends(row) and ({*row[:2]} - {""}).isdisjoint(later_cells):
            return index
    index = next((index for index, row in enumerate(rows[:20]) if row[1] and (row[0] or all(row[1:]))), 0)
    header, *body = rows[index:]
    nodes = {cell for row in body for cell in row[:2]}
    if not body or (nodes & {*header[:2]} - {""} and header[0]):
        return None
    columns = zip(header[2:], body[0][2:], strict=True)
    if not header[0] or any(classify_cell(name) == Kind.TEXT and is_number(cell) for name, cell in columns):
        return index

    def to_pattern(name: str) -> str:
        return re.sub(r"\d+", "0", name) if len(name) > 1 else "0" if name.isdigit() else "a"

    # As a link, the row would be disconnected from the rest. So it is a link only if its names resemble theirs.
    is_link = any(map(is_number, header)) or {*map(to_pattern, header[:2])} <= {*map(to_pattern, nodes)}
    return None if is_link else index


def _has_index(rows: Rows, lacks_corner: bool) -> bool:
    """Return whether the first column numbers the rows. Raise ValueError if it could also name nodes."""
    body = rows[1:] if lacks_corner or not rows[0][0] else rows
    numbers = [row[0] for row in body]
    if len(rows[0]) < 3 or len({*numbers}) < len(numbers) or not all(map(str.isdecimal, numbers)):
        return False
    if not rows[0][0] or (lacks_corner and len(rows[0]) > 3):
        return True
    if not (lacks_corner or is_counting_up(numbers, 0, 1)) or not all(row[2] for row in body):
        return False
    if all(classify_cell(row[2]) == classify_cell(row[1]) == Kind.TEXT for row in body):
        return True
    if not (all(row[2].isdecimal() for row in body) and _is_simple_connected([row[1:3] for row in body])):
        return False
    begins_with_links = _is_simple_connected([row[:2] for row in body])
    if lacks_corner and not begins_with_links:
        return True
    is_chain = all(row[1] == next_row[0] for row, next_row in pairwise(body))
    is_ring = is_chain and body[-1][1] == body[0][0]
    has_few_weights = len({row[2] for row in body}) <= (len(body) / 2 if is_chain else 1)
    if (is_ring or has_few_weights) and len(body) > 2 and begins_with_links and not lacks_corner:
        return False  # The sources of a ring, a path or a star count up too.
    raise ValueError("its first column may number the rows or name nodes; give index=true or index=false")


def _is_simple_connected(links: Rows) -> bool:
    """Return whether the links form a connected graph without self-loops and without repeats in the same direction."""
    graph = nx.DiGraph([(u, v) for u, v in links if u != v])
    return bool(graph.number_of_edges() == len(links) and nx.is_weakly_connected(graph))


def _has_default_header(rows: Rows) -> bool:
    """Return whether a first row 0,1 is the header of pandas, as it is if no other node is a whole number."""
    first_row, *body = rows
    nodes = {cell for row in body for cell in row[:2]}
    if not any(classify_cell(node) == Kind.WHOLE for node in nodes):
        return True
    is_repeated = any(row[:2] == first_row[:2] and row != first_row for row in body)
    has_other_weights = len(first_row) == 3 and all("." in row[2] and is_number(row[2]) for row in body)
    if is_repeated or has_other_weights or (len(body) > 1 and nodes.isdisjoint(first_row[:2])):
        raise ValueError(f"its first line {','.join(first_row)} may be a link; give header=true or header=false")
    return False
