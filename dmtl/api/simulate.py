"""Simulate a whole network in one function call: graph, tasks and method in, models and learning curves out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import fill
from typing import TYPE_CHECKING, Any, Literal

import msgspec
import networkx as nx
import numpy as np
from numpy.typing import ArrayLike, NDArray

from dmtl.algorithms.wrappers._personalised.method import Personalised
from dmtl.algorithms.wrappers._personalised.method import State as PersonalisedState
from dmtl.algorithms.wrappers.pruned import Pruned
from dmtl.algorithms.wrappers.pruned import State as PrunedState
from dmtl.algorithms.wrappers.until import State as Ending
from dmtl.algorithms.wrappers.until import Until
from dmtl.api._display import Display, build_display, read_display
from dmtl.api._experiment import NoteLogger, build_experiment_settings, is_data
from dmtl.api._task_arrays import build_array_settings, collect_models, is_arrays, predict_array
from dmtl.core.errors import ConfigError
from dmtl.core.node import Node, NodeState
from dmtl.core.task import TaskSettings
from dmtl.core.types import Attack, Compressor, Method, Screen, TimeVarying, Vec
from dmtl.inputs.declarations import EntryPoint, list_taken_settings
from dmtl.inputs.text import add_nodes, join_first_items
from dmtl.mpi.threads import limit_threads_of_rank
from dmtl.network.generators.common import GraphGenerator, name_nodes
from dmtl.planner.choices.inferences import log_inferences
from dmtl.planner.derived.cut_warnings import warn_of_cuts
from dmtl.planner.methods.alone import score_baseline
from dmtl.planner.plan import Plan, plan_for_runner
from dmtl.planner.refinements.rounds import warn_of_late_faults
from dmtl.results.models.trained import Trained
from dmtl.results.scores.caveats import (
    HINDSIGHT_RATIO,
    LIMITED_SHARE,
    describe_forgetting,
    describe_limited_predictions,
)
from dmtl.results.scores.defence_table import Defence
from dmtl.results.scores.following import collect_following_metrics, describe_following
from dmtl.results.verdict.defence import judge_run
from dmtl.runtime.local.backend import Local
from dmtl.runtime.observers import TrustLog, Warner, issue_warnings
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config

if TYPE_CHECKING:
    from matplotlib.figure import Figure

_DEFAULTS = {"weights": "auto", "dtype": "auto", "stop": "", "rounds": 0, "eval_every": 0}
"""The default arguments of ``simulate``. A setting with such a value counts as unstated, so the planner may choose it.
"""


@dataclass(frozen=True, repr=False)
class Result:
    """The outcome of `simulate`, which prints as the last lines of ``dmtl run``.

    Parameters
    ----------
    models : ndarray of shape (n_ranks, d)
        The final model of each rank. Unless the tasks were objects, a linear model is in the units of the data: the
        coefficients, and then the intercept. For softmax, reshape it to (n_features + 1, n_classes). Other models, and
        all with a ``shift``, work on standardised rows.
    history : mapping of str to ndarray
        The learning curves. ``"round"`` has the shape (n_evaluations,). ``"loss"`` and each metric of the tasks have
        the shape (n_evaluations, n_ranks), with NaN where a task lacks the metric. If a neural network was scored on
        samples before the last round, ``"sampled_rows"`` has their size, and 0 for evaluations on all rows.
        A stream adds ``"online_error"``, and ``"alone_online_error"`` at least in the last evaluation.
    states : tuple of NodeState
        The final states of the method, not personalised. Pass them to `simulate` as ``states`` to continue the run.
    message_bytes : int
        The size of one message on the wire.
    warnings : tuple of str
        Reasons why the result may differ from what you expect.
    following : str, default=""
        For neural networks under ``"auto"``, a sentence that says how many ranks followed their neighbours, how far,
        and why others did not.

    Examples
    --------
    >>> import dmtl
    >>> plan = dmtl.plan(dmtl.Config(), ranks=4)
    >>> tasks = [plan.node(rank).task for rank in range(4)]
    >>> result = dmtl.simulate("ring", tasks, "laplacian", rounds=20, every=10)
    >>> result.history["round"], result.history["loss"].shape
    (array([ 0, 10, 20]), (3, 4))
    """

    models: NDArray[np.floating[Any]]
    history: Mapping[str, NDArray[Any]]
    states: tuple[NodeState, ...]
    message_bytes: int
    warnings: tuple[str, ...]
    following: str = ""

    @cached_property
    def defence(self) -> Defence | None:
        """The outcome of an attack, with ``verdict``, ``sentence`` and ``ranks``, or None without Byzantine ranks.

        If the tasks were arrays or objects, the first access repeats the run beside one in which these ranks are
        honest, or with ``twin="silent"`` send nothing. A pickle then has the verdict only if it was read before
        pickling. The verdict of a continued run is 'unknown' unless the settings decide it.
        """
        judge: Callable[[], Defence] | None = vars(self).get("_judge")
        return judge() if judge else None

    def summary(self) -> Any:
        """Tabulate the final errors of each task.

        Returns
        -------
        pandas.DataFrame
            A row for each task, in the order of `models`: its ``rank``, whether it is ``byzantine``, its training
            ``loss``, and its test error under the name of the metric. Where the run has measured them, it also has the
            error of learning ``alone``, the ``gain`` over that, and the ``log_loss`` with its gain. The row of a
            Byzantine rank describes its own honest model, so leave it out of means. A stream adds its
            ``online_error`` and that of learning alone, ``alone_online_error``. A classifier on ``data`` adds
            ``test_auc``, ``alone_auc`` and ``auc_gain``, which judge it if classes are rare. If the graph's nodes are
            not 0 to n - 1, ``attrs["nodes"]`` has the node of each rank.
        """
        return self._get_display().tabulate()

    def plot(self, kind: Literal["errors", "curves", "trust"] | None = None) -> Figure:
        """Draw a figure of ``dmtl report``, which needs ``dmtl[report]``.

        Parameters
        ----------
        kind : {"errors", "curves", "trust"}, optional
            The test error of each task, the learning curves, or the graph with the trust on each link in the last
            round. The default is the errors, or the curves if there are no test rows.

        Returns
        -------
        matplotlib.figure.Figure
            A notebook shows it, and ``savefig`` writes it to a file.

        Raises
        ------
        ConfigError
            If the run has not recorded what the figure shows.
        """
        return self._get_display().draw(kind)

    def predict(self, X: ArrayLike, rank: int | str | None = None) -> NDArray[Any]:
        """Predict rows with the models of their tasks, unless the tasks were objects.

        Parameters
        ----------
        X : array-like of shape (n_rows, n_features)
            The rows, with the columns of the training rows in the same order. After a run on ``data``, the columns of
            a frame are matched by their names.
        rank : int or str, optional
            The position in `models` of the task of all rows. After a run on ``data``, it may also be the task's name,
            or be left out as for `Trained.predict`: the run's column of tasks then names the task of each row.

        Returns
        -------
        ndarray of shape (n_rows,)
            Numbers in the units of the targets, or the most probable classes.

        Raises
        ------
        ConfigError
            If the tasks were objects, there is no such rank, no task is named, or the rows have other columns.
        """
        if "_predictors" not in vars(self):
            raise ConfigError(
                "only tasks that were given as arrays, or as data without a shift, can predict. Apply result.models "
                "yourself."
            )
        models, classes = vars(self)["_predictors"]
        labels = [model.facts.label for model in models]
        if classes is None and rank is None:
            trained = Trained.in_memory(dict(zip(labels, models, strict=True)), [])
            return np.asarray(trained.predict(X, typed=True))
        if classes is None and isinstance(rank, str):
            if rank not in labels:
                raise ConfigError(
                    f"rank is {rank!r}. Give a number, or one of {join_first_items([*map(repr, labels)], 8)}."
                )
            rank = labels.index(rank)
        if rank is None or isinstance(rank, str) or rank not in range(len(models)):
            raise ConfigError(f"rank is {rank!r}. Give one of 0 to {len(models) - 1}.")
        if classes is None:  # The models of a table know their columns and classes.
            trained = Trained.in_memory({labels[rank]: models[rank]}, [])
            return np.asarray(trained.predict(X, labels[rank], typed=True))
        return predict_array(models[rank], classes, X)

    def __repr__(self) -> str:
        if "_display" not in vars(self):
            return f"<Result with the models of {len(self.models)} ranks>"
        fold = partial(fill, width=100, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
        return "\n".join(map(fold, self._get_display().lines))

    def _get_display(self) -> Display:
        """Return the stored results for printing and plotting. Raise ConfigError if there are none."""
        display: Display | None = vars(self).get("_display")
        if display is None:
            raise ConfigError("this result has no record of its run. Call simulate again, or read result.history.")
        return display

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name != "_judge"}  # Tasks may be unpicklable.


def simulate(
    graph: nx.Graph | nx.DiGraph | GraphGenerator | ArrayLike | str | None = None,
    tasks: Any = None,
    algorithm: Method | str | None = None,
    *,
    screen: Screen | Callable[..., Any] | str | None = None,
    byzantine: Mapping[Any, Attack | Callable[..., Any] | str] | Iterable[Any] | float | str | None = None,
    attack: Attack | Callable[..., Any] | str | None = None,
    rounds: int = 0,
    stop: str = "",
    every: int = 0,
    curves: bool = True,
    weights: str = "auto",
    link: str = "",
    time_varying: TimeVarying | str | None = None,
    compressor: Compressor | str | None = None,
    seed: int = 0,
    dtype: Literal["auto", "float64", "float32"] = "auto",
    states: Sequence[NodeState] | None = None,
    force: bool = False,
    personalise: bool | None = None,
    loss: TaskSettings | str | None = None,
    test: Sequence[Any] | float | None = None,
    data: Any = None,
    target: str | None = None,
    task: str | None = None,
    **options: Any,
) -> Result:
    """Train one model per task on a network that is simulated in this process.

    The results equal those of MPI ranks bit for bit, if BLAS has one thread. Each component may be an object, such as
    ``Diffusion(0.1)``, or a string as on the command line, such as ``"diffusion:step_size=0.1"``.
    The command ``dmtl list --all`` names them.

    Parameters
    ----------
    graph : networkx.Graph, networkx.DiGraph, GraphGenerator, adjacency matrix or str, optional
        The communication graph, with one vertex for each task. A string names a topology, as ``"ring"`` or
        ``"torus:2x4"``. By default each of n ranks has 2 ceil(log2 n) random neighbours, or all other ranks.
    tasks : sequence or str, optional
        The task of each rank. Arrays ``(X, y)`` or ``(X, y, X_test, y_test)`` are standardised as by ``dmtl run``. A
        `Task`, or any object with ``dim``, ``loss``, ``grad`` and ``evaluate``, is taken as it is. Beside `data`, it
        chooses among the tasks of the data, by positions such as ``"0-9"`` or by a list of names; by default all.
    algorithm : Method or str, optional
        The learning method. By default dmtl chooses a defended one that suits the tasks, as for ``dmtl run``.
    screen : Screen, callable or str, optional
        The rule that aggregates the neighbours' messages. By default a method that you name takes their plain average,
        which is no defence against Byzantine ranks. On a stream, ``"auto"`` takes the median unless a screen is given.
    byzantine : mapping of int to Attack or str, iterable of int, int, float or str, optional
        The Byzantine ranks: a mapping from ranks to their attacks, a list of ranks, or a number or share of ranks to
        draw at random, such as ``2``, ``0.2`` or ``"20%"``. ``"20%@hubs"`` takes those with the most neighbours, and
        ``"20%@cut"`` those that cut the graph worst.
    attack : Attack, callable or str, optional
        The attack of the Byzantine ranks, if `byzantine` is not a mapping. The default is ``"sign-flip"``, or
        ``"forge"`` against methods that sign their messages. A function gets the honest neighbours' vectors, one in
        each row, and returns the vector to send. An argument ``victim`` receives each target's vector in turn.
    rounds : int, default=0
        The number of communication rounds. With 0, the run continues until convergence. Where ranks cannot detect that
        together, as with lossy links or Byzantine ranks, it has at least 300 rounds and warns if these were too few.
    stop : str, optional
        A stopping criterion, such as ``"settled=0.1%"``, ``"gap=1e-6"`` or ``"held_out_error=0.1"``.
    every : int, default=0
        The rounds between two evaluations. With 0, there are 20 to 60 evaluations in all.
    curves : bool, default=True
        Whether to record learning curves. With False, the history is empty, and a run without `data` is faster.
    weights : str, default="auto"
        The mixing weights. ``"auto"`` means ``"metropolis"``, or ``"uniform"`` on a directed graph.
    link : str, optional
        Message loss and delay, such as ``"drop=0.1,age=3"``.
    time_varying : TimeVarying or str, optional
        Which links are active in each round. By default all are.
    compressor : Compressor or str, optional
        The compression of messages.
    seed : int, default=0
        The seed of all random choices.
    dtype : {"auto", "float64", "float32"}, default="auto"
        The precision of models and messages. "auto" is float32 if the loss is a neural network, and otherwise float64.
    states : sequence of NodeState, optional
        The states of an earlier `Result`, to continue that run for `rounds` more rounds. It excludes `data`.
    force : bool, default=False
        Whether to run, with a warning, a combination that would be refused because it has no guarantee.
    personalise : bool, optional
        Whether each rank finishes by weighing its neighbours' models against learning alone, on its own rows. By
        default it does with ``screen="auto"``, for linear tasks, except for identical classification tasks.
    loss : TaskSettings or str, optional
        The loss, such as ``"logistic:l2=0.1"`` or ``"mlp"``. By default classes get logistic or softmax regression, and
        numbers least squares. In arrays, text, two whole numbers and up to ten different integers are classes.
    test : sequence of tuple, or float, optional
        The test rows ``(X, y)`` of each task, or the share of its arrays to test on. The history then has test errors.
        By default all rows of arrays are training rows. For `data` it is a share, by default 0.3.
    data : str, path, data frame or list of arrays, optional
        A built-in data set such as ``"produc"``, a file, or a frame of pandas or polars. It may also stand in the place
        of `tasks`. The run is then that of ``dmtl run``, and measures learning alone and the harm of an attack too.
        A list of arrays ``(X, y)`` is taken as if it were given as `tasks`.
    target : str, optional
        The column of a frame or file to predict.
    task : str, optional
        The column of a frame or file that names the task of each row.
    **options
        With `data`, these `options` are those of ``dmtl run``, such as ``drop=["date"]``, ``partition="iid"`` or
        ``tune=True``. The run folder is temporary unless ``out`` names one. Arrays and task objects take only
        ``twin``, ``truthful_scales`` and ``equal_screens`` of `Config`. Give ``twin="silent"`` if you have poisoned
        sites yourself.

    Returns
    -------
    Result
        The models, learning curves, warnings and the verdict on an attack. The warnings are also issued with
        `warnings.warn`.

    Raises
    ------
    ConfigError
        If an argument is invalid.
    CompatibilityError
        If the method, screen, graph and tasks do not work together.
    DivergedError
        If a model or its loss grows without bound.

    Examples
    --------
    Six states learn a model each, while one of them attacks:

    >>> import dmtl
    >>> result = dmtl.simulate(data="produc", tasks="0-5", byzantine=1)
    >>> list(result.summary().columns)
    ['rank', 'byzantine', 'loss', 'test_rmse', 'alone', 'gain']

    Four ranks learn one linear model from their arrays:

    >>> import numpy as np
    >>> features = np.random.default_rng(0).normal(size=(4, 30, 2))
    >>> arrays = [(X, X @ [2, -1] + 5) for X in features]
    >>> result = dmtl.simulate("ring", arrays, "pdmm")
    >>> result.models[0].round()
    array([ 2., -1.,  5.])

    They find it too while one of them sends malicious messages:

    >>> result = dmtl.simulate(tasks=arrays, algorithm="diffusion", screen="median", byzantine=[3])
    >>> result.models[0].round()
    array([ 2., -1.,  5.])

    Five ranks with a loss of their own estimate related locations:

    >>> class Location:
    ...     dim = 1
    ...     def __init__(self, observed):
    ...         self.observed = observed
    ...     def loss(self, w, rng=None):
    ...         return float(w[0] - self.observed) ** 2 / 2
    ...     def grad(self, w, rng=None):
    ...         return w - self.observed
    ...     def evaluate(self, w):
    ...         return {}
    >>> tasks = [Location(x) for x in (4.8, 4.9, 5.0, 5.1, 5.2)]
    >>> result = dmtl.simulate(tasks=tasks, algorithm="diffusion:step_size=0.2", rounds=100)
    >>> result.models[:, 0].round()
    array([5., 5., 5., 5., 5.])
    """
    if data is None and is_data(tasks):
        data = tasks
        tasks = None
    elif isinstance(data, list | tuple) and data and all(map(is_arrays, data)):
        if tasks is not None:
            raise ConfigError("data is a list of arrays, and tasks is given too. Give the arrays as one of the two.")
        tasks = data
        data = None
    components = {"topology": graph, "algorithm": algorithm, "screen": screen}
    settings: dict[str, Any] = {
        **{key: component for key, component in components.items() if component is not None},
        "byzantine": byzantine,
        "attack": attack,
        "weights": weights,
        "link": link,
        "time_varying": time_varying or None,
        "seed": seed,
        "dtype": dtype,
        "compressor": compressor or None,
        "rounds": rounds,
        "stop": stop,
        "eval_every": every,
        "force": force,
        "personalise": personalise,
    }
    if data is not None:
        if states is not None:
            raise ConfigError("states continue only runs on arrays or task objects. With data, give more rounds.")
        # The planner must know which settings the caller has not stated.
        arguments = {key: value for key, value in settings.items() if not _is_default(key, value)}
        arguments |= {"task": loss, "test": test, "target": target, "task_column": task}
        return _simulate_data(build_experiment_settings(data, tasks, arguments, options), curves)
    if tasks is None:
        raise ConfigError("simulate has no rows. Give data='produc', a data frame, or tasks=[(X0, y0), (X1, y1), ...].")
    option_keys = [key for key in list_taken_settings(EntryPoint.ARRAYS) if key not in (*settings, *components)]
    settings |= {key: value for key in option_keys if (value := options.pop(key, None)) is not None}
    if extra := [*options, *(name for name, column in (("target", target), ("task", task)) if column is not None)]:
        raise ConfigError(
            f"simulate has no argument {extra[0]!r} for arrays or task objects. Leave it out, or give a data set or a "
            "frame, which take the options of 'dmtl run'."
        )
    return _simulate_tasks(settings, list(tasks), loss, test, states, curves)


def _is_default(key: str, value: Any) -> bool:
    return isinstance(value, str | int) and key in _DEFAULTS and value == _DEFAULTS[key]


@limit_threads_of_rank()
def _simulate_data(settings: Mapping[str, Any], curves: bool) -> Result:
    """Run the experiment of ``dmtl run`` with these settings, and return its result.

    The run folder is temporary unless the setting ``out`` names one.
    """
    with TemporaryDirectory(prefix="dmtl-") as temporary:
        plan = plan_for_runner(parse_config({**settings, "out": settings.get("out") or Path(temporary, "run")}))
        log_inferences(add_nodes(note, name_nodes(plan.topology.given)) for note in plan.notes)
        cut_warnings = [add_nodes(text, name_nodes(plan.topology.given)) for text in warn_of_cuts(plan)]
        issue_warnings(cut_warnings)
        files = RunFiles(plan)
        runner = Runner(plan, Local(), [Warner(), NoteLogger()], files=files, history=curves)
        outcome = runner.run(judge=False)
        display, final_warnings, following = read_display(plan, outcome, files.folder)
    if HINDSIGHT_RATIO in outcome.history:
        ratios = np.delete(outcome.history[HINDSIGHT_RATIO][-1], [*plan.byzantine])
        final_warnings += filter(None, [describe_forgetting(ratios)])
    issue_warnings(final_warnings)
    result = Result(
        models=np.array([state.x for state in outcome.states]),
        history=display.add_online_baseline(outcome.history),
        states=tuple(map(_unwrap_state, outcome.states)),
        message_bytes=runner.nodes[0].message_bytes,
        warnings=(*cut_warnings, *outcome.warnings, *final_warnings),
        following=following,
    )
    if not plan.config.shift:
        models, parameters = collect_models(plan, runner.nodes, outcome.states)
        result = replace(result, models=parameters)
        vars(result)["_predictors"] = (models, None)
    vars(result).update(_display=display, defence=display.report and display.report.defence)
    return result


@limit_threads_of_rank()
def _simulate_tasks(
    settings: dict[str, Any], tasks: list[Any], loss: Any, test: Any, states: Sequence[NodeState] | None, curves: bool
) -> Result:
    """Run a method on arrays or task objects, without a folder."""
    built_tasks = None if any(map(is_arrays, tasks)) else tasks
    if built_tasks is None:
        data_settings, classes = build_array_settings(tasks, loss, test)
        settings |= data_settings
    elif any(isinstance(task, np.ndarray) and not hasattr(task, "grad") for task in tasks):
        raise ConfigError("a task is a single array. Give a pair for each rank: [(X0, y0), (X1, y1), ...].")
    elif loss is not None or test is not None:
        raise ConfigError("loss and test are for tasks that are arrays (X, y), and these are objects. Leave both out.")
    plan = plan_for_runner(parse_config(settings), len(tasks), tasks=built_tasks)
    if plan.config.task and plan.pool.classes and loss is None:
        log_inferences([f"y has {plan.pool.classes} classes, so the loss is {plan.config.task['name']!r}."])
    log_inferences(plan.inferences)
    plan = _continue_plan(plan, states[0].view.round if states else 0, curves)
    nodes = [plan.node(rank) for rank in plan.held]
    if states and len(states) != len(nodes):
        raise ConfigError(f"there are {len(states)} states and {len(nodes)} tasks. Give those of the same network.")
    states = [_wrap_state(node, state) for node, state in zip(nodes, states, strict=True)] if states else None
    outcome = Runner(plan, Local(nodes), [Warner()], states=states, history=curves).run()
    is_new_warning = outcome.unconverged and outcome.unconverged not in outcome.warnings
    final_warnings = [outcome.unconverged] if is_new_warning else []
    following, following_warning = describe_following(
        (rank.get for rank in collect_following_metrics(nodes, outcome.states, plan.byzantine)),
        is_attacked=bool(plan.byzantine),
    )
    final_warnings += [following_warning] if following_warning else []
    if LIMITED_SHARE in outcome.history:
        shares = np.delete(outcome.history[LIMITED_SHARE][-1], [*plan.byzantine])
        final_warnings += filter(None, [describe_limited_predictions(shares.tolist())])
    issue_warnings(final_warnings)
    if outcome.falling and not states:  # A caller who continues a run in several calls knows that it is unfinished.
        log_inferences([outcome.falling.replace("--rounds", "rounds")])
    result = Result(
        models=np.array([state.x for state in outcome.states]),
        history=outcome.history,
        states=tuple(map(_unwrap_state, outcome.states)),
        message_bytes=nodes[0].message_bytes,
        warnings=(*outcome.warnings, *final_warnings),
        following=following,
    )
    if built_tasks is None:
        models, parameters = collect_models(plan, nodes, outcome.states)
        result = replace(result, models=parameters)
        vars(result)["_predictors"] = (models, classes)
    if plan.byzantine:
        vars(result)["_judge"] = partial(_judge_attack, settings, built_tasks, states)
    remarks = [following, *(f"warning: {text}" for text in result.warnings if text != outcome.ending), outcome.falling]
    vars(result)["_display"] = build_display(plan, nodes, outcome, remarks)
    return result


@limit_threads_of_rank()
def _judge_attack(
    settings: Mapping[str, Any], tasks: Sequence[Any] | None, states: Sequence[NodeState] | None
) -> Defence:
    """Repeat a simulation from the ``states`` at which it began, and return the verdict on its attack."""
    plan = _continue_plan(
        plan_for_runner(parse_config(settings), tasks=tasks), states[0].view.round if states else 0, True
    )
    trust_log = TrustLog()
    runner = Runner(
        plan, None, [trust_log], states=states, progress=False, measures_attack=True, measures_baseline=not states
    )
    outcome = runner.run(judge=False)
    baselines = outcome.baselines or (score_baseline(plan, runner.nodes) if tasks is None else {})
    return judge_run(plan, trust_log.rounds, outcome.influences, warnings=outcome.warnings, baselines=baselines)


def _continue_plan(plan: Plan, completed_rounds: int, curves: bool) -> Plan:
    """Return the plan with its round numbers shifted by ``completed_rounds``.

    Without ``curves``, the plan evaluates the models only to check for convergence.
    """
    last_round = completed_rounds + plan.config.rounds
    last_third = completed_rounds + plan.last_third if plan.last_third else 0
    eval_every = plan.config.every if curves else last_third or last_round
    config = msgspec.structs.replace(plan.config, rounds=last_round, eval_every=eval_every)
    continued_plan = replace(plan, config=config, last_third=last_third)
    warnings = [text for text in plan.warnings if text not in warn_of_late_faults(plan)]
    return replace(continued_plan, warnings=(*warnings, *warn_of_late_faults(continued_plan)))


class _StateWithFirstModels(NodeState):
    """A state that also keeps the neighbours' first models, which a continued run cannot receive again."""

    personalising: PersonalisedState | None = None


