"""The configuration of a run: one flat, validated set of settings, which is the same on every rank."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import astuple, fields, replace
from functools import cache
from typing import Any, Literal, TypeVar

import msgspec

from dmtl.core.errors import ConfigError
from dmtl.formats.migration import adopt_settings
from dmtl.formats.settings import is_dump, map_specs, restore_former_name, strip_added_settings
from dmtl.formats.table import FORMAT, RETIRED
from dmtl.inputs.declarations import DECLARATIONS, Changes, list_settings
from dmtl.network.conditions import parse_link
from dmtl.network.generators.common import MAX_RANKS
from dmtl.settings.byzantine_count import is_task_name
from dmtl.settings.registry import find_component
from dmtl.settings.settings import DEFAULTS, SPEC_KEYS, apply_overrides, mark_stated, normalise_specs
from dmtl.settings.shorthands import make_unknown_setting_error
from dmtl.settings.specs import MAX_INTEGER, Spec
from dmtl.settings.translation import is_method_open, translate_components
from dmtl.settings.user_code import is_import_path

S = TypeVar("S", bound=msgspec.Struct)

_COMPONENT_KEYS = (*SPEC_KEYS, "screen", "byzantine")
"""The settings that hold components, which may be given in several forms."""
_UPPER_LIMITS = {"seed": 2**63 - 1, "ranks": MAX_RANKS}
"""The upper limits of single settings: the largest integer of TOML, and the size of the largest graph."""
NEURAL_LOSSES = ("cnn", "mlp", "torch")
OPEN_END = 10**9
"""The value of ``rounds`` for a run that the user's own loop ends."""
_NON_NEGATIVE_KEYS = (
    *("rounds", "eval_every", "seed", "ranks", "stall_warn", "stream"),
    *("patience", "checkpoint_every", "pace", "max_age", "seconds", "curve_rows"),
)


def _make_component_field(key: str) -> Any:
    """Return a struct field whose default is the spec of the default component for the setting ``key``."""
    return msgspec.field(default_factory=lambda: {"name": DEFAULTS[key]})


