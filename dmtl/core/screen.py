"""The base classes of screens, the robust aggregation rules, and of pre-screens, which run before them.

A screen states how many Byzantine neighbours it withstands, and on which graphs agreement is proven, so that
``dmtl check`` needs no table of screens. The rows are the vectors that a rule receives: the rank's own, followed by one
for each neighbour.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from sys import maxsize
from types import MappingProxyType
from typing import Any, ClassVar, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core._component import Component, default
from dmtl.core.arrays import Mat, Vec
from dmtl.core.inheritance import find_update_owner
from dmtl.core.messages import Mixed, View
from dmtl.core.task import Task


class Bound(NamedTuple):
    """A proven limit on the effect of malicious messages: ``|value - own| <= factor * max_j |x_j - own| + length``.

    Here ``own`` is the local vector, and ``j`` ranges over the honest neighbours.
    """

    factor: float
    length: float = 0.0
    """A distance in the units of the model."""


class _Rule(Component, ABC):
    """The properties that both screens and pre-screens declare."""

    __slots__ = ()

    units: ClassVar[Mapping[str, Literal["length", "coordinate"]]] = MappingProxyType({})
    """The settings that are in the units of the model: the norm of a vector, or the value of one coordinate."""
    _keeps_range: ClassVar[bool] = False
    """Whether each coordinate of a screen's result, or of a pre-screen's honest rows, lies between honest values."""

    def least_neighbours(self) -> int:
        """Return the smallest number of neighbours with which the rule works.

        Returns
        -------
        int
            A run in which an honest rank has fewer is refused, or with Byzantine ranks marked as beyond the guarantee.
        """
        return 0

    def capacity(self, neighbours: int) -> int:
        """Return the number of Byzantine neighbours that the rule tolerates.

        Parameters
        ----------
        neighbours : int
            The number of all neighbours of a rank.

        Returns
        -------
        int
            The largest number of Byzantine ranks among them whose influence on one round it bounds.
        """
        return 0

    def _holds_with(self, rows: int, neighbours: int, suspects: int) -> bool:
        """Return whether the rule is as strong with ``rows`` rows, besides the local one, as with ``neighbours``.

        At most ``suspects`` of the rows can be malicious, because the others are copies of the local vector.
        """
        capacity = self.capacity(neighbours)
        # Nothing is known of how a rule of the user's adapts to fewer rows, unless it bounds any number of attackers.
        is_known = find_update_owner(type(self)).__module__.startswith("dmtl.screens.") or capacity >= neighbours
        is_enough = rows >= self.least_neighbours() and self.capacity(rows) >= min(capacity, suspects)
        return rows == neighbours or (is_known and is_enough)

    @default
    def needs_held_out(self) -> bool:
        """Whether the rule validates models on held-out rows."""
        return False

    @default
    def judges(self) -> bool:
        """Whether the rule computes losses of the received vectors, which must then be models of the task."""
        return self.needs_held_out

    @default
    def needs_byzantine(self) -> bool:
        """Whether the rule is an oracle, a baseline for which ``View.colluders`` must name the Byzantine ranks."""
        return False


class Screen(_Rule):
    """The base class of screens: robust replacements for the weighted average of the neighbours' vectors.

    A subclass is a frozen dataclass whose fields are its settings, and it implements `__call__`. Messages that are
    missing, not finite or absurdly large never reach it. Their slots hold the local vector, so that attackers get no
    larger share of the rows. They are left out instead if the screen is `linear`, if its `capacity` is all neighbours,
    or if no message has arrived.

    Examples
    --------
    >>> from dataclasses import dataclass
    >>> import numpy as np
    >>> import dmtl
    >>> @dataclass(frozen=True)
    ... class Nearest(dmtl.Screen):
    ...     def __call__(self, rows, weights, memory, task, view):
    ...         distances = np.linalg.norm(rows[1:] - rows[0], axis=1)
    ...         trust = np.zeros(len(distances))
    ...         trust[np.argsort(distances)[:1]] = 1
    ...         value = np.average(rows, axis=0, weights=[1, *trust])
    ...         return dmtl.Mixed(value, trust)
    >>> plan = dmtl.plan(dmtl.Config(), ranks=4)
    >>> tasks = [plan.node(rank).task for rank in range(4)]
    >>> result = dmtl.simulate(
    ...     "ring", tasks, "diffusion", screen=Nearest(), rounds=5
    ... )
    >>> float(result.states[0].view.trust.sum())
    1.0
    """

    __slots__ = ()

    linear: ClassVar[bool] = False
    """Whether the screen is a fixed weighted sum. An invalid row then shows in the result and needs no prior check."""
    by_coordinate: ClassVar[bool] = False
    """Whether the screen has no state, and each coordinate of its result depends only on that column of the rows."""
    measures_from_zero: ClassVar[bool] = False
    """Whether adding the same vector to all rows changes the screen's choice, because its paper defines it so."""
    _follows_steps: ClassVar[bool] = False
    """Whether the rank's own steps limit how far any messages can move it."""
    _starts_alone: ClassVar[bool] = False
    """Whether the ranks of a run that personalises start from the models that they learn alone."""

    @default
    def anchored(self) -> bool:
        """Whether the result stays near a point that no message can move, so that a method must not damp it.

        Declaring this gives no guarantee, because it states no distance.
        """
        return False

    @default
    def by_neighbour(self) -> bool:
        """Whether the screen distinguishes neighbours by their ranks, so that no pre-screen may merge them."""
        return self.needs_byzantine

    @default
    def _selects_neighbours(self) -> bool:
        """Whether the result may ignore whole messages. A median counts even those of which it returns no value."""
        return not self.by_coordinate

    def _range_capacity(self, neighbours: int) -> int:
        """Return the most Byzantine neighbours with which each coordinate of the result lies between honest values."""
        return self.capacity(neighbours) if self._keeps_range else 0

    def most_neighbours(self) -> int:
        """Return the largest number of neighbours for which the screen is fast enough.

        Returns
        -------
        int
            A run in which an honest rank has more is refused.
        """
        return maxsize

    def lacks(self, task: Task, halves: bool) -> str:
        """Describe a requirement of the screen that a task does not meet.

        Parameters
        ----------
        task : Task
            The task of a rank.
        halves : bool
            Whether the task's rows can be split into two halves; see ``Halving``.

        Returns
        -------
        str
            A sentence that ends with a remedy, or an empty string if nothing is missing.
        """
        return ""

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Return a proven bound on how far malicious messages can move the result.

        Parameters
        ----------
        weights : ndarray of shape (1 + k,)
            The mixing weights, the rank's own first.
        byzantine : int
            The number of malicious rows. They directly follow the local one.
        d : int
            The length of a vector.

        Returns
        -------
        Bound or None
            The bound, or None if none is known.
        """
        return None

    def agreement(self, graph: Any) -> Any:
        """Return the proven guarantee of consensus among the honest ranks of a graph.

        Parameters
        ----------
        graph : HonestGraph
            The graph with its Byzantine ranks, from ``dmtl.network.guarantees``.

        Returns
        -------
        Finding or None
            The guarantee, or None if nothing is proven.
        """
        return None

    def init(self, task: Task, view: View) -> Any:
        """Create the screen's state before round 0. There is one for each vector of a message.

        Parameters
        ----------
        task : Task
            The task of which the vectors are models.
        view : View
            This rank's neighbours and mixing weights.

        Returns
        -------
        NamedTuple
            Arrays, or ``()`` for a screen without state.
        """
        return ()

    @abstractmethod
    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        """Aggregate this rank's vector and those of its neighbours.

        Parameters
        ----------
        rows : ndarray of shape (1 + k, d)
            The local vector, followed by the messages. Row ``1 + p`` stands for ``view.sources[p]``. It is
            read-only, and ``k`` may be 0.
        weights : ndarray of shape (1 + k,)
            The mixing weights of the rows. They sum to one.
        memory : NamedTuple
            The screen's state.
        task : Task
            The task of which the rows are models.
        view : View
            This rank's view of the round, restricted to the neighbours in `rows`.

        Returns
        -------
        Mixed
            The aggregated vector, the trust in each neighbour, and the next state. A plain vector gives no trust.
        """


class PreScreen(_Rule):
    """The base class of pre-screens, which transform the rows before a screen aggregates them.

    On the command line a plus sign joins them: ``--screen nnm+median``. In Python they form a list.

    Examples
    --------
    >>> from dataclasses import dataclass
    >>> import numpy as np
    >>> import dmtl
    >>> @dataclass(frozen=True)
    ... class Box(dmtl.PreScreen):
    ...     width: float = 1.0
    ...     def __call__(self, rows, weights, task, view):
    ...         return rows.clip(rows[0] - self.width, rows[0] + self.width)
    >>> plan = dmtl.plan(dmtl.Config(), ranks=4)
    >>> tasks = [plan.node(rank).task for rank in range(4)]
    >>> result = dmtl.simulate(
    ...     "ring", tasks, "diffusion", screen=[Box(), "average"], rounds=5
    ... )
    >>> bool(np.isfinite(result.models).all())
    True
    """

    __slots__ = ()

    merges: ClassVar[bool] = False
    """Whether the output rows stand for groups of neighbours; see `groups`."""

    def _count_confined(self, neighbours: int) -> int:
        """Return the largest number of malicious input rows with which the honest output rows stay bounded."""
        return neighbours

    def spread(self, rows: int) -> float:
        """Return the factor by which the pre-screen may increase the distance of honest rows from the local vector.

        Parameters
        ----------
        rows : int
            The number of rows, including the local one.

        Returns
        -------
        float
            The factor.
        """
        return 1.0

    def bound(self, neighbours: int, byzantine: int) -> Bound | None:
        """Return a proven bound on the distance of all output rows, malicious ones too, from the local vector.

        Parameters
        ----------
        neighbours : int
            The number of neighbours.
        byzantine : int
            The number of Byzantine ranks among them.

        Returns
        -------
        Bound or None
            The bound, or None if none is known.
        """
        return None

    def left(self, neighbours: int) -> int:
        """Count the output rows, without the local one.

        Parameters
        ----------
        neighbours : int
            The number of input rows, without the local one.

        Returns
        -------
        int
            The count, which must not decrease as `neighbours` grows.
        """
        return neighbours

    def groups(self, neighbours: int, view: View) -> NDArray[np.intp] | None:
        """Return the groups into which the neighbours are merged in this round.

        Parameters
        ----------
        neighbours : int
            The number of input rows, without the local one.
        view : View
            This rank's view of the round.

        Returns
        -------
        ndarray of int, of shape (k,), or None
            The output row of each neighbour, or None if rows are not merged.
        """
        return None

    @abstractmethod
    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        """Transform the rows.

        Parameters
        ----------
        rows : ndarray of shape (1 + k, d)
            The local vector, followed by the messages; see `Screen` for missing ones. It is read-only.
        weights : ndarray of shape (1 + k,)
            The mixing weights of the rows.
        task : Task
            The task of which the rows are models.
        view : View
            This rank's view of the round.

        Returns
        -------
        ndarray of shape (1 + k, d)
            The new rows, or fewer if it merges some. Row 0 must be unchanged.
        """