class _StateWithVote(NodeState):
    """A state that also keeps the latest vote on a perceptron's first layer, which its last step needs."""

    vote: Vec


def _wrap_state(node: Node, state: NodeState) -> NodeState:
    """Wrap a method's state in the states of the stopping criterion and of personalisation, if the node has them.

    The neighbours' first models that ``_unwrap_state`` has kept are restored if the new run can use them.
    """
    outer_method = node.algorithm
    if isinstance(outer_method, Pruned):
        model = outer_method.wrap_state(state.model, node.task, state.view)
        return NodeState(*state)._replace(model=model._replace(vote=getattr(state, "vote", model.vote)))
    earlier_state = state.personalising if isinstance(state, _StateWithFirstModels) else None
    state = NodeState(*state)
    for method in (outer_method.inner, outer_method) if isinstance(outer_method, Personalised) else (outer_method,):
        if isinstance(method, Until | Personalised):
            state = state._replace(model=method.wrap_state(state.model, node.task, state.view))
    starts_alone = isinstance(outer_method, Personalised) and outer_method.starts_alone
    if earlier_state is None or not starts_alone or earlier_state.models.shape != state.model.models.shape:
        return state
    return state._replace(model=earlier_state._replace(x=state.model.x, inner=state.model.inner, is_finished=False))


def _unwrap_state(state: NodeState) -> NodeState:
    """Return a method's state without its wrappers, so that a run with any stopping criterion can continue from it.

    If personalisation has stored the neighbours' first models, its state is kept as the attribute ``personalising``.
    """
    if isinstance(state.model, PrunedState):
        state_with_vote = _StateWithVote(*state._replace(model=state.model.inner))
        state_with_vote.vote = state.model.vote
        return state_with_vote
    if isinstance(state.model, PersonalisedState):
        inner_state = _unwrap_state(state._replace(model=state.model.inner))
        if state.model.first_models is None:
            return inner_state
        extended_state = _StateWithFirstModels(*inner_state)
        extended_state.personalising = state.model
        return extended_state
    if not isinstance(state.model, Ending):
        return state
    return state._replace(model=state.model.inner, view=state.view._replace(round=state.model.round))
