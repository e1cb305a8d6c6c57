"""The data stage of a plan: the rows that this process reads, the rank of each row, and the loss on them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import list_names
from dmtl.attacks.omniscient import Omniscient, parts
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Method, Needs
from dmtl.data._r_tables import RTable
from dmtl.data.collective import ROWS, Collective, OwnRanks
from dmtl.data.partition import check_count
from dmtl.data.pool import Data, Partition, Poison, Pool
from dmtl.data.sparse import dense, is_sparse
from dmtl.data.split import choose_tasks, chosen, reordered
from dmtl.data.synthetic import Synthetic
from dmtl.experiment._earlier_run import EarlierRun
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.placement import placed
from dmtl.experiment.specs import Spec, describe, explicit, make, optional
from dmtl.experiment.stages._seating import Seating, Seats, check_unnamed, list_codes
from dmtl.formats.table import FIRST_FORMAT_WITH_STATED_TARGETS, FIRST_FORMAT_WITH_TASK_DIGESTS
from dmtl.network.generators.common import GraphGenerator, renumber
from dmtl.network.weights import Graph, Links, links_of
from dmtl.tasks._row_values import check_support

__all__ = [
    "NATURAL",
    "GivenTasks",
    "Rows",
    "given_rows",
    "read_rows",
]

NATURAL = {"name": "natural"}
"""The partition that gives each rank one task."""
_FILE = "dmtl.data.file:File"
_DEFAULT_RANKS = 8
"""The number of ranks if neither the settings nor the tasks of the data decide it."""
_FEW_NUMBERS = 2**16
"""So many are generated sooner than the processes could tell each other about theirs."""
_ROW_SETTINGS = (
    *("data", "task", "partition", "tasks", "test", "held_out", "standardise", "targets", "shift", "features"),
    *("tune", "start_from", "test_set"),
)
"""The settings that need access to rows, which tasks built by the user do not give."""


class Rows(NamedTuple):
    """The result of the data stage; see ``Plan`` for the fields."""

    settings: dict[str, Spec | None]
    """The settings of this stage, with all defaults filled in."""
    pool: Pool
    rows: list[NDArray[np.int64]]
    task: TaskSettings
    longest: int
    """The largest number of rows that any rank has. Only a stream needs it, and otherwise it may be 0."""
    warnings: list[str]
    own: OwnRanks | None = None
    local_rows_only: bool = False
    nodes: Sequence[int] = ()
    """The node of each rank, if the tasks keep another order than that of the nodes."""
    notes: Sequence[str] = ()
    has_stored_type: bool = False
    """Whether the features may still have the type of their file. ``keep_own_rows`` converts them."""
    has_moved_tasks: bool = False
    """Whether the tasks have left their order for that of the nodes."""


class GivenTasks(TaskSettings):
    """Tasks that the user has built, one for each rank."""

    def __init__(self, tasks: Sequence[Task]) -> None:
        self.tasks = tasks

    def build(self, data: int) -> Task:
        """Return the task of the rank ``data``."""
        return self.tasks[data]


def given_rows(config: Config, tasks: Sequence[Task]) -> Rows:
    """Return placeholder rows for the user's tasks. Raises CompatibilityError if a setting needs real rows."""
    defaults = Config()
    used = [key for key in _ROW_SETTINGS if getattr(config, key) != getattr(defaults, key)]
    used += ["poison" for group in config.byzantine if group.poison]
    if used:
        raise CompatibilityError(
            f"{used[0]} needs the rows, and these tasks are built already. Leave it out, or give data in their place."
        )
    numbers = np.arange(len(tasks))
    pool = Pool(np.zeros((len(tasks), 0)), np.zeros(len(tasks)), numbers, numbers)
    return Rows({"data": {"name": "tasks"}, "partition": NATURAL}, pool, [*numbers[:, None]], GivenTasks(tasks), 0, [])


