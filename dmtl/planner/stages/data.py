"""The data stage of a plan: the rows that this process reads, the rank of each row, and the loss on them.

A pool is a table of rows with the task of each row, and a partition divides its rows among the ranks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from dmtl.attacks.omniscient import Omniscient, walk_attacks
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Method, Needs
from dmtl.data._auto_features import AutoFeatures
from dmtl.data._shared_rows import can_share_groups, have_common_hash, sketch_rows
from dmtl.data.collective import ROWS, Collective, OwnRanks
from dmtl.data.partition import check_task_count
from dmtl.data.pool import Data, Partition, Poison, Pool
from dmtl.data.sparse import get_stored_entries, is_sparse, to_dense
from dmtl.data.split import choose_tasks, explain_tasks, parse_tasks, reorder_tasks
from dmtl.data.synthetic import Synthetic
from dmtl.disclosure.exposure import count_all_units
from dmtl.inputs.declarations import EntryPoint, list_refused_settings
from dmtl.inputs.text import quote_names
from dmtl.network.generators.common import GraphGenerator, renumber_nodes
from dmtl.network.weights import Graph, Links, to_links
from dmtl.planner.common.placement import agree_on_placement
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.planner.stages.seating import Seating, Seats, list_codes
from dmtl.settings.config import Config
from dmtl.settings.specs import Spec, complete_spec, describe_as_spec, make_from_spec, make_optional
from dmtl.tasks._row_values import check_row_value_support

if TYPE_CHECKING:
    from dmtl.planner.common.earlier_run import EarlierRun

NATURAL = {"name": "natural"}
"""The partition that gives each rank one task."""
_FILE = "dmtl.data.file:File"
_DEFAULT_RANKS = 8
"""The number of ranks if neither the settings nor the tasks of the data decide it."""
_MAX_SMALL_DATA_SIZE = 2**16
"""Up to this number of synthetic values, generating all is faster than a collective exchange between processes."""
_ROW_SETTINGS = list_refused_settings(EntryPoint.TASKS)
"""The settings that need access to rows, which user-built tasks do not provide."""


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
    """The node of each rank, if the ranks follow the tasks and the nodes have a different order."""
    notes: Sequence[str] = ()
    has_stored_type: bool = False
    """Whether the features may still have the dtype of their file. ``keep_own_rows`` converts them."""
    has_moved_tasks: bool = False
    """Whether the tasks have been reordered to match the nodes."""


class GivenTasks(TaskSettings):
    """Tasks that the user has built, one for each rank."""

    def __init__(self, tasks: Sequence[Task]) -> None:
        self.tasks = tasks

    def build(self, data: int) -> Task:
        """Return the task of the rank ``data``."""
        return self.tasks[data]


def make_placeholder_rows(config: Config, tasks: Sequence[Task]) -> Rows:
    """Return placeholder rows for the user's tasks. Raises CompatibilityError if a setting needs real rows."""
    defaults = Config()
    row_settings = [key for key in _ROW_SETTINGS if getattr(config, key) != getattr(defaults, key)]
    row_settings += ["poison" for group in config.byzantine if group.poison]
    if row_settings:
        raise CompatibilityError(
            f"{row_settings[0]} needs the rows, and these tasks are built already. Leave it out, or give data in their "
            f"place."
        )
    task_indices = np.arange(len(tasks))
    pool = Pool(np.zeros((len(tasks), 0)), np.zeros(len(tasks)), task_indices, task_indices)
    return Rows(
        {"data": {"name": "tasks"}, "partition": NATURAL}, pool, [*task_indices[:, None]], GivenTasks(tasks), 0, []
    )


