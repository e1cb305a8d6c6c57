"""Create the node of each rank from the components that all ranks of a run share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.consensus.extrema import compute_robust_maximum
from dmtl.algorithms.consensus.graph_info import CentralMethod, GraphInfo
from dmtl.algorithms.consensus.question import Reach
from dmtl.algorithms.wrappers.until import MIN_STEPS_BEFORE_CHECK, SETTLED, Until
from dmtl.attacks.omniscient import Knowledge, bind_knowledge, walk_attacks
from dmtl.core._batched.values import RankSet
from dmtl.core._needs import Payload, Sharing
from dmtl.core.channel import Channel
from dmtl.core.errors import CompatibilityError
from dmtl.core.lazy import is_instance_of
from dmtl.core.node import Node
from dmtl.core.task import Smooth, Task
from dmtl.core.task._extensions import Classifier
from dmtl.core.types import Algorithm, Attack, Compressor, Method, Needs, Screen, Vec, View
from dmtl.network.conditions import Conditions
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.planner.checks.bounds import has_local_start
from dmtl.planner.checks.compatibility import check_rank
from dmtl.planner.checks.payload import find_payload
from dmtl.planner.common.termination import DEFAULT_STOP, MAX_TRIAL_ROUNDS, is_gap_criterion, parse_stop
from dmtl.screens.average import Average
from dmtl.screens.common.compiled import apply_sums_setting
from dmtl.settings.config import Config
from dmtl.settings.specs import find_builtin_method
from dmtl.tasks.linear import LinearTask, compute_shrunken_smoothness

if TYPE_CHECKING:
    from dmtl.algorithms._alone import LocalFits
    from dmtl.attacks._teaching import Backdoor

_REPEATED_ROUNDS = 5
"""The rounds in which error feedback refines a first message. They take one stage from 'empirical-bayes'."""
_MAX_TRUSTING_RATIO = 100
"""With ``agreement="trusting"``, one rank can raise the common Lipschitz constant to this multiple of the median."""
_MIN_COLUMN_GAIN = 1.25
"""Columns get different step sizes only if that lengthens the step by this factor."""


class Constants(NamedTuple):
    """The Lipschitz constants of all ranks; see ``compute_lipschitz_constant``."""

    plain: Sequence[float]
    shrunken: Sequence[float] = ()
    """The constants after the steep columns are shrunk, if the method can give these a step size of their own."""
    factors: Vec | None = None
    """(p,) The factors that shrink the squares of the features."""


@dataclass(frozen=True)
class NodeFactory:
    """The graph, method, screen, attacks and links of a run, which are the same on all ranks."""

    config: Config
    info: GraphInfo
    method: Method
    algorithm: Algorithm[Any]
    screen: Screen
    byzantine: Mapping[int, Attack | None]
    """The attack of each Byzantine rank, or None if its messages are honest."""
    conditions: Conditions
    changing: ChangingGraph | None
    """The active links of each round. With None, all links are always active."""
    compressor: Compressor | None
    task: Callable[[int], Task]
    """A function that returns the task of any rank, for central methods and omniscient attacks."""
    constants: Callable[[], Constants]
    """A function that returns the Lipschitz constants of all ranks."""
    forgers: Mapping[int, Algorithm[Any]] = field(default_factory=dict)
    """Byzantine ranks that run a dishonest form of the method in place of their attack on messages."""
    local_fits: LocalFits = field(default_factory=dict, compare=False)
    """The models of learning alone, which the personalising last step shares with the baseline."""
    build_true_task: Callable[[int], Task | None] | None = None
    """``RankTasks.build_true_task``, if the run ends with a step on the true rows of sites that blend some."""
    may_average_rows: bool = False
    """Whether that step may follow rounds that have seen only the means of several sparse rows."""
    _by_smoothness: dict[float, Algorithm[Any]] = field(default_factory=dict, init=False, repr=False, compare=False)
    """The method with its default step size, by Lipschitz constant."""
    _with_stopping: dict[Any, Algorithm[Any]] = field(default_factory=dict, init=False, repr=False, compare=False)
    """A cache of the methods wrapped in their stopping criterion."""
    _tried_ranks: set[int] = field(default_factory=set, init=False, repr=False, compare=False)
    """The ranks whose first message has been checked. One rank is enough for a whole process."""

    def node(
        self,
        rank: int,
        task: Task,
        is_stochastic: bool,
        add_tuning: Callable[[Algorithm[Any], Task], Algorithm[Any]] | None = None,
    ) -> Node:
        """Create a rank's node. ``is_stochastic`` says whether its gradients are taken on mini-batches.

        The method is wrapped in its stopping criterion, then by ``add_tuning``, and then in the personalising last
        step. Raises ConfigError or CompatibilityError if its data or its task do not suit the run.
        """
        if self._backdoor and isinstance(task, Classifier) and task.classes:
            task = task._add_trigger_metric(self._backdoor.value)
        knows_byzantine = rank in self.byzantine or self.screen.needs_byzantine
        colluders = self._colluders if knows_byzantine else ()
        view = self.info.topology.view(rank, self.config.seed, is_stochastic, colluders)
        method = self.forgers.get(rank) or self.make_method(rank, task, is_stochastic)
        if not (self._tried_ranks or self._is_central or self.forgers):
            _check_first_message(self._apply_common_step(task), task, view)
            self._tried_ranks.add(rank)
        shape = method.message_shape(task)
        attack = self.byzantine.get(rank) if shape[0] else None  # Without messages there is nothing to attack.
        if attack:
            attack = bind_knowledge(attack, self._make_knowledge(rank))
        spared_count = self.algorithm._count_spared_vectors(rank, task) if isinstance(self.algorithm, Algorithm) else 0
        if attack and spared_count:
            from dmtl.attacks._records import SparingRecords  # Other runs need not load it.

            attack = SparingRecords(attack, spared_count)
        channel = self._make_channel(view, shape, method.consensus and not self.screen.anchored)
        if add_tuning:
            method = add_tuning(method, task)
        if (self.config.personalise or self.build_true_task) and shape[0]:  # A lone survivor trains locally.
            method = self._add_personalising(method, rank, task, is_tuned=add_tuning is not None)
        if is_instance_of(task, "dmtl.tasks.mlp:MLPTask") and view.sources:
            from dmtl.planner.building.pruning import add_pruning  # Other runs need not load it.

            method = add_pruning(method, task, self.screen, self.config, self.conditions)
        node = Node(view, task, method, self.screen, attack, channel, self.config.dtype)
        if self.byzantine and rank not in self.byzantine and self.algorithm._sharing is Sharing.VECTORS and shape[0]:
            from dmtl.attacks._cancelling import expose_to_cancelling  # Other runs need not load it.

            expose_to_cancelling(node, self.byzantine, spared_count)
        return apply_node_settings(node, self.config)

    def make_method(self, rank: int, task: Task, stochastic: bool, trial: bool = False) -> Algorithm[Any]:
        """Return the method of a rank's node. Ranks share one object where they can, so that they can be batched.

        ``trial`` says whether it is for a trial of --tune. Raises CompatibilityError if the task does not suit the
        method.
        """
        check_rank(self.algorithm, self.screen, task, rank, self.config, rank not in self.byzantine, self.compressor)
        method = self._central_algorithms[rank] if self._is_central else self._apply_common_step(task)
        if self.method._learns_strength:
            method = self._method_with_shared_fits
        if not self.config.stop or is_gap_criterion(
            self.config.stop
        ):  # A bound on the optimality gap ends the run itself.
            return method
        key = id(method), method.message_shape(task), stochastic, trial  # This factory keeps the id valid.
        if key not in self._with_stopping:
            if trial and (self.config.tune_folds or 1) > 1 and not stochastic:
                from dmtl.planner.building.tuning_folds import choose_trial_solver  # It loads most penalties.

                method = choose_trial_solver(method)
            stopping_method = self._add_stopping(method, method.message_shape(task), stochastic)
            if trial:  # One candidate that barely converges must not use up the rounds of all others.
                stopping_method = replace(stopping_method, most=MAX_TRIAL_ROUNDS + 10 * stopping_method.first)
            self._with_stopping[key] = stopping_method
        return self._with_stopping[key]

    def _add_personalising(self, method: Algorithm[Any], rank: int, task: Task, is_tuned: bool) -> Algorithm[Any]:
        """Wrap the method so that each rank personalises its model after the last round."""
        from dmtl.algorithms._alone import MAX_MIXED_PARAMETERS
        from dmtl.algorithms.wrappers._personalised.method import Personalised  # Other runs need not load it.

        return Personalised(
            method,
            self.config.rounds,
            self.info.topology.size,
            self.local_fits,
            has_local_start(self.config, self.method, self.screen) and not is_tuned,  # A final run has no --tune.
            has_twin=bool(self.byzantine and self.config.twin),
            # No metric of a run depends on a Byzantine rank's final model, and for a wide task the step takes seconds.
            skips_last_step=rank in self.byzantine and task.dim > MAX_MIXED_PARAMETERS,
            reads_models=bool(self.config.personalise) and self._payload is not Payload.OTHER,
            keeps_model=self.method._learns_strength,
            selects_neighbours=self.screen._selects_neighbours and not self.config.equal_screens,
            personalises=bool(self.config.personalise),
            build_true_task=self.build_true_task,
            may_average_rows=self.may_average_rows,
        )

    @cached_property
    def _method_with_shared_fits(self) -> Algorithm[Any]:
        """The gossip method that learns its strength, set to share its local fits with the personalising step."""
        return cast("Algorithm[Any]", cast(Any, self.algorithm).share_fits(self.local_fits))

    @cached_property
    def _payload(self) -> Payload:
        return find_payload(self.algorithm, self.info.topology)

    def _add_stopping(self, method: Algorithm[Any], shape: tuple[int, int], is_stochastic: bool) -> Until:
        """Wrap the method in its stopping criterion."""
        goal = parse_stop(self.config.stop)
        is_noisy = is_stochastic or method.restless
        if not shape[0]:
            return Until(method, goal, shape, noisy=is_noisy, frozen=not self._is_central)
        info = self.info
        # A method with exact averages gets the rounds of a few steps before convergence is first tested.
        first_test = 4 * (info.diameter + len(info.roots)) if Needs.STATIC in method.needs else 2 * info.diameter
        # The largest change needs no average, and neither does a run that ends before any answer can arrive.
        needs_averages = goal.figure != SETTLED or (is_noisy and info.diameter < self.config.rounds)
        reach = Reach(info.diameter, info.roots if needs_averages else ())
        may_oscillate = self.config.stop == DEFAULT_STOP and not (self.screen.linear or is_noisy or self.byzantine)
        return Until(
            method,
            goal,
            shape,
            reach,
            max(MIN_STEPS_BEFORE_CHECK, first_test, method.least_rounds),
            is_noisy,
            bounded=self._is_robust,
            info=info if may_oscillate else None,
        )

    @property
    def _is_central(self) -> bool:
        return self.algorithm._sharing is Sharing.ROWS

    @property
    def _is_robust(self) -> bool:
        return self.config.agreement == "robust"

    @property
    def reach(self) -> Reach:
        """The parameters of the graph with which ranks compute a maximum or an average over all ranks."""
        return Reach(self.info.diameter, self.info.roots)

    def _apply_common_step(self, task: Task) -> Algorithm[Any]:
        """Return the method with the default step size that all ranks share, if it needs one."""
        needs_step_size = self.algorithm.common_step and self.algorithm._unwrap().step_size is None
        if not (needs_step_size and isinstance(task, Smooth)):
            return self.algorithm
        own_smoothness = 0.0 if self.algorithm.lowers_gain else compute_lipschitz_constant(task, self.algorithm)
        if (factors := self._constants.factors) is not None:
            return self._apply_column_steps(cast(LinearTask, task), own_smoothness, factors)
        if (smoothness := max(self._smoothness, own_smoothness)) not in self._by_smoothness:
            self._by_smoothness[smoothness] = self.algorithm.with_smoothness(
                smoothness / self.config.planning.step_factor
            )
        return self._by_smoothness[smoothness]

    def _apply_column_steps(self, task: LinearTask, own_smoothness: float, factors: Vec) -> Algorithm[Any]:
        """Return the method with a longer default step in the columns that are not steep."""
        from dmtl.algorithms.common.column_steps import add_column_steps  # Other runs need not load it.

        common_smoothness = self._agree_on_smoothness(self._constants.shrunken)
        min_share = common_smoothness / self._smoothness
        smoothness = max(common_smoothness, compute_shrunken_smoothness(task, factors))
        if own_smoothness > self._smoothness:
            smoothness = max(smoothness, min_share * own_smoothness)
        if smoothness not in self._by_smoothness:
            column_count = task.parts.train.x.shape[1]
            shares = np.append(np.maximum(factors, min_share), np.ones(column_count - len(factors)))
            shares = np.repeat(shares, task.dim // column_count).astype(self.config.dtype)
            method = self.algorithm.with_smoothness(smoothness / self.config.planning.step_factor)
            self._by_smoothness[smoothness] = add_column_steps(method, shares)
        return self._by_smoothness[smoothness]

    @cached_property
    def _constants(self) -> Constants:
        """The constants of all ranks, without the shrunken ones unless these lengthen the step."""
        constants = self.constants()
        max_smoothness = self._agree_on_smoothness(constants.plain) / _MIN_COLUMN_GAIN
        has_gain = constants.shrunken and 0 < self._agree_on_smoothness(constants.shrunken) < max_smoothness
        if has_gain:
            from dmtl.planner.checks.step_scale import allows_column_steps  # Other runs need not load it.

            if allows_column_steps(self.algorithm, self.info.topology):
                return constants
        return Constants(constants.plain)

    @cached_property
    def _smoothness(self) -> float:
        """The Lipschitz constant on which all ranks agree before round 0."""
        return self._agree_on_smoothness(self._constants.plain)

    def _agree_on_smoothness(self, constants: Sequence[float]) -> float:
        is_trusted = self.screen.linear and not self.config.equal_screens
        return compute_common_smoothness(constants, is_trusted, self.algorithm.steepest, self._is_robust)

    @property
    def common_smoothness(self) -> float:
        """The inverse of the default step size that the ranks share."""
        return self._agree_on_smoothness(self._constants.shrunken or self._constants.plain)

    @cached_property
    def step_shortening(self) -> float:
        """The factor by which the common default step is shorter than the step that the median rank could take."""
        constants = self._constants.shrunken or self._constants.plain
        median = sorted(constants)[len(constants) // 2]
        return self.common_smoothness / median if median > 0 else 1.0

    def _make_channel(self, view: View, shape: tuple[int, int], is_consensus: bool) -> Channel | None:
        """Return a rank's channel, which applies loss, delay, late joining, changing links and compression to messages.

        The result is None if none of these applies, and the rank has no rushing attack, which receives before it sends.
        """
        conditions = self.conditions
        age = None
        if conditions.unreliable and not self.config.asynchronous:  # Asynchronous transports drop messages themselves.
            age = conditions.find_age
        rushing_ranks = self._rushing_ranks if shape[0] else frozenset()
        join_round = conditions.joins.get(view.rank, count_repeated_rounds(self.method, self.compressor))
        if not (age or join_round or self.changing or self.compressor or view.rank in rushing_ranks):
            return None
        return Channel(
            view,
            shape,
            self.config.dtype,
            age=age,
            find_ages=conditions.find_ages if age else None,
            reach=conditions.max_lookback,
            schedule=self.changing,
            joins=join_round,
            compressor=self.compressor,
            consensus=is_consensus,
            rushing=rushing_ranks,
        )

    @cached_property
    def _colluders(self) -> tuple[int, ...]:
        """The Byzantine ranks, in ascending order."""
        return RankSet(sorted(self.byzantine))

    @cached_property
    def _backdoor(self) -> Backdoor | None:
        return find_backdoor(self.byzantine.values())

    @cached_property
    def _rushing_ranks(self) -> frozenset[int]:
        """The ranks that receive before they send."""
        return frozenset(rank for rank, attack in self.byzantine.items() if attack and attack.rushing)

    @cached_property
    def _central_algorithms(self) -> Sequence[Algorithm[Any]]:
        """The algorithms of all ranks, for a central method."""
        tasks = [self.task(rank) for rank in range(self.info.ranks)]
        return cast(CentralMethod, self.algorithm).with_tasks(tasks, self.info)

    def _make_knowledge(self, rank: int) -> Knowledge:
        """Return the global knowledge of the run that an omniscient attacker at ``rank`` has."""
        is_screened = Needs.UNSCREENED not in self.algorithm.needs
        screen = self.screen if is_screened else Average()  # A screen that is never called may not suit the messages.
        return Knowledge(rank, self.info.topology, self.algorithm, screen, self._colluders, self.task)


def apply_node_settings(node: Node, config: Config) -> Node:
    """Apply the settings that concern a finished node, and return it. The nodes of a user's loop pass here too."""
    if config.equal_screens:
        node.rule.ignore_declarations()
    return apply_sums_setting(node, config.sums)