def read_rows(
    config: Config,
    method: Method,
    ranks: int,
    graph: Callable[[int], Graph],
    generator: GraphGenerator,
    collective: Collective | None,
    rank_order: str,
) -> Rows:
    """Read the rows of this process, assign them to ranks, and choose the loss.

    With ``ranks`` 0 there is a rank for each task, or 8 ranks if the rows are divided in another way. ``graph`` makes
    the graph of the ``generator`` for a number of ranks. ``collective`` connects the processes of a job.
    """
    data: Data = make("data", config.data)
    earlier = EarlierRun(config.start_from) if config.start_from and config.preprocessing == "robust" else None
    source = _adapt(data, config, earlier)
    seating = Seating(generator, graph, config.seed, data.own or source.own)
    seats = Seats([])
    nodes: list[int] = []
    positions: list[int] = []

    def arrange(names: tuple[str, ...]) -> list[str]:
        labels = [names[number] for number in chosen(config.tasks, names, len(names))] if config.tasks else [*names]
        labels = [label for label in labels if not (collective and label in collective.empty_tasks)]
        order = seating.seat(labels, ranks, None).order
        if rank_order == "tasks":
            return labels
        positions[:] = order
        return [labels[number] for number in order]

    def list_links() -> Links:
        # A wrong prediction only puts more neighbours into different processes.
        is_predictable = rank_order == "tasks" and not (seats.order or config.tasks)
        order = seating.predict_nodes(ranks) if is_predictable else nodes
        return links_of(renumber(graph(ranks), order) if order else graph(ranks))

    def assign_ranks(collective: Collective, rows: Sequence[int]) -> OwnRanks:
        return OwnRanks(collective, placed(config, rows, list_links, collective))

    is_generated = _generates_separately(data, config, ranks)
    if collective and is_generated:
        check_count(cast(Synthetic, data).tasks or ranks, ranks)
    is_separable = (data.splits or is_generated) and _can_read_separately(config)
    # The numbers of rows are unknown until they are read, so all ranks count as equally large.
    own = assign_ranks(collective, [1] * ranks) if collective and is_separable else None
    local_rows_only = bool(own and (own.one_each or is_generated or type(data).load_ranks is not Data.load_ranks))
    has_stored_type = False
    if own and local_rows_only:
        if is_generated:
            pool = cast(Synthetic, data).draw_tasks(own.ranks, ranks, config.seed)
            own.has_whole_table = True
            own.assume(ROWS, "")  # Their last bits depend on the processor, so they get a rough hash.
        else:
            pool = source.load_ranks(own, arrange)
            seats = seating.seat(pool.labels, len(pool.labels), list_codes(pool)) if pool.labels else seats
            nodes = seats.nodes  # The rows have been read, and cannot move to other ranks.
        partition = make("partition", NATURAL)
        by_task = np.argsort(pool.task, kind="stable")
        starts = np.searchsorted(pool.task[by_task], np.arange(ranks + 1)).tolist()
        rows = [np.arange(0)] * ranks
        for rank in own.ranks:
            rows[rank] = by_task[starts[rank] : starts[rank + 1]]
        sends_step_count = is_instance_of(method, "dmtl.algorithms.local_steps.fednova_gossip:FedNovaGossip")
        counts_rows = config.stream or sends_step_count
        longest = max(own.ask("number of rows", lambda rank: len(rows[rank]), int)) if counts_rows else 0
    else:
        narrow_source = _keep_stored_type(source, data, config) if collective else None
        has_stored_type = narrow_source is not None
        if collective and collective.delivers and isinstance(source, RTable):
            whole = source.load_together(collective, ranks or _DEFAULT_RANKS, config.seed)
        else:
            whole = (narrow_source or source).load(ranks or _DEFAULT_RANKS, config.seed)
        pool, partition, rows, seats = _divide(whole, data, config, ranks, seating, rank_order != "tasks")
        if rank_order == "tasks":
            nodes = seats.nodes
        else:
            positions = seats.order
        ranks = len(rows)
        longest = max(map(len, rows))
        own = own or (assign_ranks(collective, [*map(len, rows)]) if collective else None)
    has_moved_tasks = positions != sorted(positions)
    if has_moved_tasks and rank_order == "nodes":
        pool = replace(pool, positions=tuple(positions))
    if not seats.order:
        check_unnamed(generator)
    pool = earlier.match_images(earlier.order_features(pool)) if earlier else pool
    task = make("task", config.task or {"name": _default_loss(pool)})
    check_support(describe("task", task)["name"], task, pool, bool(config.stream))
    if is_sparse(pool.x) and (reason := _find_dense_component(config, task, method)):
        pool = replace(pool, x=dense(pool.x, reason))
    components = {"data": data, "partition": partition, "task": task}
    settings = {kind: explicit(kind, component, getattr(config, kind)) for kind, component in components.items()}
    warnings = [*seats.warnings]
    if config.test:
        local = own if local_rows_only else None
        untested = _warn_of_untested_ranks(pool, rows, local, settings["partition"] == NATURAL)
        warnings += untested if config.test_set == "own" else []
        warnings += _warn_of_unlearnt_classes(pool, rows, local)
    return Rows(
        {**settings},
        pool,
        rows,
        task,
        longest,
        warnings,
        own,
        local_rows_only,
        nodes,
        seats.notes,
        has_stored_type,
        has_moved_tasks,
    )