def read_rows(
    config: Config,
    method: Method,
    ranks: int,
    make_graph: Callable[[int], Graph],
    generator: GraphGenerator,
    collective: Collective | None,
    rank_order: str,
    first_reading: OwnRanks | None = None,
) -> Rows:
    """Read the rows of this process, assign them to ranks, and choose the loss.

    With ``ranks`` 0 there is a rank for each task, or 8 ranks if the rows are divided in another way. ``make_graph``
    makes the graph of the ``generator`` for a number of ranks. ``collective`` connects the processes of a job, each
    of which reads only its own rows if it can, unless a ``first_reading`` has shown that it needs the whole table.
    """
    data: Data = make_from_spec("data", config.data)
    if collective:
        is_exchanged = collective.size > 1 and (data.own or data.splits)
        collective.has_epsilon = has_epsilon(config.algorithm) and is_exchanged and not config.force
    earlier_run = None
    if config.start_from:
        from dmtl.planner.common.earlier_run import EarlierRun  # Other runs need not load it.

        earlier_run = EarlierRun(config.start_from)
    source = _adapt_source(data, config, earlier_run)
    assigner = Seating(generator, make_graph, config.seed, data.own or source.own)
    assignment = Seats([])
    nodes: list[int] = []
    positions: list[int] = []
    task_notes: list[str] = []

    def order_labels(names: tuple[str, ...]) -> list[str]:
        """Return the names of the selected tasks that have rows, in the order of the ranks."""
        labels = [names[index] for index in parse_tasks(config.tasks, names, len(names))] if config.tasks else [*names]
        task_notes[:] = explain_tasks(config.tasks, names)
        labels = [label for label in labels if not (collective and label in collective.empty_tasks)]
        order = assigner.assign_tasks(labels, ranks, None).order
        if rank_order == "tasks":
            return labels
        positions[:] = order
        return [labels[index] for index in order]

    def predict_links() -> Links:
        """Return the links that the ranks are expected to have, by which they are placed in processes."""
        # A wrong prediction only puts more neighbours into different processes.
        is_predictable = rank_order == "tasks" and not (assignment.order or config.tasks)
        order = assigner.predict_nodes(ranks) if is_predictable else nodes
        return to_links(renumber_nodes(make_graph(ranks), order) if order else make_graph(ranks))

    def assign_ranks(collective: Collective, rows: Sequence[int]) -> OwnRanks:
        return OwnRanks(collective, agree_on_placement(config, rows, predict_links, collective))

    is_generated = _is_generated_separately(data, config, ranks)
    if collective and is_generated:
        check_task_count(cast(Synthetic, data).tasks or ranks, ranks)
    is_separable = (data.splits or is_generated) and _can_read_separately(config) and not first_reading
    # The numbers of rows are unknown until they are read, so all ranks count as equally large.
    own_ranks = assign_ranks(collective, [1] * ranks) if collective and is_separable else None
    local_rows_only = bool(own_ranks)
    has_stored_type = False
    if own_ranks:
        if is_generated:
            pool = cast(Synthetic, data).draw_tasks(own_ranks.ranks, ranks, config.seed)
            own_ranks.has_whole_table = True
            # Generated rows differ in their last bits between processors, so they get a rough hash.
            own_ranks.assume(ROWS, "")
        else:
            pool = source.load_ranks(own_ranks, order_labels)
            if own_ranks.is_private:
                _check_private_rows(config, pool)
            assignment = (
                assigner.assign_tasks(pool.labels, len(pool.labels), list_codes(pool)) if pool.labels else assignment
            )
            nodes = assignment.nodes  # The rows have been read, and cannot move to other ranks.
        partition = make_from_spec("partition", NATURAL)
        rows_by_task = np.argsort(pool.task, kind="stable")
        starts = np.searchsorted(pool.task[rows_by_task], np.arange(ranks + 1)).tolist()
        rows = [np.arange(0)] * ranks
        for rank in own_ranks.ranks:
            rows[rank] = rows_by_task[starts[rank] : starts[rank + 1]]
        if _may_share_groups(pool, rows, own_ranks):
            return read_rows(config, method, ranks, make_graph, generator, collective, rank_order, own_ranks)
        sends_step_count = is_instance_of(method, "dmtl.algorithms.local_steps.fednova_gossip:FedNovaGossip")
        needs_row_count = config.stream or sends_step_count
        max_rows = max(own_ranks.ask("number of rows", lambda rank: len(rows[rank]), int)) if needs_row_count else 0
    else:
        narrow_source = _make_narrow_source(source, data, config) if collective else None
        has_stored_type = narrow_source is not None
        if collective and collective.delivers and is_instance_of(source, "dmtl.data._r_tables:RTable"):
            full_pool = cast(Any, source).load_together(collective, ranks or _DEFAULT_RANKS, config.seed)
        else:
            full_pool = (narrow_source or source).load(ranks or _DEFAULT_RANKS, config.seed)
        pool, partition, rows, assignment = _divide_pool(
            full_pool, data, config, ranks, assigner, rank_order != "tasks"
        )
        task_notes[:] = explain_tasks(config.tasks, full_pool.labels)
        if rank_order == "tasks":
            nodes = assignment.nodes
        else:
            positions = assignment.order
        ranks = len(rows)
        max_rows = max(map(len, rows))
        own_ranks = assign_ranks(collective, [*map(len, rows)]) if collective else None
        if own_ranks and first_reading:
            own_ranks.keep_answers(first_reading)
    has_moved_tasks = positions != sorted(positions)
    if has_moved_tasks and rank_order == "nodes":
        pool = replace(pool, positions=tuple(positions))
    pool = earlier_run.match_images(earlier_run.order_features(pool)) if earlier_run else pool
    task = make_from_spec("task", config.task or {"name": _choose_default_loss(pool)})
    check_row_value_support(describe_as_spec("task", task)["name"], task, pool, bool(config.stream))
    if is_sparse(pool.x) and (reason := _find_dense_component(config, task, method)):
        pool = replace(pool, x=to_dense(pool.x, reason))
    components = {"data": data, "partition": partition, "task": task}
    settings = {kind: complete_spec(kind, component, getattr(config, kind)) for kind, component in components.items()}
    warnings = [*assignment.warnings]
    if config.test:
        local_ranks = own_ranks if local_rows_only else None
        untested_warnings = _warn_of_untested_ranks(pool, rows, local_ranks, settings["partition"] == NATURAL)
        warnings += untested_warnings if config.test_set == "own" else []
        warnings += _warn_of_unlearnt_classes(pool, rows, local_ranks)
    return Rows(
        {**settings},
        pool,
        rows,
        task,
        max_rows,
        warnings,
        own_ranks,
        local_rows_only,
        nodes,
        (*task_notes, *assignment.notes),
        has_stored_type,
        has_moved_tasks,
    )