def _check_first_message(wrapped_method: Algorithm[Any], task: Task, view: View) -> None:
    """Raise CompatibilityError if the user's method sends more or longer vectors than ``message_shape`` declares."""
    method = cast("Algorithm[Any]", wrapped_method._unwrap())
    if method.send.__module__.startswith("dmtl."):
        return
    try:
        node = Node(view, task, method, Average())
        state = node.start()
        message = method.send(state.model, state.view)
        is_broadcast = isinstance(message, tuple | list)
        shapes = [np.shape(vector) for vector in (message if is_broadcast else message[0])]
    except Exception:  # If the method is faulty in another way, the run itself reports that.
        return
    count, length = node.message_shape
    lengths = sorted({shape[0] for shape in shapes if len(shape) == 1} - {1})
    if not (count and lengths) or (len(shapes) <= count and lengths == [length]):
        return
    description = (
        f"{len(shapes)} {'vector' if len(shapes) == 1 else 'vectors'} of length {' and '.join(map(str, lengths))}"
    )
    max_length = "task.dim" if lengths[-1] == task.dim else lengths[-1]
    raise CompatibilityError(
        f"{type(method).__name__!r} sends {description}, and its message_shape is ({count}, {length}). "
        + ("Pad the vectors to one length, and give" if len(lengths) > 1 else "Give")
        + f" the class 'def message_shape(self, task): return {len(shapes)}, {max_length}'."
    )