def _adapt(data: Data, config: Config, earlier: EarlierRun | None) -> Data:
    """Return the source with what the run knows of it: the schema of an earlier run, or the loss."""
    if is_instance_of(data, "dmtl.data._images.sources:Images") or is_instance_of(data, "dmtl.data.samples:Samples"):
        return _adapt_images(data, config)
    if not is_instance_of(data, _FILE):
        return data
    from dmtl.data.file import File, continue_schema, read_for_loss  # It loads the readers of all formats.

    # A subclass that loads rows in a way of its own keeps that way.
    if not (isinstance(data, File) and (type(data).load, type(data).load_ranks) == (File.load, File.load_ranks)):
        return data
    if earlier and earlier.schema and data.reading.rules.has_schema:
        return continue_schema(data, earlier.schema, earlier.classes)
    if not config.task:
        return data
    from dmtl.data._images.targets import name_loss

    decides_targets = true_format(config) >= FIRST_FORMAT_WITH_STATED_TARGETS
    return read_for_loss(data, config.task["name"], name_loss(config.task) if decides_targets else "")


def _adapt_images(data: Data, config: Config) -> Data:
    from dmtl.data._images.sources import Images, read_images_for  # Runs on other data need not load these readers.
    from dmtl.data._images.targets import name_loss
    from dmtl.data.samples import Samples, read_samples_for

    if type(data) is Images:
        return read_images_for(data, name_loss(config.task))
    return read_samples_for(data, name_loss(config.task)) if type(data) is Samples else data


def _keep_stored_type(source: Data, data: Data, config: Config) -> Data | None:
    """Return a source that saves memory until the rows are divided, if there is one."""
    # A partition of the user's own may compute with the features.
    is_built_in = type(make("partition", config.partition or NATURAL)).__module__.startswith("dmtl.")
    if not (is_built_in and is_instance_of(data, _FILE)):
        return None
    from dmtl.data.file import keep_stored_type

    return keep_stored_type(source)


def _divide(
    pool: Pool, data: Data, config: Config, ranks: int, seating: Seating, moves_tasks: bool
) -> tuple[Pool, Partition, list[NDArray[np.int64]], Seats]:
    """Return the chosen tasks in the order of the ranks, the partition, the rows of each rank, and the seats."""
    pool = choose_tasks(pool, config.tasks) if config.tasks else pool
    if pool.undivided and not config.partition:
        raise ConfigError(pool.undivided)
    spec = config.partition or (NATURAL if pool.task_count > 1 else {"name": "iid"})
    if is_instance_of(data, _FILE) and len(pool.labels) == 1 and not config.partition and ranks != 1:
        spec, note = _partition_single_task(pool, config, ranks)
        pool = replace(pool, notes=(note, *pool.notes))
    seats = Seats([])
    if spec == NATURAL:
        ranks = ranks or pool.task_count
        if pool.labels and not getattr(data, "by_type", False):
            seats = seating.seat(pool.labels, ranks, list_codes(pool))
            pool = reordered(pool, seats.order) if moves_tasks else pool
        check_count(pool.task_count, ranks)
    partition = make("partition", spec)
    return pool, partition, partition.assign(pool, ranks or _DEFAULT_RANKS, config.seed), seats


def _partition_single_task(pool: Pool, config: Config, ranks: int) -> tuple[Spec, str]:
    """Return the default partition of a table with one task, and a note that explains it.

    Its rows are divided at random, unless they are too few for the default number of ranks.
    """
    subject = f"the data have one task, {pool.labels[0]!r}"
    # Test rows can be drawn only on a rank with two groups of rows.
    needed = _DEFAULT_RANKS + 1 if config.test and pool.test is None else _DEFAULT_RANKS
    if not ranks and len(np.unique(pool.group)) < needed:
        return NATURAL, f"{subject}, with too few rows to divide, so one rank learns alone"
    return {"name": "iid"}, (
        f"{subject}, whose rows are divided at random among {ranks or _DEFAULT_RANKS} ranks; for one model of "
        f"that task, run one rank with --partition natural"
    )


