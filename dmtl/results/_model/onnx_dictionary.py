"""The dictionary of ``--features auto`` as operators of ONNX, in double precision."""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike

from dmtl.data._dictionary import GRID, Dictionary
from dmtl.results._model.onnx_graph import Graph

__all__ = ["add_dictionary"]


def add_dictionary(graph: Graph, rows: str, dictionary: Dictionary) -> str:
    """Add the map of the standardised ``rows`` to a graph, and return the name of the features."""
    lowest, highest = dictionary.limits
    blocks = [_apply(graph, "Min", _apply(graph, "Max", rows, lowest), highest)]
    shares = _interpolate(graph, rows, dictionary)
    sizes = graph.node("Tanh", _apply(graph, "Mul", rows, 0.75))
    positions = _apply(graph, "Div", graph.node("Sum", sizes, shares, shares, graph.constant(1.0)), 4.0)
    if len(dictionary.frequencies):
        chosen = graph.node("Gather", positions, graph.constant(dictionary.wave_columns), axis=1)
        angles = _apply(graph, "Mul", chosen, np.pi * dictionary.frequencies)
        # onnxruntime has the cosine in single precision only.
        cosines = graph.node("Sin", _apply(graph, "Add", angles, np.pi / 2))
        blocks.append(_apply(graph, "Div", cosines, dictionary.frequencies))
    if len(dictionary.ramps.columns):
        padded = graph.node("Pad", positions, graph.constant([0, 0, 0, 1]), graph.constant(2.0))
        ramps = []
        for columns, thresholds, steepness in zip(*(part.T for part in dictionary.ramps), strict=True):
            distances = _apply(graph, "Sub", graph.node("Gather", padded, graph.constant(columns), axis=1), thresholds)
            ramps.append(_clip(graph, _apply(graph, "Mul", distances, steepness), -1.0, 1.0))
        blocks.append(graph.node("Mul", graph.node("Mul", ramps[0], ramps[1]), ramps[2]))
    return graph.node("Concat", *blocks, axis=1)


def _interpolate(graph: Graph, rows: str, dictionary: Dictionary) -> str:
    """Add the distribution function of each column. A binary search finds the cell of the grid for each value."""
    inside = _clip(graph, rows, GRID[0], GRID[-1])
    levels = (len(GRID) - 1).bit_length()
    grid = graph.constant(np.pad(GRID, (0, 2**levels - len(GRID)), constant_values=np.inf))
    cells = graph.constant(np.int64(0))
    for level in reversed(range(levels)):
        higher = graph.node("Add", cells, graph.constant(np.int64(2**level)))
        is_beyond = graph.node("GreaterOrEqual", inside, graph.node("Gather", grid, higher))
        cells = graph.node("Where", is_beyond, higher, cells)
    below = dictionary.marginals[:-1].T
    slopes = np.pad(np.diff(below) / np.diff(GRID), ((0, 0), (0, 1)))
    entries = graph.node("Add", cells, graph.constant(len(GRID) * np.arange(dictionary.columns)))
    distances = graph.node("Sub", inside, graph.node("Gather", grid, cells))
    rises = graph.node("Mul", distances, graph.node("Gather", graph.constant(slopes.ravel()), entries))
    return graph.node("Add", rises, graph.node("Gather", graph.constant(below.ravel()), entries))


def _apply(graph: Graph, operator: str, name: str, numbers: ArrayLike) -> str:
    return graph.node(operator, name, graph.constant(np.asarray(numbers, np.float64)))


def _clip(graph: Graph, name: str, low: float, high: float) -> str:
    return graph.node("Clip", name, graph.constant(np.float64(low)), graph.constant(np.float64(high)))
