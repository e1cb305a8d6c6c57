"""The placeholder data, task and method of a run whose training is the user's own loop.

A run is built from settings alone, so these components have names like all others, and stored runs refer to them.
The components find each rank's tensors and metrics in ``loops``. A *judge* is the user's function that returns a
model's losses on held-out rows.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.coupled.in_a_loop import Coupling, get_loop_form
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.core._needs import Content
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Algorithm, Inbox, Mat, Method, Mix, Needs, Vec, View
from dmtl.data.pool import Data, Dataset, Partition, Pool
from dmtl.settings.registry import find_component, get_component_name
from dmtl.settings.settings import to_spec
from dmtl.settings.specs import get_setting_types, make_from_spec


@dataclass(slots=True)
class TensorView:
    """The tensors that a rank is exchanging, as the flat vector that screens, attacks and methods see."""

    dim: int
    model: Callable[[], Vec]
    """A function that returns the values (d,) of the tensors."""
    judge: Callable[[Mat], Mat] | None = None
    """A function that maps models (m, d) to their losses (m, rows) on the user's batch."""
    rows: int = 0
    trained: Vec | None = None
    """The model (d,) after the loop's latest training, for a multi-task method."""
    gradient: Vec | None = None
    """The pseudo-gradient (d,) with which one step of the method would have reached ``trained``."""
    content: int = Content.MODEL
    """The ``Content`` of the first vector. Further vectors beside a model are its gradients or their moments."""

    @property
    def is_metric(self) -> bool:
        """Whether the tensors are stated to be a metric, or are taken for one."""
        return self.content == Content.METRIC or (self.content == Content.UNKNOWN and self.dim == 1)


class Loop:
    """The tensors, metrics and counters that a rank's training loop exposes to the network."""

    def __init__(self) -> None:
        self.tensors = TensorView(0, lambda: np.zeros(0))
        self.metrics: dict[str, float] = {}
        """The last value of each logged metric."""
        self.logged_at: dict[str, int] = {}
        """For each metric, the number of exchanges that preceded its last value."""
        self.has_new_metrics = True
        """Whether any metrics were logged since the last evaluation."""
        self.on_log: Callable[[], None] = lambda: None
        """Called after new metrics. A backend sets it once no exchange will write them."""
        self.following: dict[str, float] = {}
        """The metrics with which 'auto' reports how far the rank has followed its neighbours."""
        self.bytes_sent = 0
        """The total size in bytes of all models that the rank has sent."""
        self.is_supervised = False
        """Whether a study runs the loop."""
        self.keeps_sum = False
        """Whether the method tracks gradients, and so keeps their sum over all ranks."""
        self.warnings: set[str] = set()
        """The warnings on its screen that the rank has issued, for any group of tensors."""


loops: dict[int, Loop] = {}
"""The loop of each rank in this process, by rank."""


@dataclass(frozen=True, slots=True)
class NoData(Data):
    """Nothing: the user's own loop reads its data."""

    def load(self, ranks: int, seed: int) -> Pool:
        """Return one placeholder row for each rank, which holds the rank's index."""
        numbers = np.arange(ranks)
        return Pool(numbers[:, None].astype(float), np.zeros(ranks), numbers, numbers)


@dataclass(frozen=True, slots=True)
class OwnRows(Partition):
    """Each rank has the row with its number.

    The partition ``natural`` is not used, because it would mean different tasks. The ranks of a loop learn one model,
    and ``--screen auto`` depends on that fact.
    """

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[NDArray[np.int64]]:
        """Return the row number of each rank."""
        return [np.array([rank]) for rank in range(ranks)]


@dataclass(frozen=True, slots=True)
class OwnModel(TaskSettings):
    """The model of the user's own loop, which trains it."""

    def build(self, data: Dataset) -> OwnTask:
        """Return the task of a rank; raise CompatibilityError if the rank is in another process."""
        rank = int(data.x[0, 0])
        if rank not in loops:
            raise CompatibilityError(
                f"an attack or a method needs the model of rank {rank}, which is in another process. Use dmtl.spawn."
            )
        return OwnTask(loops[rank])


