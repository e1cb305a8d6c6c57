"""The arrays that a rank holds for each of its edges, and their conversion to its frame.

These arrays take most of the method's time and memory, so they have single precision. They are rounded only in units
of the prior, where neither the units of the data nor a large intercept cost any digits. A spectrum is the
eigendecomposition of a rank's Hessian, and its frame is that eigenbasis after preconditioning. Shapes count k
neighbours, F folds, 1 + r vectors of a fold and d parameters.
"""

from __future__ import annotations

from collections.abc import Callable
from math import prod

import numpy as np

from dmtl.algorithms.auto.empirical_bayes.common_part import Frame
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum
from dmtl.core._batched.values import is_true_on_any_node
from dmtl.core.types import Block, Mask, Vec

_MAX_CACHED_NUMBERS = 2**16
"""Larger arrays of all edges, and their intermediate results, do not fit into the processor's cache."""


def map_edges(compute: Callable[[slice], Block], shape: tuple[int, ...]) -> Block:
    """Return the result of ``compute`` for all edges, of this ``shape`` (k, ...). A large one is made edge by edge."""
    if prod(shape) <= _MAX_CACHED_NUMBERS:
        return compute(slice(None))
    first_part = compute(slice(1))
    parts: Block = np.empty(shape, first_part.dtype, like=first_part)
    parts[:1] = first_part
    for edge in range(1, shape[0]):
        parts[edge : edge + 1] = compute(slice(edge, edge + 1))
    return parts


def split_folds(messages: Block, shape: tuple[int, ...]) -> Block:
    """Return the common parts (k, F, 1 + r, d) in ``messages`` (k, f, d), each of this ``shape``."""
    return messages[:, : shape[0] * shape[1]].reshape(len(messages), *shape)


def pad_directions(array: Block, shape: tuple[int, ...]) -> Block:
    """Return an ``array`` (..., v, d) in the ``shape`` (..., 1 + r, d), with zeros for the directions that it lacks."""
    if array.shape == shape:
        return array
    padded_array: Block = np.zeros(shape, array.dtype, like=array)
    padded_array[..., :1, :] = array
    return padded_array


@np.errstate(over="ignore", invalid="ignore")
def compute_differences(
    sent_part: Block, received_parts: Block, has_directions: Mask, spectrum: Spectrum, frame: Frame
) -> tuple[Block, Vec]:
    """Return the ``sent_part`` (F, v, d) minus each of the ``received_parts`` (k, F, v, d), in the rank's frame.

    Unless a message ``has_directions`` (k,), they count as equal to the rank's own. An attacker gains nothing from
    that, since it could as well return these. The second result (k,) has the mean squared norm of each message's
    differences, or infinity if they overflow.
    """
    unit = frame.stretch.max()
    # Factors in the shape of a whole message are several times faster than those of one vector.
    whitening = unit / spectrum.scale + np.zeros(sent_part.shape)
    stretch = (frame.stretch / unit + np.zeros(sent_part.shape)).astype(np.float32)
    axes = _round_axes(spectrum, np.ones(len(spectrum.scale)))

    def compute(edges: slice) -> Block:
        differences = np.subtract(sent_part, received_parts[edges], dtype=np.float64)
        differences *= whitening
        coordinates = axes.to_eigenbasis(differences.astype(np.float32))
        coordinates *= stretch
        return coordinates

    differences = map_edges(compute, received_parts.shape)
    if sent_part.shape[1] > 1 and is_true_on_any_node(np.count_nonzero(has_directions) < len(has_directions)):
        differences[:, :, 1:] = np.where(has_directions[:, None, None, None], differences[:, :, 1:], 0)
    flat_differences = differences.reshape(len(differences), sent_part.size)
    squares = np.vecdot(flat_differences, flat_differences).astype(np.float64) / prod(sent_part.shape[:2])
    return differences, np.where(np.isfinite(squares), squares, np.inf)


def convert_duals(duals: Block, old_spectrum: Spectrum, old_frame: Frame, spectrum: Spectrum, frame: Frame) -> Block:
    """Convert the ``duals`` (k, F, 1 + r, d) from the old frame to the new one."""
    unit = frame.stretch.max()
    old_axes = _round_axes(old_spectrum, old_spectrum.scale / spectrum.scale)
    axes = _round_axes(spectrum, np.ones_like(spectrum.scale))
    factors = (unit / old_frame.stretch).astype(np.float32)
    stretch = (frame.stretch / unit).astype(np.float32)
    return map_edges(lambda edges: axes.convert_from(old_axes, duals[edges] * factors) * stretch, duals.shape)


def _round_axes(spectrum: Spectrum, scale: Vec) -> Spectrum:
    """Return a spectrum that converts coordinates in single precision, with this ``scale`` (d,) of the parameters."""
    return spectrum._replace(
        scale=scale.astype(np.float32),
        features=spectrum.features.astype(np.float32),
        scores=spectrum.scores.astype(np.float32),
        reflector=None if spectrum.reflector is None else spectrum.reflector.astype(np.float32),
    )