def _default_loss(pool: Pool) -> str:
    if pool.exposure is not None:
        return "poisson"
    return {0: "least-squares", 2: "logistic"}.get(pool.classes, "softmax")


def _find_dense_component(config: Config, task: TaskSettings, method: Method) -> str:
    """Return the name of the first component that needs dense rows, or an empty string if none does."""
    specs = [("features", config.features), ("shift", config.shift)]
    for kind, spec in [*specs, *(("poison", group.poison) for group in config.byzantine)]:
        if spec:
            return f"{kind} {spec['name']!r}"
    if not task.takes_sparse:
        return f"task {describe('task', task)['name']!r}"
    return f"method {config.algorithm['name']!r}" if method.needs & Needs.DUAL else ""


def _generates_separately(data: Data, config: Config, ranks: int) -> bool:
    """Return whether a process gains by generating only its own tasks."""
    if type(data) is not Synthetic or config.tasks or config.format < FIRST_FORMAT_WITH_TASK_DIGESTS:
        return False
    count = data.tasks or ranks
    return count > 1 and count * data.rows * data.features > _FEW_NUMBERS


def _can_read_separately(config: Config) -> bool:
    """Return whether the settings let each process do with its own rows."""
    attacks = [optional("attack", group.attack) for group in config.byzantine]
    poisons = [optional("poison", group.poison) for group in config.byzantine]
    if config.test_set == "common":
        return False
    # An omniscient attack, or a poison that copies another rank's rows, needs all rows in its process.
    omniscient = any(isinstance(part, Omniscient) for attack in attacks if attack for part in parts(attack))
    copying = any(type(poison).source is not Poison.source for poison in poisons if poison)
    return config.partition in (None, NATURAL) and not (omniscient or copying)


def _warn_of_untested_ranks(
    pool: Pool, rows: list[NDArray[np.int64]], own: OwnRanks | None, natural: bool
) -> list[str]:
    """Return a warning that names the ranks without test rows; raise ConfigError if no rank has any."""

    def has_test_rows(rank: int) -> bool:
        if pool.test is not None:
            return bool(pool.test[rows[rank]].any())
        groups = pool.group[rows[rank]]
        return bool((groups != groups[:1]).any())

    tested = own.ask("test rows", has_test_rows, bool) if own else [*map(has_test_rows, range(len(rows)))]
    untested = [rank for rank, has_rows in enumerate(tested) if not has_rows]
    if len(untested) == len(rows):
        raise ConfigError("no rank has rows to test on. Give more groups of rows, or train on all rows: --test 0.")
    names = list_names(pool.labels[rank] if natural and pool.labels else f"rank {rank}" for rank in untested)
    return [f"tasks without rows to test on are trained, and are in no test error: {names}."] if untested else []


def _warn_of_unlearnt_classes(pool: Pool, rows: list[NDArray[np.int64]], own: OwnRanks | None) -> list[str]:
    """Return a warning for each class that occurs in test rows and in no training rows.

    With ``own``, the pool has only the rows of these ranks, and the other processes are asked for their classes.
    """
    if (test := pool.test) is None or not pool.classes:
        return []

    def classes(rank: int) -> tuple[list[int], list[int]]:
        if len(rows[rank]) < pool.min_count:
            return [], []
        y = pool.y[rows[rank]].astype(np.int64)
        tested = test[rows[rank]]
        return np.unique(y[~tested]).tolist(), np.unique(y[tested]).tolist()

    by_rank = own.ask("classes", classes, tuple[list[int], list[int]]) if own else [*map(classes, range(len(rows)))]
    warnings = list[str]()
    for kind in sorted(set(range(pool.classes)).difference(*(learnt for learnt, _ in by_rank))):
        if ranks := sum(kind in tested for _, tested in by_rank):
            name = pool.kinds[kind] if pool.kinds else str(kind)
            rank_count = "1 rank" if ranks == 1 else f"{ranks} ranks"
            warnings.append(f"class {name!r} is in the test rows of {rank_count} and in nobody's training rows.")
    return warnings
