"""The base classes of components that act on links: time-varying graphs and compressors."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import ClassVar

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core._component import Component, default
from dmtl.core.arrays import Mask, Mat, Vec


class TimeVarying(Component, ABC):
    """The base class of time-varying graphs. Each is a pure function of the round, so ranks need not coordinate."""

    __slots__ = ()

    @abstractmethod
    def active(self, links: NDArray[np.int64], ranks: int, round: int, seed: int) -> Mask:
        """Choose the links that carry messages in a round.

        Parameters
        ----------
        links : ndarray of int, of shape (m, 2)
            The links of the base graph as (source, target). An undirected link appears once, with source < target.
        ranks : int
            The number of ranks.
        round : int
            The round.
        seed : int
            The seed of the run.

        Returns
        -------
        ndarray of bool, of shape (m,)
            True for the active links. Both directions of an undirected link are active together.

        Raises
        ------
        ConfigError
            If the base graph lacks links that the schedule needs.
        """

    def link_weights(self, links: NDArray[np.int64], ranks: int, round: int, seed: int) -> Vec | None:
        """Return the schedule's own mixing weights for the undirected links of a round.

        Parameters
        ----------
        links : ndarray of int, of shape (m, 2)
            The links of the base graph as (source, target). An undirected link appears once, with source < target.
        ranks : int
            The number of ranks.
        round : int
            The round.
        seed : int
            The seed of the run.

        Returns
        -------
        ndarray of shape (m,) or None
            The weights, with 0 for inactive links. With None, the setting ``weights`` decides.
        """
        return None

    def _list_draw_sizes(self, neighbours: int, ranks: int) -> range:
        """Return the numbers of neighbours, other than 0, that may send to a rank in one round."""
        return range(1, neighbours + 1)


class Compressor(Component, ABC):
    """The base class of compressors, which encode vectors in fewer bytes.

    Decoding must give bitwise equal results on both ends of a link. The encoding must end with a floating-point number,
    so that it cannot be mistaken for the marker of a missing message.
    """

    __slots__ = ()

    draws: ClassVar[bool] = False
    """Whether the compressor needs a random stream, which both ends of a link share."""
    _packs_whole_messages: ClassVar[bool] = False
    """Whether the compressor gets each message as one long vector. It then makes whole 32-bit words of it."""

    def _count_optional_bytes(self, dtype: DTypeLike) -> int:
        """Return the bytes at the end of a whole message that do not travel if they are all 0."""
        return 0

    @default
    def feedback(self) -> bool:
        """Whether the compressor uses error feedback, and so encodes the difference from the receiver's copy."""
        return False

    @default
    def gamma(self) -> float | None:
        """The consensus step size that the user has set. With None, `step` chooses it."""
        return None

    @default
    def step(self) -> float:
        """The consensus step size, in (0, 1]. It is 1 without error feedback."""
        return 1.0

    @default
    def coarse(self) -> bool:
        """Whether the compressor discards so much of a message that momentum in the averages can amplify the error."""
        return self.step < 1

    @abstractmethod
    def size(self, d: int, dtype: DTypeLike) -> int:
        """Return the size of one encoded vector.

        Parameters
        ----------
        d : int
            The length of the vector.
        dtype : dtype
            Its precision.

        Returns
        -------
        int
            The number of bytes.
        """

    @abstractmethod
    def pack(self, vectors: Mat, rng: np.random.Generator | None = None) -> NDArray[np.uint8]:
        """Encode vectors.

        Parameters
        ----------
        vectors : ndarray of shape (f, d)
            The vectors.
        rng : numpy.random.Generator, optional
            The stream that sender and receiver share, if the compressor `draws`.

        Returns
        -------
        ndarray of uint8, of shape (f, n_bytes)
            The bytes of each vector.
        """

    @abstractmethod
    def unpack(self, raw: NDArray[np.uint8], d: int, dtype: DTypeLike, rng: np.random.Generator | None = None) -> Mat:
        """Decode vectors. The bytes may be malicious, and no content may raise an exception.

        Parameters
        ----------
        raw : ndarray of uint8, of shape (f, n_bytes)
            The received bytes.
        d : int
            The length of a vector.
        dtype : dtype
            Its precision.
        rng : numpy.random.Generator, optional
            The stream that sender and receiver share, if the compressor `draws`.

        Returns
        -------
        ndarray of shape (f, d)
            The vectors.
        """