def _adapt_source(data: Data, config: Config, earlier_run: EarlierRun | None) -> Data:
    """Return the data source, adapted to the schema of an earlier run or to the loss of this run.

    Only the built-in sources of files, images and samples are adapted. Any other is returned unchanged.
    """
    if is_instance_of(data, "dmtl.data._images.sources:Images") or is_instance_of(data, "dmtl.data.samples:Samples"):
        return _adapt_image_source(data, config)
    if not is_instance_of(data, _FILE):
        return data
    from dmtl.data.file import File, adapt_file_to_loss, adapt_file_to_schema  # It loads the readers of all formats.

    # A subclass that overrides the loading of rows is left unchanged.
    if not (isinstance(data, File) and (type(data).load, type(data).load_ranks) == (File.load, File.load_ranks)):
        return data
    if earlier_run and earlier_run.schema and data.reading.rules.has_schema:
        return adapt_file_to_schema(data, earlier_run.schema, earlier_run.classes)
    if not config.task:
        return data
    from dmtl.data._images.targets import get_loss_name

    loss = get_loss_name(config.task)
    return adapt_file_to_loss(data, config.task["name"], loss)


def _adapt_image_source(data: Data, config: Config) -> Data:
    """Return a built-in source of images or samples, adapted to the loss. A subclass is returned unchanged."""
    from dmtl.data._images.sources import (  # Runs on other data need not load these readers.
        Images,
        adapt_images_to_loss,
    )
    from dmtl.data._images.targets import get_loss_name
    from dmtl.data.samples import Samples, SamplesForLoss

    if type(data) is Images:
        return adapt_images_to_loss(data, get_loss_name(config.task))
    return SamplesForLoss(data, get_loss_name(config.task)) if type(data) is Samples else data


