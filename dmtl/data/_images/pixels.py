"""Compare images with those that a model was trained on, and find the conversion of their axes and pixel values.

Axes are converted if only the position of the channels differs, and refused otherwise. Values are converted between
0 to 1 and 0 to 255. Any other difference gives a warning and no error, because a few images may just be unusual.
"""

from __future__ import annotations

from math import ceil, log2, prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError

__all__ = [
    "BYTE_RANGE",
    "UNIT_RANGE",
    "Bounds",
    "ImageFormat",
    "differ_in_scale",
    "find_channel_move",
    "measure_bounds",
    "spell_bounds",
    "spell_shape",
]

Bounds = tuple[float, float]
UNIT_RANGE = (0.0, 1.0)
BYTE_RANGE = (0.0, 255.0)
_OVERSHOOT = 0.125
"""The share of their range by which interpolation or noise may take pixels beyond it."""
_DARKEST_BYTE = 32
"""Images without a brighter pixel are not taken to range up to 255."""
_OTHER_SCALE = 16
"""Ranges whose widths differ by more than this factor, the square root of 256, are on different scales."""


class ImageFormat(NamedTuple):
    """What a model knows of its training images. Release 0.9.0 stored only the divisor."""

    pixels: int
    shape: tuple[int, ...]
    """The axes of one image; empty if they are unknown."""
    divisor: int
    """The number by which the pixels were divided when they were read."""
    bounds: Bounds | None
    """The result of ``measure_bounds`` before that division, if it is known."""

    def choose_move(self, shape: tuple[int, ...]) -> tuple[int, int]:
        """Return the arguments of ``moveaxis`` for a batch of this shape, or raise ConfigError if it does not fit."""
        if prod(shape[1:]) == self.pixels and (len(shape) == 2 or not self.shape):
            return 0, 0
        if self.shape and (move := find_channel_move(shape[1:], self.shape)):
            return move
        trained = spell_shape(self.shape) or f"{self.pixels} values"
        raise ConfigError(
            f"the new images have the shape {shape}, and the model was trained on images of {trained}. Give images of "
            f"that size and number of channels, in an array of shape (m, {trained.replace(' x', ',')})."
        )

    def choose_divisor(self, images: NDArray[Any], notes: list[str]) -> float:
        """Return the number that divides new pixels for the model. Add to ``notes`` if they still do not fit."""
        low, high = _find_extremes(images)
        trained = self.bounds or (BYTE_RANGE if self.divisor == 255 else None)
        if trained is None or not (low or high):
            return 1
        given = _round_bounds(low, high)
        divisor: float = 1
        if self.divisor == 255:
            # Whole numbers up to 1 are white pixels, unless the training images had no larger ones either.
            is_undivided = given == BYTE_RANGE or ((high > 1 or trained == UNIT_RANGE) and _are_bytes(images))
            divisor = 255 if images.dtype.kind in "iu" or is_undivided else 1
        elif trained == UNIT_RANGE and (given == BYTE_RANGE or (high > 1 and images.dtype == np.uint8)):
            divisor = 255
        elif trained == BYTE_RANGE and given == UNIT_RANGE and not _are_bytes(images) and _are_bytes(images * 255.0):
            divisor = 1 / 255
        factor = self.divisor / divisor
        converted = _round_bounds(low * factor, high * factor)
        is_outside = converted[0] < 2 * trained[0] or converted[1] > 2 * trained[1]
        is_uncentred = trained[0] < 0 and converted in (UNIT_RANGE, BYTE_RANGE)
        if is_outside or is_uncentred or (self.bounds and differ_in_scale(converted, trained)):
            notes.append(
                f"the new images have pixels from {low:.4g} to {high:.4g}, and those of the training images lay within "
                f"{spell_bounds(trained)}, so the predictions may be wrong; prepare both in the same way"
            )
        return divisor

    def convert(self, images: NDArray[Any], notes: list[str]) -> NDArray[np.float64]:
        """Return new images as the rows that the run would have read."""
        rows = np.moveaxis(images, *self.choose_move(images.shape)).reshape(len(images), self.pixels)
        pixels: NDArray[np.float64] = np.divide(rows, self.choose_divisor(rows, notes), dtype=np.float64)
        return pixels


def find_channel_move(given: tuple[int, ...], wanted: tuple[int, ...]) -> tuple[int, int] | None:
    """Return the arguments of ``moveaxis`` that give a batch of images the wanted order of pixels, if there are any."""
    if [side for side in given if side != 1] == [side for side in wanted if side != 1]:
        return 0, 0
    if len(given) != 3:
        return None
    if given[0] == min(given) and (*given[1:], given[0]) == wanted:
        return 1, 3
    return (3, 1) if given[2] == min(given) and (given[2], *given[:2]) == wanted else None


def measure_bounds(images: NDArray[Any]) -> Bounds:
    """Return the range of the pixels: 0 to 1, 0 to 255, or else powers of two, which disclose no single pixel."""
    return _round_bounds(*_find_extremes(images))


def differ_in_scale(first: Bounds, second: Bounds) -> bool:
    """Return whether one range is so much wider than the other that brightness does not explain it."""
    narrow, wide = sorted(high - low for low, high in (first, second))
    return wide > _OTHER_SCALE * narrow


def spell_shape(shape: tuple[int, ...]) -> str:
    """Return the axes of an image for a message."""
    return " x ".join(map(str, shape))


def spell_bounds(bounds: Bounds) -> str:
    """Return a range for a message."""
    return f"{bounds[0]:g} to {bounds[1]:g}"


def _find_extremes(images: NDArray[Any]) -> Bounds:
    if not images.size:
        return 0.0, 0.0
    extremes = float(images.min()), float(images.max())
    return extremes if np.isfinite(extremes).all() else _find_extremes(images[np.isfinite(images)])


def _round_bounds(low: float, high: float) -> Bounds:
    if low < -_OVERSHOOT * high:
        return -_round_up(-low), _round_up(high)
    if high <= 1 + _OVERSHOOT:
        return UNIT_RANGE
    return BYTE_RANGE if _DARKEST_BYTE < high <= 255 * (1 + _OVERSHOOT) else (0.0, _round_up(high))


def _round_up(value: float) -> float:
    return 2.0 ** ceil(min(log2(value), 1023)) if value > 0 else 0.0


def _are_bytes(values: NDArray[Any]) -> bool:
    """Return whether all values are whole numbers from 0 to 255, up to the rounding of single precision."""
    return np.allclose(values, np.rint(values).clip(0, 255), rtol=1e-6, atol=0, equal_nan=True)