class OwnTask(Task):
    """The task of a rank with its own loop. Its gradient stands for the last training, and its loss is the judge's."""

    def __init__(self, loop: Loop) -> None:
        self.loop = loop

    @property
    def dim(self) -> int:
        """Length d of the parameter vector."""
        return self.loop.tensors.dim

    @property
    def held_out_rows(self) -> int:
        """Number of losses that the judge returns."""
        return self.loop.tensors.rows

    def start(self, rng: np.random.Generator) -> Vec:
        """Return the current values of the loop's tensors."""
        return self.loop.tensors.model()

    def held_out_losses(self, models: Mat) -> Mat:
        """Return the judge's losses (m, rows) of ``models`` (m, d), which have no columns if there is no judge."""
        judge = self.loop.tensors.judge
        return judge(models) if judge else np.zeros((len(models), 0))

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        """Return the judge's loss; else half the squared distance from the trained model, or the last loss logged."""
        tensors = self.loop.tensors
        if tensors.judge:
            return float(tensors.judge(w[None]).mean())
        if tensors.trained is not None:
            return float(np.square(w - tensors.trained).sum()) / 2
        return self.loop.metrics.get("loss", np.nan)

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient that stands for the last training, at any ``w``; 0 where models are just averaged."""
        gradient = self.loop.tensors.gradient
        return np.zeros(w.shape, w.dtype) if gradient is None else gradient


class State(NamedTuple):
    """A message, or the averages that have replaced it."""

    x: Vec
    """The first (d,) of the vectors."""
    vectors: tuple[Vec, ...] = ()
    """The f vectors (d,) of the message."""


@dataclass(frozen=True, slots=True)
class OwnLoop(Algorithm[State]):
    r"""The averages between which the user's own loop trains; for the checks of a run it stands for any method.

    Update: x_k+ = sum_l a_lk psi_l, where psi_k is x_k after the loop's training. The screen computes the sum.

    Message: psi, f = 1; with corrections of the gradients psi and the mean gradient, f = 2.
    """

    vectors: int = 1
    """f, the number of vectors in a message"""
    renormalises: bool = False
    needs_plain_links: bool = False
    stable_between: tuple[float, float] = (-1.0, 1.0)
    coupling: str = ""
    """the name of the multi-task method, or an empty string if all ranks learn one model"""

    def __str__(self) -> str:
        return "the training loop"  # This appears in messages about a model that is not finite.

    @property
    def consensus(self) -> bool:
        """Whether all ranks learn one model."""
        return not self.coupling

    @property
    def needs(self) -> Needs:
        """The requirements of the multi-task method, if there is one."""
        return make_coupling(self.coupling).algorithm.needs if self.coupling else Needs.NOTHING

    def exposure(self) -> str:
        """Return the multi-task method's warning of harm by Byzantine ranks, or an empty string."""
        return make_coupling(self.coupling).algorithm.exposure() if self.coupling else ""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the number f of vectors in a message, and their length d."""
        return self.vectors, task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Begin without a message: the loop puts one into the state before each round."""
        return State(x0[:0].copy())

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return state.vectors

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Return the screened average of each vector of the message."""
        averages = tuple([mix(row) for row in range(self.vectors)])
        return State(averages[0], averages)


@dataclass(frozen=True, slots=True)
class OwnLearner(OwnLoop):
    """The exchanges of ``Peer.learner``, which has the guarantee of 'hedged-stream'."""

    def _declare_bound(self) -> Any:
        return make_from_spec("algorithm", {"name": "hedged-stream"})._declare_bound()


@dataclass(frozen=True, slots=True)
class Alone(OwnLoop):
    """The method of a loop whose ranks learn alone. Its rounds are the points at which they would exchange."""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return a shape without vectors, since nothing is sent."""
        return 0, task.dim


def name_method(method: InnerOuter | Coupling | None) -> str:
    """Return the name of the method that a loop really runs."""
    if method is None:
        return "average"
    method_class = method.form.kind if isinstance(method, Coupling) else type(method)
    return get_component_name("algorithm", f"{method_class.__module__}:{method_class.__name__}")


def make_coupling(method: Any) -> Coupling:
    """Return a multi-task method for a training loop, from a name, spec or object; raise ConfigError if invalid."""
    spec = to_spec("algorithm", method, "method")
    name = spec["name"]
    stated_settings = {key: value for key, value in spec.items() if key != "name"}
    method_class = type(method) if isinstance(method, Method) else find_component("algorithm", name)
    if isinstance(method, Method):  # For an object, only settings that differ from the default count as stated.
        stated_settings = {
            key: getattr(method, key) for key in stated_settings if getattr(method, key) != getattr(method_class(), key)
        }
    form = get_loop_form(method_class)
    assert form is not None
    if "" in stated_settings:  # This is a value without a name, as in "laplacian:0.3".
        first_setting = "strength" if "strength" in form.settings else next(iter(get_setting_types("algorithm", name)))
        stated_settings[first_setting] = stated_settings.pop("")
    if unknown_keys := sorted(stated_settings.keys() - form.settings):
        raise ConfigError(
            f"in your own loop {name!r} has no setting {unknown_keys[0]}. It has: {', '.join(form.settings)}."
        )
    algorithm = make_from_spec(
        "algorithm", {"name": f"{form.kind.__module__}:{form.kind.__name__}", **form.defaults, **stated_settings}
    )
    return Coupling(name, algorithm, tuple(sorted(stated_settings)), form)
