"""The feature map ("dictionary") of ``--features auto``, expressed as ONNX operators in double precision."""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike

from dmtl.data._dictionary import GRID, Dictionary
from dmtl.results.models.onnx_graph import Graph


def add_dictionary(graph: Graph, rows: str, dictionary: Dictionary) -> str:
    """Add the nodes that map the standardised ``rows`` to the dictionary's features, and return their output's name."""
    lower_limits, upper_limits = dictionary.limits
    blocks = [
        _add_constant_operation(graph, "Min", _add_constant_operation(graph, "Max", rows, lower_limits), upper_limits)
    ]
    cdf_values = _add_cdf(graph, rows, dictionary)
    squashed_values = graph.node("Tanh", _add_constant_operation(graph, "Mul", rows, 0.75))
    positions = _add_constant_operation(
        graph, "Div", graph.node("Sum", squashed_values, cdf_values, cdf_values, graph.constant(1.0)), 4.0
    )
    if len(dictionary.frequencies):
        wave_positions = graph.node("Gather", positions, graph.constant(dictionary.wave_columns), axis=1)
        angles = _add_constant_operation(graph, "Mul", wave_positions, np.pi * dictionary.frequencies)
        # onnxruntime has the cosine in single precision only.
        cosines = graph.node("Sin", _add_constant_operation(graph, "Add", angles, np.pi / 2))
        blocks.append(_add_constant_operation(graph, "Div", cosines, dictionary.frequencies))
    if len(dictionary.ramps.columns):
        padded_positions = graph.node("Pad", positions, graph.constant([0, 0, 0, 1]), graph.constant(2.0))
        ramps = []
        for columns, thresholds, steepness in zip(*(part.T for part in dictionary.ramps), strict=True):
            distances = _add_constant_operation(
                graph, "Sub", graph.node("Gather", padded_positions, graph.constant(columns), axis=1), thresholds
            )
            ramps.append(_add_clip(graph, _add_constant_operation(graph, "Mul", distances, steepness), -1.0, 1.0))
        blocks.append(graph.node("Mul", graph.node("Mul", ramps[0], ramps[1]), ramps[2]))
    return graph.node("Concat", *blocks, axis=1)


def _add_cdf(graph: Graph, rows: str, dictionary: Dictionary) -> str:
    """Add the nodes that evaluate each column's distribution function at ``rows``, and return their output's name.

    A binary search finds the cell of the grid for each value, within which the function is linear.
    """
    clipped_rows = _add_clip(graph, rows, GRID[0], GRID[-1])
    levels = (len(GRID) - 1).bit_length()
    grid = graph.constant(np.pad(GRID, (0, 2**levels - len(GRID)), constant_values=np.inf))
    cells = graph.constant(np.int64(0))
    for level in reversed(range(levels)):
        candidate_cells = graph.node("Add", cells, graph.constant(np.int64(2**level)))
        is_beyond = graph.node("GreaterOrEqual", clipped_rows, graph.node("Gather", grid, candidate_cells))
        cells = graph.node("Where", is_beyond, candidate_cells, cells)
    cdf = dictionary.marginals[:-1].T
    slopes = np.pad(np.diff(cdf) / np.diff(GRID), ((0, 0), (0, 1)))
    entries = graph.node("Add", cells, graph.constant(len(GRID) * np.arange(dictionary.columns)))
    distances = graph.node("Sub", clipped_rows, graph.node("Gather", grid, cells))
    rises = graph.node("Mul", distances, graph.node("Gather", graph.constant(slopes.ravel()), entries))
    return graph.node("Add", rises, graph.node("Gather", graph.constant(cdf.ravel()), entries))


def _add_constant_operation(graph: Graph, operator: str, name: str, numbers: ArrayLike) -> str:
    """Add a binary operator on the tensor ``name`` and the constant ``numbers``, and return its output's name."""
    return graph.node(operator, name, graph.constant(np.asarray(numbers, np.float64)))


def _add_clip(graph: Graph, name: str, low: float, high: float) -> str:
    return graph.node("Clip", name, graph.constant(np.float64(low)), graph.constant(np.float64(high)))