def _make_narrow_source(source: Data, data: Data, config: Config) -> Data | None:
    """Return a source that keeps the file's dtype to save memory until the rows are divided.

    The result is None unless the data come from a file and the partition is a built-in one.
    """
    # A user-defined partition may compute with the features, and so needs double precision.
    is_built_in = type(make_from_spec("partition", config.partition or NATURAL)).__module__.startswith("dmtl.")
    if not (is_built_in and is_instance_of(data, _FILE)):
        return None
    from dmtl.data.file import keep_stored_type

    return keep_stored_type(source)


def _divide_pool(
    pool: Pool, data: Data, config: Config, ranks: int, assigner: Seating, moves_tasks: bool
) -> tuple[Pool, Partition, list[NDArray[np.int64]], Seats]:
    """Select the requested tasks, and divide their rows among the ranks.

    Returns the pool, the partition, the row indices of each rank, and the assignment of tasks to nodes. With
    ``moves_tasks``, the tasks of the pool are reordered to match the nodes.
    """
    pool = choose_tasks(pool, config.tasks) if config.tasks else pool
    if pool.undivided and not config.partition:
        raise ConfigError(pool.undivided)
    spec = config.partition or (NATURAL if pool.task_count > 1 else {"name": "iid"})
    if is_instance_of(data, _FILE) and len(pool.labels) == 1 and not config.partition and ranks != 1:
        spec, note = _partition_single_task(pool, config, ranks)
        pool = replace(pool, notes=(note, *pool.notes))
    assignment = Seats([])
    if spec == NATURAL:
        ranks = ranks or pool.task_count
        if pool.labels and not getattr(data, "by_type", False):
            assignment = assigner.assign_tasks(pool.labels, ranks, list_codes(pool))
            pool = reorder_tasks(pool, assignment.order) if moves_tasks else pool
        check_task_count(pool.task_count, ranks)
    partition = make_from_spec("partition", spec)
    return pool, partition, partition.assign(pool, ranks or _DEFAULT_RANKS, config.seed), assignment


def _partition_single_task(pool: Pool, config: Config, ranks: int) -> tuple[Spec, str]:
    """Return the default partition of a table with one task, and a note that explains it.

    Its rows are divided at random, unless they are too few for the default number of ranks.
    """
    subject = f"the data have one task, {pool.labels[0]!r}"
    # Test rows can be drawn only on a rank with two groups of rows.
    min_groups = _DEFAULT_RANKS + 1 if config.test and pool.test is None else _DEFAULT_RANKS
    if not ranks and len(np.unique(pool.group)) < min_groups:
        return NATURAL, f"{subject}, with too few rows to divide, so one rank learns alone"
    return {"name": "iid"}, (
        f"{subject}, whose rows are divided at random among {ranks or _DEFAULT_RANKS} ranks; for one model of "
        f"that task, run one rank with --partition natural"
    )


def _choose_default_loss(pool: Pool) -> str:
    """Return 'poisson' for data with an exposure, or else the name of the loss for the number of classes."""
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
        return f"task {describe_as_spec('task', task)['name']!r}"
    return f"method {config.algorithm['name']!r}" if method.needs & Needs.DUAL else ""


def _is_generated_separately(data: Data, config: Config, ranks: int) -> bool:
    """Return whether each process generates only its own tasks, as it does for large synthetic data sets."""
    if type(data) is not Synthetic or config.tasks:
        return False
    count = data.tasks or ranks
    return count > 1 and count * data.rows * data.features > _MAX_SMALL_DATA_SIZE


def _can_read_separately(config: Config) -> bool:
    """Return whether the settings allow each process to read only its own rows."""
    attacks = [make_optional("attack", group.attack) for group in config.byzantine]
    poisons = [make_optional("poison", group.poison) for group in config.byzantine]
    if config.test_set == "common":
        return False
    # An omniscient attack, or a poison that copies another rank's rows, needs all rows in its process.
    is_omniscient = any(isinstance(part, Omniscient) for attack in attacks if attack for part in walk_attacks(attack))
    copies_rows = any(type(poison).source is not Poison.source for poison in poisons if poison)
    return config.partition in (None, NATURAL) and not (is_omniscient or copies_rows)