class ByzantineGroup(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """A group of Byzantine ranks with the same attack and poison."""

    count: int | str = 0
    """The number of ranks to place in addition to ``ranks``, or a text such as ``"20%"`` or ``"2@hubs"``."""
    ranks: tuple[int | str, ...] = ()
    """The ranks, by number or by the name of their task. The configuration of a plan has only numbers."""
    attack: Spec | None = None
    """The attack that replaces the messages of these ranks. With None, they send honest messages."""
    poison: Spec | None = None
    """The poisoning that falsifies the training data of these ranks. With None, they train on the true data."""


class Planning(msgspec.Struct, forbid_unknown_fields=True, frozen=True, kw_only=True, omit_defaults=True):
    """The facts that the values of the settings do not show: who chose them, and the planner's findings.

    A planned configuration has a value for every setting, and this record lets it plan the same run again. A user may
    change the settings afterwards, so an entry that holds only for certain values records these values.
    """

    stated_defaults: tuple[str, ...] = ()
    """The settings that the user has explicitly set to their default, so that the planner must not change them."""
    auto_defence: tuple[str, ...] = ()
    """The names of the method and of the screen that ``--screen auto`` has chosen for it."""
    has_fixed_length: bool = False
    """Whether a run with ``--tune`` was left without the stopping criterion that its stated rounds would give it."""
    chosen_rounds: int = 0
    """The number of rounds, if the planner has chosen it for a run with ``--tune`` or without a stopping criterion."""
    trial_rounds: int = 0
    """The length of each trial of ``--tune``, if it was stated. The setting ``rounds`` then counts all trials too."""
    step_factor: float = 1.0
    """The factor on the default step size. Only a variant of a run with ``--tune`` has one."""
    last_third: int = 0
    """The round from which the losses should have converged in a run of ``chosen_rounds`` rounds."""
    can_personalise: bool = False
    """Whether the method and the tasks allow ``--personalise``."""
    graph: tuple[str, ...] = ()
    """The settings and links of a graph that networkx drew, or the place of the graph of a run that is resumed."""
    needs_effects: bool = False
    """Whether the run is a fit, whose effects and intervals should rest on all tasks."""
    can_stream_best: bool = False
    """Whether the run has a stream that ``local:best=true`` takes, which is then its baseline."""
    restarts_stream: bool = False
    """Whether a stream takes no models from ``--start-from``, because 'auto' has chosen its method."""
    estimated_strengths: tuple[tuple[str, float], ...] = ()
    """The strengths that were estimated from rows of Byzantine ranks too, with their values. The twin has its own."""
    has_chosen_diffusion: bool = False
    """Whether dmtl has chosen 'diffusion' for a perceptron, whose run then ends with a step against backdoors."""
    has_uniform_steps: bool = False
    """Whether all columns share one step size, because the stored state may hold gradients of such steps."""
    has_open_dtype: bool = False
    """Whether ``dtype`` is a default that depends on the class of the user's loss, which only the planner imports."""
    has_unstated_scales: bool = False
    """Whether the planner has filled in ``truthful_scales`` without any Byzantine rank, so that no digest names it."""


class Config(msgspec.Struct, forbid_unknown_fields=True, frozen=True, kw_only=True):
    """The settings of one run. They correspond to the options of ``dmtl run`` and the keys of its TOML files.

    A *component* is given as a string (``"diffusion:step_size=0.1"``), a dictionary (``{"name": "diffusion",
    "step_size": 0.1}``) or an object (``Diffusion(0.1)``), and is stored as a dictionary.

    Parameters
    ----------
    name : str, default="run"
        The name of the run, which becomes part of its folder's name.
    data : component, default="synthetic"
        The data source: a bundled data set, or a file such as ``"file:sales.csv,target=units,task=shop"``.
    task : component, optional
        The loss and model. By default it is least squares, logistic or softmax regression, to suit the targets.
    partition : component, optional
        How the rows are divided among ranks. By default each task of the data is a rank, and data without tasks are
        divided at random.
    tasks : str, optional
        The tasks of the data to use, such as ``"0-7"``. By default all are used.
    test : float, default=0.3
        The fraction of each rank's groups of rows that is used for testing.
    held_out : float, default=0.0
        The fraction of the training groups that is held out for validation. With 0, tuning and screens that validate
        models hold out a default fraction.
    standardise : {"auto", "common", "pooled", "own", "none"}, default="auto"
        Whether features are standardised with one scale for all ranks, with each rank's own, or not at all. ``"auto"``
        means ``"own"`` for the method ``local`` and ``"common"`` for all others. ``"pooled"`` takes the mean and the
        deviation of all training rows, and so trusts every rank.
    shift : component, optional
        An artificial covariate shift between ranks.
    features : component, optional
        A feature map that all ranks apply, such as random Fourier features.
    stream : int, default=0
        For online learning, the number of new training rows that a rank sees in each round. With 0, it sees all rows in
        every round.
    private : str, optional
        The layers that are not shared, such as ``"head"`` or ``"hidden2,head"``.
    topology : component, optional
        The communication graph. By default each of n ranks has 2 ceil(log2 n) random neighbours, or all other ranks.
        Data whose tasks lie on a graph have that graph.
    weights : str, default="auto"
        The mixing weights. ``"auto"`` means ``"metropolis"``, or ``"uniform"`` on a directed graph.
    time_varying : component, optional
        Which links are active in each round. By default all are, unless the topology has a schedule of its own.
    algorithm : component, optional
        The learning method. By default, and for the words ``"gossip"`` and ``"primal-dual"``, `plan` chooses a defended
        one that suits the data.
    compressor : component, optional
        The compression of messages.
    screen : component or list of components, optional
        Any pre-screens in order, then the screen. ``"auto"`` chooses one that suits the method, the tasks and the
        graph. By default a method that you name has ``"average"``, which screens nothing.
    byzantine : list of dict, optional
        Groups of Byzantine ranks, each with the keys ``count`` or ``ranks``, and ``attack`` or ``poison``. A
        count is a number or a share such as ``"20%"``. Its ranks are drawn at random; ``"20%@hubs"`` takes those with
        the most neighbours, and ``"20%@cut"`` those that cut the graph worst. ``ranks`` may have the names of tasks.
    rounds : int, default=0
        The largest number of communication rounds. With 0, the run continues until convergence, or for at least 300
        rounds if ranks cannot detect that together.
    stop : str, optional
        A stopping criterion: ``"settled=0.1%"``, ``"stalled=50"``, ``"gap=1e-6"``, ``"held_out_error=0.1"``, or
        ``"bytes=29kB"`` for the most that a rank may send on average.
    tune : str, optional
        The hyperparameters to choose on held-out rows: ``"auto"``, ``"l2"`` or ``"strength=0.1:1:10"``.
    start_from : str, optional
        The folder of a finished run whose models are the initial models of this one.
    eval_every : int, default=0
        The rounds between two evaluations. With 0, there are 20 to 60 in all, or the interval keeps growing if the
        length of the run is not known.
    seed : int, default=0
        The seed of all random choices.
    dtype : {"auto", "float64", "float32"}, default="auto"
        The precision of models and messages. "auto" becomes float32 for a neural network, and otherwise float64.
    ranks : int, default=0
        The number of ranks. With 0, it is the size of the MPI job or the number of tasks. If the data have more tasks
        and ``tasks`` is empty, the run takes the first ones.
    link : str, optional
        Simulated delay and loss of messages, such as ``"delay=0.05,jitter=0.02,drop=0.01,age=20"``.
    splits : tuple of str, optional
        Simulated network partitions, such as ``"0-4|5-9@100-200"`` for two groups during rounds 100 to 200.
    join : str, optional
        Ranks that join late: ``"3@100"`` in round 100, or ``"5@any"`` whenever ``dmtl rejoin`` starts it.
    slow : str, optional
        Simulated stragglers, such as ``"3:10x"``.
    pace : float, default=0.0
        The shortest duration of a round in seconds. The simulators count virtual seconds.
    max_age : int, default=1000
        The age in rounds beyond which an asynchronous neighbour's last message is ignored. With 0, it never is.
    seconds : float, default=0.0
        The time limit of asynchronous ranks. With 0, only `rounds` ends their run.
    transport : {"auto", "sync", "async", "simulated", "simulated-async"}, default="auto"
        How messages travel. ``"auto"`` means ``"sync"`` under a launcher such as mpirun, and ``"simulated"`` otherwise.
    force : bool, default=False
        Whether to run a combination that has no guarantee. The results are marked.
    on_failure : {"abort", "continue"}, default="abort"
        What the other ranks do after an exception on one rank.
    patience : float, default=600.0
        The seconds without an answer after which the link to a neighbour is given up. With 0, it never is.
    checkpoint_every : int, default=0
        The rounds between two checkpoints. With 0, one is written only when a signal ends the run.
    out : str, optional
        The folder for the results. The default is ``runs/NAME-HASH``.
    overwrite : bool, default=False
        Whether to replace existing results.
    stall_warn : float, default=60.0
        The seconds after which a waiting rank logs which neighbours it waits for. With 0, it never does.
    place : bool, default=False
        Whether to put neighbours in the graph on the same machine where possible.
    timeline : bool, default=False
        Whether to record how each rank spends its time.
    trace : bool, default=False
        Whether to write every message to a file.
    targets : {"auto", "common", "own", "none"}, default="auto"
        How numeric targets are scaled for training. ``"auto"`` follows `standardise`, but leaves synthetic data
        unscaled.
    agreement : {"robust", "trusting"}, default="robust"
        Whether the influence of a minority of ranks on step sizes, strengths, tuning and the length of the run is
        bounded.
    sums : {"auto", "numpy"}, default="auto"
        How screens sum distances. ``"auto"`` uses compiled loops for long vectors if numba is installed.
    interface : str, default="auto"
        Where ranks listen for TCP: ``"ib0"``, ``"10.1.0.0/16"`` or ``"all"``. ``"auto"`` means loopback on one machine,
        and ``"all"`` otherwise. Open MPI follows it too, unless the program has already started MPI.
    returns : bool, default=True
        Whether failed ranks may rejoin the job, for which the others keep a port open.
    shared_rows : {"together", "apart"}, optional
        How tasks with the same rows, such as several targets, divide them. By default a row is a test row of all or of
        none. With ``"apart"``, each task draws its own, and test errors are too low.
    twin : bool or "silent", default=True
        Whether a run with an attack is also repeated with honest ranks in place of the Byzantine ones, which doubles
        the work. Without that, the harm of the attack is unknown. With ``"silent"``, these ranks send nothing in the
        repetition. Choose that if you have poisoned their rows yourself.
    baseline : bool, default=True
        Whether a run records the test errors of learning alone. For a neural network that doubles the training.
    personalise : bool, optional
        Whether each rank ends by weighing its neighbours' models against learning alone, on its own training rows. The
        rounds stay as they are, but ``anchored-median`` then starts them at the locally learnt models. By default
        ``screen="auto"`` turns this on for linear tasks, except equal tasks of classes.
    tune_folds : int, optional
        The folds of cross-validation for `tune`; 1 is a single split. By default penalties on linear tasks have 5,
        unless the run has Byzantine ranks, a screen, `held_out` or few `rounds`.
    test_set : {"own", "common"}, default="own"
        Whether each rank's model is scored on its own test rows, or on those of all ranks together. The latter is the
        global test error of papers on decentralised learning.
    truthful_scales : bool, optional
        Whether attackers report the true means and variances of their rows when ranks agree on a common scale. By
        default they do. With False, they claim extreme numbers.
    curve_rows : int, default=0
        The size of each rank's samples of rows, on which a neural network is scored before the last round. With 0, all
        rows are used, unless `eval_every` is 0 too and twenty such evaluations would be costly.
    rank_order : {"auto", "tasks", "nodes", "random", "former"}, default="auto"
        Whether ranks follow the tasks or the nodes, if a graph names the tasks in another order than the data.
        ``"auto"`` means the tasks, unless a setting refers to ranks by number. ``"former"`` is only for stored runs
        whose test rows follow the order of the nodes. ``"random"`` draws each task's place in the graph from the seed,
        and keeps its rank and its test rows.
    equal_screens : bool, optional
        Whether all screens are treated alike, whoever wrote them. Each then gets a row for every neighbour, with the
        rank's own vector for a missing message or an inactive link. ``adaptive-gossip`` reads no screen's trust, and
        the plain average takes the default step size of the other screens. A study with a screen of yours turns it on.
    planning : dict, optional
        A record that dmtl fills in, so that stored settings plan the same run again. It holds the decisions that the
        other settings do not show, such as that ``"auto"`` has chosen the screen.

    Raises
    ------
    ConfigError
        If a number is out of range, or a component is given in an unknown form.

    Notes
    -----
    An asynchronous `transport` refuses methods that need every message in its own round. It also refuses `join`,
    `splits`, `time_varying` and the age of a `link`, which count common rounds. ``"simulated-async"`` has no
    checkpoints. With a simulated transport under ``mpirun``, each process simulates a whole run by itself. In one
    process and under ``dmtl launch``, a rank that is to attack the transport sends nothing instead.

    With `personalise`, one linear model replaces a mixture such as that of ``fedem``, and a rank with one neighbour
    learns alone. If a method sends no models, a rank may move only as far as on a ring, so ``personalise=False`` can
    gain more. Heavy-tailed features can raise the error. With many classes and fewer rows than features, the log loss
    can rise although fewer rows are misclassified.

    Examples
    --------
    >>> import dmtl
    >>> config = dmtl.Config(algorithm="laplacian:strength=0.5", rounds=100)
    >>> config.algorithm["name"], config.every
    ('laplacian', 2)
    """

    name: str = "run"
    data: Spec = _make_component_field("data")
    task: Spec | None = None
    partition: Spec | None = None
    tasks: str = ""
    test: float = 0.3
    held_out: float = 0.0
    standardise: Literal["auto", "common", "pooled", "own", "none"] = "auto"
    shift: Spec | None = None
    features: Spec | None = None
    stream: int = 0
    private: str = ""
    topology: Spec = _make_component_field("topology")
    weights: str = "auto"
    time_varying: Spec | None = None
    algorithm: Spec = _make_component_field("algorithm")
    compressor: Spec | None = None
    screen: list[Spec] = msgspec.field(default_factory=lambda: [{"name": "average"}])
    byzantine: list[ByzantineGroup] = []
    rounds: int = 0
    stop: str = ""
    tune: str = ""
    start_from: str = ""
    eval_every: int = 0
    seed: int = 0
    dtype: Literal["auto", "float64", "float32"] = "auto"
    ranks: int = 0
    link: str = ""
    splits: tuple[str, ...] = ()
    join: str = ""
    slow: str = ""
    pace: float = 0.0
    max_age: int = 1000
    seconds: float = 0.0
    transport: Literal["auto", "sync", "async", "simulated", "simulated-async"] = "auto"
    force: bool = False
    on_failure: Literal["abort", "continue"] = "abort"
    patience: float = 600.0
    checkpoint_every: int = 0
    out: str = ""
    overwrite: bool = False
    stall_warn: float = 60.0
    place: bool = False
    timeline: bool = False
    trace: bool = False
    targets: Literal["auto", "common", "own", "none"] = "auto"
    agreement: Literal["robust", "trusting"] = "robust"
    sums: Literal["auto", "numpy"] = "auto"
    interface: str = "auto"
    returns: bool = True
    shared_rows: Literal["together", "apart"] | None = None
    twin: bool | Literal["silent"] = True
    baseline: bool = True
    personalise: bool | None = None
    tune_folds: int | None = None
    test_set: Literal["own", "common"] = "own"
    truthful_scales: bool | None = None
    curve_rows: int = 0
    rank_order: Literal["auto", "tasks", "nodes", "random", "former"] = "auto"
    equal_screens: bool | None = None
    planning: Planning = Planning()

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "planning", _convert_to_struct(self.planning, Planning, "planning"))
        components = translate_components({key: normalise_specs(key, getattr(self, key)) for key in _COMPONENT_KEYS})
        is_screen_given = "screen" not in self.planning.stated_defaults and not isinstance(self.screen, list)
        if is_screen_given and is_method_open(components["algorithm"]):
            planning = msgspec.structs.replace(
                self.planning, stated_defaults=(*self.planning.stated_defaults, "screen")
            )
            msgspec.structs.force_setattr(self, "planning", planning)
        for key in _COMPONENT_KEYS:
            value = components[key]
            if key == "byzantine":
                value = [_parse_group(index, group) for index, group in enumerate(value)]
            msgspec.structs.force_setattr(self, key, value)
        if self.dtype == "auto":
            is_neural = (self.task or {}).get("name") in NEURAL_LOSSES
            msgspec.structs.force_setattr(self, "dtype", "float32" if is_neural else "float64")
            if self.task and is_import_path(self.task["name"]):
                planning = msgspec.structs.replace(self.planning, has_open_dtype=True)
                msgspec.structs.force_setattr(self, "planning", planning)
        for key in _NON_NEGATIVE_KEYS:
            if not getattr(self, key) >= 0:
                raise ConfigError(f"{key} is {getattr(self, key)}. It must be at least 0.")
            if isinstance(getattr(self, key), int) and getattr(self, key) > (
                upper_limit := _UPPER_LIMITS.get(key, MAX_INTEGER)
            ):
                raise ConfigError(f"{key} is {getattr(self, key)}. It is at most {upper_limit:,}.")
        for key in ("test", "held_out"):
            if not 0 <= getattr(self, key) < 1:
                raise ConfigError(f"{key} is {getattr(self, key)}. It is a share, at least 0 and below 1.")
        if self.tune_folds is not None and not 1 <= self.tune_folds <= 20:
            raise ConfigError(f"tune_folds is {self.tune_folds}. Give 2 to 20 folds, or 1 for a single split.")
        if self.test_set == "common" and not self.test:
            raise ConfigError(
                "test_set is 'common', and test is 0, so there are no test rows. Leave out one of the two."
            )
        if not self.name or "/" in self.name:
            raise ConfigError(f"name is {self.name!r}. It becomes a folder's name: at least one letter, no '/'.")

    @property
    def asynchronous(self) -> bool:
        """Whether ranks do not wait for each other's messages."""
        return self.transport in ("async", "simulated-async")

    @property
    def every(self) -> int:
        """The rounds between two evaluations, with the default filled in. With 0, the interval grows with the run."""
        return self.eval_every or (0 if self.stop else max(1, self.rounds // 50))


def resolve_scales(config: Config) -> Config:
    """Return the settings with True in place of an unstated ``truthful_scales``."""
    if config.truthful_scales is not None:
        return config
    planning = msgspec.structs.replace(config.planning, has_unstated_scales=not config.byzantine)
    return msgspec.structs.replace(config, truthful_scales=True, planning=planning)


def _has_idle_scales(config: Config) -> bool:
    """Return whether the resolved ``truthful_scales`` is a default that concerns no rank, and so is not stored."""
    return config.planning.has_unstated_scales and not config.byzantine


def parse_config(raw: Mapping[str, Any]) -> Config:
    """Validate settings given in any form that the module ``settings`` accepts. Raises ConfigError for a mistake."""
    settings = apply_overrides({}, adopt_settings(raw))
    if not is_dump(settings):
        settings = mark_stated(settings, settings)
    for key in settings:
        if key not in Config.__struct_fields__:
            raise make_unknown_setting_error(key, Config.__struct_fields__)
    if isinstance(scale := settings.get("standardise"), bool):
        settings["standardise"] = "own" if scale else "none"  # A stored run may hold a boolean.
    if isinstance(twin := settings.get("twin"), str) and twin != "silent":
        if twin.lower() not in ("true", "false", "1", "0"):
            raise ConfigError(f"twin is {twin!r}. Give true to compare with a run without attack, silent or false.")
        settings["twin"] = twin.lower() in ("true", "1")
    # Components bypass the conversion, which would copy their specs and so lose the objects that these refer to.
    components = {key: settings.pop(key) for key in _COMPONENT_KEYS if key in settings}
    values = msgspec.structs.asdict(_convert_to_struct(settings, Config, "")) | components
    return Config(**values | {"dtype": settings.get("dtype", "auto")})  # Its default depends on the loss.


def is_stated(config: Config, key: str) -> bool:
    """Return whether the user has stated a setting: it differs from its default, or is recorded as a stated default."""
    if key == "dtype" and (config.task or {}).get("name") in NEURAL_LOSSES:  # Here float64 is not the default.
        return True
    return key in config.planning.stated_defaults or getattr(config, key) != getattr(_make_default_config(), key)


@cache
def _make_default_config() -> Config:
    return Config()


def _convert_to_struct(settings: object, struct_type: type[S], key_path: str) -> S:
    """Convert settings to a struct, turning a validation error into a ConfigError that begins with ``key_path``."""
    try:
        return msgspec.convert(settings, struct_type, strict=False)
    except msgspec.ValidationError as error:
        if isinstance(error.__cause__, ConfigError):
            raise error.__cause__ from None
        reason, _, field = str(error).replace("`", "").partition(" - at ")
        field = f"{key_path}{field.strip('$')}".strip(".")
        raise ConfigError(f"setting {field or 'file'}: {reason[0].lower()}{reason[1:]}.") from None


def _parse_group(index: int, settings: dict[str, Any]) -> ByzantineGroup:
    """Convert the settings of the Byzantine group at ``index`` to a struct, with numbered ranks as integers."""
    faults = {key: settings.pop(key, None) for key in ("attack", "poison")}
    group = _convert_to_struct(settings, ByzantineGroup, f"byzantine[{index}]")
    ranks = tuple(rank if is_task_name(rank) else int(rank) for rank in group.ranks)
    return msgspec.structs.replace(group, ranks=ranks, **faults)


def to_toml(config: Config) -> str:
    """Return the whole configuration as TOML, which ``parse_config`` reads back."""
    import tomli_w

    first_line = {"format": FORMAT}
    settings = first_line | msgspec.to_builtins(config) | first_line
    if _has_idle_scales(config):
        del settings["truthful_scales"]
    settings["planning"].pop("has_unstated_scales", None)
    if not settings["planning"]:
        del settings["planning"]
    return tomli_w.dumps({key: _drop_none(value) for key, value in settings.items() if value is not None})


def select_result_settings(config: Config) -> dict[str, Any]:
    """Return all settings that can change the result of a run."""
    config = resolve_scales(config)
    scales = {"truthful_scales": config.truthful_scales and not _has_idle_scales(config)}
    settings = strip_added_settings(map_specs(msgspec.to_builtins(config) | scales | RETIRED["config"], _add_retired))
    settings["algorithm"] = restore_former_name(settings["algorithm"])
    link = parse_link(config.link)
    settings["link"] = astuple(link if config.asynchronous else replace(link, delay=0.0, jitter=0.0))
    changes = Changes.RESULTS | Changes.TIMING if config.asynchronous else Changes.RESULTS
    for key in DECLARATIONS.keys() - list_settings(changes):
        settings.pop(key, None)
    for key in ("compressor", "features", "private", "shift", "start_from", "stream", "tune"):
        if not settings[key]:  # An unused setting must not change the digest of a stored run.
            settings.pop(key)
    if not config.time_varying or config.screen == [{"name": "average"}]:  # The setting has no effect.
        settings.pop("inactive_links", None)
    if settings["shared_rows"] != "together":  # Only the plan of a run with shared rows sets this value.
        del settings["shared_rows"]
    if config.rank_order == "auto":  # A plan replaces "auto" wherever the order has an effect.
        del settings["rank_order"]
    if settings["weights"] == "auto":  # The digests of stored runs name the default "metropolis".
        settings["weights"] = "metropolis"
    if is_method_open(config.algorithm):  # An unstated 'average' gives way to a defence.
        settings["has_stated_screen"] = is_stated(config, "screen")
    return settings


def _add_retired(kind: str, spec: dict[str, Any]) -> dict[str, Any]:
    """Return a spec that names all its settings with the retired ones too, so that stored digests stay valid."""
    if not (retired := RETIRED.get(f"{kind} {spec['name']}")):
        return spec
    names = {field.name for field in fields(find_component(kind, spec["name"])) if field.default is not None}
    return {**spec, **retired} if names <= spec.keys() else spec


def hash_config(config: Config) -> str:
    """Return the hexadecimal hash of the settings that can change a result."""
    return hash_settings(select_result_settings(config))


def hash_settings(settings: Any) -> str:
    """Return the hexadecimal SHA-256 hash of settings, as JSON with sorted keys."""
    return hashlib.sha256(msgspec.json.encode(settings, order="deterministic")).hexdigest()


def _drop_none(value: Any) -> Any:
    """Return nested settings without the dictionary entries that are None, which TOML cannot store."""
    if isinstance(value, dict):
        return {key: _drop_none(item) for key, item in value.items() if item is not None}
    return [_drop_none(item) for item in value] if isinstance(value, list | tuple) else value