def compute_lipschitz_constant(task: Task, method: Method) -> float:
    """Return the Lipschitz constant of a task's gradient times the method's ``gain``, or 0 for a non-smooth task."""
    if not isinstance(task, Smooth):
        return 0.0
    return task.smoothness * (method.gain(task) if isinstance(method, Algorithm) else 1.0)


def count_repeated_rounds(method: Method, compressor: Compressor | None) -> int:
    """Return how long ranks only repeat their local models, whose rounding would spoil the scales of the features."""
    if not (compressor and compressor.feedback):
        return 0
    is_hedged = find_builtin_method(method) == "empirical-bayes"
    return _REPEATED_ROUNDS if is_hedged or method._learns_strength else 0


def find_backdoor(attacks: Iterable[Attack | None]) -> Backdoor | None:
    """Return the first attack that plants a backdoor, whose success every rank reports, or None."""
    parts = (part for attack in attacks for part in walk_attacks(attack))
    backdoors = (part for part in parts if is_instance_of(part, "dmtl.attacks._teaching:Backdoor"))
    return cast("Backdoor | None", next(backdoors, None))


def compute_common_smoothness(
    constants: Sequence[float], is_trusted: bool, max_method_ratio: float = inf, is_robust: bool = True
) -> float:
    """Return the Lipschitz constant L for the common step size 1 / L, given the ``constants`` of all ranks' tasks.

    Normally L is the largest constant. Unless ``is_trusted`` is set, outliers are ignored, because a Byzantine rank or
    one with broken data could stall all others with a huge constant. A rank whose own constant is larger then takes the
    smaller step that it needs. Without ``is_robust``, outliers count up to 100 times the median. In any case L is at
    most ``max_method_ratio`` times the median, which is a limit that the method sets.
    """
    if is_robust and not is_trusted:
        max_typical = compute_robust_maximum(constants)
        constants = [max(constant, 0.0) if constant <= max_typical else max_typical for constant in constants]
    max_constant = max(constants)
    max_ratio = max_method_ratio if is_trusted else min(max_method_ratio, _MAX_TRUSTING_RATIO)
    return (
        max_constant
        if max_ratio == inf
        else min(max_constant, max_ratio * sorted(constants)[(len(constants) - 1) // 2])
    )