def _may_share_groups(pool: Pool, rows: Sequence[NDArray[np.int64]], own_ranks: OwnRanks) -> bool:
    """Return whether tasks of a table that every process can read may measure the same groups. It is collective."""
    if not (can_share_groups(pool) and own_ranks.has_whole_table):
        return False
    return have_common_hash(own_ranks.ask("sketch of the rows", lambda rank: sketch_rows(pool, rows[rank]), list[int]))


def _warn_of_untested_ranks(
    pool: Pool, rows: list[NDArray[np.int64]], own_ranks: OwnRanks | None, is_natural: bool
) -> list[str]:
    """Return a warning that names the ranks without test rows; raise ConfigError if no rank has any."""

    def has_test_rows(rank: int) -> bool:
        if pool.test is not None:
            return bool(pool.test[rows[rank]].any())
        groups = pool.group[rows[rank]]
        return bool((groups != groups[:1]).any())

    test_flags = (
        own_ranks.ask("test rows", has_test_rows, bool) if own_ranks else [*map(has_test_rows, range(len(rows)))]
    )
    untested_ranks = [rank for rank, has_rows in enumerate(test_flags) if not has_rows]
    if len(untested_ranks) == len(rows):
        raise ConfigError("no rank has rows to test on. Give more groups of rows, or train on all rows: --test 0.")
    names = quote_names(pool.labels[rank] if is_natural and pool.labels else f"rank {rank}" for rank in untested_ranks)
    return [f"tasks without rows to test on are trained, and are in no test error: {names}."] if untested_ranks else []


def _warn_of_unlearnt_classes(pool: Pool, rows: list[NDArray[np.int64]], own_ranks: OwnRanks | None) -> list[str]:
    """Return a warning for each class that the data's own test rows have, and no rank's training rows.

    If ``own_ranks`` is given, the pool has only the rows of these ranks, and the other processes are asked for their
    classes.
    """
    if (is_test := pool.test) is None or not pool.classes:
        return []

    def list_classes(rank: int) -> tuple[list[int], list[int]]:
        if count_all_units(pool.get_stated_groups(rows[rank]), len(rows[rank])) < pool.min_count:
            return [], []
        y = pool.y[rows[rank]].astype(np.int64)
        is_test_row = is_test[rows[rank]]
        return np.unique(y[~is_test_row]).tolist(), np.unique(y[is_test_row]).tolist()

    classes_by_rank = (
        own_ranks.ask("classes", list_classes, tuple[list[int], list[int]])
        if own_ranks
        else [*map(list_classes, range(len(rows)))]
    )
    warnings = list[str]()
    for class_index in sorted(
        set(range(pool.classes)).difference(*(training_classes for training_classes, _ in classes_by_rank))
    ):
        if affected_count := sum(class_index in test_classes for _, test_classes in classes_by_rank):
            name = pool.kinds[class_index] if pool.kinds else str(class_index)
            rank_count = "1 rank" if affected_count == 1 else f"{affected_count} ranks"
            warnings.append(f"class {name!r} is in the test rows of {rank_count} and in nobody's training rows.")
    return warnings


def _check_private_rows(config: Config, pool: Pool) -> None:
    """Raise CompatibilityError if the preprocessing of a real site's rows would need their exact statistics."""
    if {config.standardise, config.targets} & {"common", "pooled"}:
        cause = "a common scale sends exact means and variances"
        remedy = "Scale the columns by public numbers, and leave out --standardise and --targets."
    elif isinstance(make_optional("features", config.features), AutoFeatures):
        cause, remedy = "--features auto sends quantiles", "Leave it out."
    elif np.isnan(get_stored_entries(pool.x)).any():
        cause, remedy = "gaps are filled from exact means", "Fill them with public numbers, or leave out their rows."
    else:
        return
    raise CompatibilityError(
        f"this run is not private despite its epsilon, because {cause}. {remedy} With --force it runs without privacy."
    )
