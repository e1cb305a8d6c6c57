"""One rank of a network whose training is a loop of the user's own."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from types import TracebackType
from typing import Any, Literal, Self, TypeVar

from dmtl.algorithms.coupled.in_a_loop import Coupling
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Vec
from dmtl.peer._checkpoints.saved import Checkpoints
from dmtl.peer._exchange.backend import Turns
from dmtl.peer._exchange.scheduler import Meetings
from dmtl.peer._exchange.states import with_arrays
from dmtl.peer._exchange.weights import checked_weight
from dmtl.peer._tensors.judging import Judge
from dmtl.peer._tensors.names import Choice
from dmtl.peer._training.averages import Averages
from dmtl.peer._training.optimizers import Optimizers
from dmtl.peer._training.sharing import Vectors
from dmtl.peer.pieces import Loop
from dmtl.peer.process_groups import refuse_ddp

__all__ = ["Peer"]

D = TypeVar("D")
M = TypeVar("M")
Optimizer = TypeVar("Optimizer")


class Peer:
    """One rank of the network: it trains by itself and exchanges its model with its neighbours.

    A context manager. At its end the rank stays in the exchange until all ranks have finished, and then takes leave.
    Made by ``dmtl.join``.
    """

    def __init__(
        self,
        turns: Turns,
        loop: Loop,
        private: Sequence[str] = (),
        buffers: bool | Sequence[str] = True,
        method: InnerOuter | Coupling | None = None,
        start: Literal["common", "own"] = "common",
        weight_limit: float | None = None,
    ) -> None:
        """``method`` None: models are averaged. The rest as for ``dmtl.join``."""
        self._turns, self._loop, self._method = turns, loop, method
        choice = Choice(tuple(private), buffers if isinstance(buffers, bool) else tuple(buffers))
        self._meetings = meetings = Meetings(turns, loop, weight_limit)
        meetings.on_open = self._open
        self._averages = Averages(meetings, choice, method if isinstance(method, Coupling) else None)
        self._optimizers = Optimizers(meetings, choice, method, moves=start == "common")
        self._sent: Vectors | None = None
        self._last: list[Callable[[], None]] = []

    @property
    def averages(self) -> int:
        """How often this rank has exchanged."""
        return self._meetings.averages

    @averages.setter
    def averages(self, number: int) -> None:
        self._meetings.averages = number

    @property
    def rank(self) -> int:
        """The number of this rank, from 0."""
        return self._turns.rank

    @property
    def size(self) -> int:
        """The number of ranks."""
        return self._turns.size

    @property
    def neighbours(self) -> tuple[int, ...]:
        """The ranks whose models arrive here."""
        return self._turns.neighbours

    @property
    def trust(self) -> dict[int, float]:
        """The share of each neighbour's last model that the screen and the method have used."""
        heard = self._meetings.heard
        return dict(zip(self.neighbours, heard.trust.tolist(), strict=True)) if heard else {}

    @property
    def lost(self) -> frozenset[int]:
        """The neighbours that have died or were given up."""
        return self._meetings.lost

    def average(self, model: M, weight: float | None = None, judge: Callable[[], Any] | None = None) -> M:
        """Exchange ``model`` with the neighbours, and replace it by the screened average, or take the method's step.

        A ``torch.nn.Module``, an array or tensor, or a list or dictionary of these. It is changed in place and
        returned; arrays that cannot be changed, as those of JAX, are returned anew. ``weight`` is how much this site
        counts, such as its rows. ``judge`` returns the loss of the model as it is on held-out rows, or one for each.
        Raises ConfigError if the model is none, or has other names or shapes than those of the other ranks.
        """
        self._check_free("average")
        found: M = self._averages.average(model, self._weight(weight), judge)
        return found

    def begin(self, model: Any, weight: float | None = None) -> None:
        """Send ``model`` to the neighbours, and return while the messages travel; ``finish`` ends the exchange."""
        self._check_free("begin")
        self._averages.begin(model, self._weight(weight))

    def finish(self, model: M) -> M:
        """Replace ``model`` by the screened average plus what it has learnt since ``begin``."""
        found: M = self._averages.finish(model)
        return found

    def agree(self, model: M) -> M:
        """Give the shared tensors of ``model`` the values that one of the ranks has; all call it before they train."""
        found: M = self._averages.agree(model)
        return found

    def optimizer(
        self,
        optimizer: Optimizer,
        every: int | None = None,
        model: Any = None,
        weight: float | None = None,
        judge: Callable[[], Any] | None = None,
    ) -> Optimizer:
        """Exchange after each ``every`` steps of a ``torch.optim`` optimiser, which is returned.

        Nothing else in the loop changes: its steps are the local ones of the method that ``join`` was given. Without
        one the parameters are averaged. ``every`` is by default 1 without a method, else its ``steps`` or 10.
        ``model`` is the module, which has the names and the running statistics. ``weight`` and ``judge`` as for
        ``average``. Ranks whose parameters differ before the first step take those of one of them, and say so.
        """
        self._optimizers.add(optimizer, every, model, self._weight(weight), judge and Judge(judge, model))
        return optimizer

    def settle(self) -> None:
        """Stay in the exchanges of the other ranks until all of them have called this, or have ended."""
        self._meetings.settle()

    def shard(self, data: D) -> D:
        """Return this rank's part of the rows: as many for each rank, every ``size``-th one.

        An array, a list, a data set of PyTorch, or its DataLoader, which keeps its settings.
        """
        from dmtl.peer.shards import shard

        part: D = shard(data, self.rank, self.size)
        return part

    def state_dict(self) -> dict[str, Any]:
        """Return all that the next exchanges depend on, as arrays and plain values in lists and dictionaries.

        What a method of local steps remembers is in the state of its optimiser.
        """
        meetings = self._meetings
        meetings.wait()
        lanes = {**meetings.saved, **{key: lane.state_dict() for key, lane in meetings.lanes.items()}}
        parts = {"models": self._averages.state_dict(), "optimizers": self._optimizers.state_dict()}
        return {"averages": self.averages, "lanes": {str(key): dict(lane) for key, lane in lanes.items()}, **parts}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Go on from a ``state_dict``, before the first exchange. The log of what follows has a folder of its own."""
        if self._meetings.opened:
            raise ConfigError("a state is loaded after an exchange. Load it before the first one.")
        saved = with_arrays(state)
        self.averages = int(saved["averages"])
        self._meetings.saved = {int(key): lane for key, lane in saved.get("lanes", {}).items()}
        self._averages.load_state_dict(saved.get("models", {}))
        self._optimizers.load_state_dict(saved.get("optimizers", []))
        if self.folder:
            self.begin_in(f"{self.folder}/from-{self.averages}")

    @property
    def folder(self) -> str:
        """The folder of the run; empty: there is none."""
        return self._turns.folder

    def begin_in(self, folder: str) -> None:
        """Write the log into another folder; before the first exchange."""
        self._turns.given["out"] = folder

    def gather(self, numbers: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the numbers of each rank, up to 256 of at least 0; all ranks call it, before the first exchange."""
        if self._meetings.opened:
            raise ConfigError("gather comes after an exchange, when ranks hear their neighbours only. Call it before.")
        return self._turns.common(numbers)

    def save(self, **parts: Any) -> None:
        """Save models, optimisers, arrays and plain values in the folder ``out``, with all that the network remembers.

        All ranks call it equally often, and wait for each other. ``step`` or ``epoch`` among the values names the file.
        The global random generators are saved too. Raises ConfigError for a value that ``restore`` could not return.
        """
        checkpoints = self._checkpoints
        if not self._meetings.left:
            self.settle()
        checkpoints.save(parts, settled=self.size == 1 or bool(self._meetings.opened))

    def restore(self, **parts: Any) -> dict[str, Any]:
        """Give ``parts`` the states that ``save`` has written under these names; return all other values.

        All ranks call it, before their first step or average. The answer is empty if nothing was saved.
        Raises ResultsError if there are checkpoints and none can be used.
        """
        if self.averages or self._meetings.opened:
            raise ConfigError("restore comes after an average or a step. Call it before the first one.")
        return self._checkpoints.restore(parts)

    @cached_property
    def _checkpoints(self) -> Checkpoints:
        return Checkpoints(self, bool(self._turns.given.get("overwrite")))

    def log(self, **metrics: float) -> None:
        """Note numbers such as ``loss`` and ``test_error`` for the files of the run, which ``dmtl report`` reads."""
        self._loop.metrics |= {name: float(value) for name, value in metrics.items()}
        self._loop.has_news = True

    def exchange(self, vectors: tuple[Vec, ...]) -> tuple[Vec, ...]:
        """Send f vectors (d,), and return their screened averages."""
        self._check_free("exchange")
        part = Vectors(self._meetings, vectors)
        self._meetings.meet(part)
        return part.averages

    def send(self, vectors: tuple[Vec, ...]) -> None:
        """Send f vectors (d,), and return while they travel; ``receive`` ends the exchange."""
        self._check_free("send")
        part = Vectors(self._meetings, vectors)
        self._meetings.meet(part, ahead=True)
        self._sent = part

    def receive(self) -> tuple[Vec, ...]:
        """Return the screened averages of what was sent last."""
        if not self._sent:
            raise ConfigError("receive is called without send.")
        part, self._sent = self._sent, None
        self._meetings.wait()
        return part.averages

    @property
    def waits(self) -> bool:
        """Whether an exchange is under way."""
        return self._sent is not None or self._averages.waits

    def before_leaving(self, action: Callable[[], None]) -> None:
        """Call ``action`` when the loop has ended without an error, before this rank leaves."""
        self._last.append(action)

    def close(self) -> None:
        """Take leave of the neighbours."""
        self._leave(None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        self._leave(None if isinstance(error, SystemExit) and not error.code else error)

    def _leave(self, error: BaseException | None) -> None:
        meetings = self._meetings
        if meetings.left:
            return
        try:
            if error is None:
                self._optimizers.follow()
                meetings.settle(ends=True)
                self._optimizers.end()
                for action in self._last:
                    action()
        except BaseException as raised:
            error = raised
            raise
        finally:
            meetings.left = True
            self._turns.leave(error)

    def _open(self) -> None:
        """Do what comes once before the first exchange of a network of several ranks."""
        refuse_ddp(self.size)

    def _check_free(self, call: str) -> None:
        if isinstance(self._method, InnerOuter) and call in ("average", "begin") and not self._optimizers.hooks:
            raise ConfigError("the method counts the steps of an optimiser: it exchanges by peer.optimizer(optimizer).")
        if self.waits:
            raise ConfigError("an exchange is under way. Call finish before the next one.")

    def _weight(self, weight: float | None) -> float:
        if weight is not None and self._turns.given.get("transport") == "async":
            raise CompatibilityError("weights need ranks that wait for each other. Leave out transport='async'.")
        return checked_weight(weight)
