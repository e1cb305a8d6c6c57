"""Former import paths. Importing one returns the very module object that has replaced it.

A module that moves gets one line in ``MOVED``. The modules of a moved package move with it and keep their names. A
successor may itself have moved since, so earlier lines stay. If a former path comes into use again, delete its line.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from dmtl.legacy import warn_deprecated
from dmtl.legacy._names import FORMER_NAMES, FormerNamesLoader, add_former_names

__all__ = ["MOVED", "MOVED_NAMES", "install_finder", "resolve_module_path"]


def _map_to_private(package: str, names: str) -> dict[str, str]:
    """Return the entries of ``MOVED`` for modules whose names have gained a leading underscore."""
    return {f"{package}.{name}": f"{package}._{name}" for name in names.split()}


def _map_to_package(package: str, successor: str, names: str) -> dict[str, str]:
    """Return the entries of ``MOVED`` for modules that have moved to the package ``successor``."""
    return {f"{package}.{name}": f"{successor}.{name}" for name in names.split()}


def _map_to_public(package: str, successor: str, names: str) -> dict[str, str]:
    """Return the entries of ``MOVED`` for modules that have lost their underscore and are now in ``successor``."""
    return {f"{package}._{name}": f"{successor}.{name}" for name in names.split()}


MOVED = {
    "agreement": "network.guarantees",
    "algorithms._mixed": "algorithms._auto.mixed",
    "algorithms.bayes": "algorithms._auto.wide",
    **_map_to_package("algorithms.coupled", "algorithms._auto.networks", "_median_pull _pull_checks _validated_pull"),
    "algorithms.steepness": "algorithms._smoothness",
    "attacks.case": "attacks._omniscient",
    "attacks.hearsay": "attacks._received",
    "attacks.settings": "attacks._checks",
    "attacks.told": "attacks._omniscient",
    "attacks.victims": "attacks._directions",
    "build": "experiment.plan",
    "capabilities.methods": "capabilities",
    "capabilities.others": "capabilities",
    "capabilities.tasks": "capabilities",
    "changing": "network.time_varying._changing_graph",
    "checkpoints": "results.checkpoints",
    "commands": "cli",
    "commands.manual": "cli.show",
    "commands.slurm": "cli.batch",
    "compressors": "network.compressors",
    "config": "experiment.config",
    "consensus": "algorithms.consensus",
    "consensus.chart": "legacy.components",
    "data.skews": "data.partition",
    "data.wrong_task": "data.poison",
    "errors": "core.errors",
    "graphs": "network.generators",
    "lifts": "algorithms.lifts",
    "lifts.bordered": "algorithms.lifts.matrix",
    "lifts.whole": "algorithms.lifts.vector",
    "links": "network.conditions",
    "mailbox": "core.mailbox",
    "memory": "runtime.memory",
    "mixer": "core.mixing",
    "node": "core.node",
    "own": "experiment.user_code",
    "penalties": "algorithms.penalties",
    "pieces": "experiment.registry",
    "progress": "runtime.progress",
    "recorder": "results.recorder",
    "registry": "experiment.registry",
    "report": "results.report",
    "report.heat": "results.report.heat_map",
    "report.matrices": "results.report.trust_matrices",
    "report.reading": "results.report.reader",
    "report.strips": "results.report.trust_history",
    "report.text": "cli.report",
    "report.words": "results.report.formatting",
    "resume": "results.checkpoints",
    "rng": "core.random",
    "robustness": "network.robustness",
    "runner": "legacy.drivers",
    "schedules": "core.schedules",
    "session": "runtime.mpi_run",
    "simulation": "runtime.local_run",
    "simulator": "legacy.drivers",
    "specs": "experiment.specs",
    "sums": "tasks._rows",
    "time_varying": "network.time_varying",
    "topology": "network.topology",
    "transports": "runtime.mpi",
    "transports.agree": "runtime.mpi.handshake",
    "transports.ending": "runtime.mpi.shutdown",
    "transports.group": "runtime.mpi.requests",
    "transports.late": "runtime.mpi.pacing",
    "transports.letters": "runtime.mpi.remote",
    "transports.loss": "runtime.mpi.failures",
    "transports.mpi": "runtime.mpi.world",
    "transports.slots": "runtime.mpi.seqlock",
    "verdicts": "core.message_status",
    "virtual": "runtime.simulated_async",
    "wire": "core.channel",
    **_map_to_private(
        "algorithms", "ball bipartition certified coordinate_ascent division drom_exact drom_gossip drom_local"
    ),
    **_map_to_private("algorithms", "dual_averaging edge_weights engines factorised forms lasso lifted"),
    **_map_to_private(
        "algorithms", "mgda_exact mgda_neighbours min_norm mixture normalisers peers personal power precision"
    ),
    **_map_to_private("algorithms", "privacy refit relation replicated reputation sketch streamed"),
    **_map_to_private("commands", "console costs diagnosis docstrings drawing programs resilience rules"),
    **_map_to_private("compressors", "numbers"),
    **_map_to_private("graphs", "common"),
    **_map_to_private("penalties", "checks gap momentum penalty symmetric"),
    **_map_to_private("screens", "distances farthest gram judging nearest ordering"),
    "screens.networks": "core._sorting_networks",
    **_map_to_private("tasks", "network"),
    "algorithms._local_steps": "algorithms.local_steps.steps",
    "algorithms._peers": "algorithms.coupled._last_messages",
    "cli.launch": "cli.hosts",
    "core.piece": "core._component",
    "core.same_bits": "core._batched.same_bits",
    "core.spent": "core._donation",
    "core.stacked": "core._batched.values",
    "core.stacked_functions": "core._batched.functions",
    "core.stacked_task": "core._batched.task",
    "data._seat": "data.collective",
    "experiment.bounds": "experiment._defence.bounds",
    "peer.files": "peer.spawn",
    "peer.launch": "peer.local_mpi",
    "runtime.api": "api.simulate",
    "runtime.launch": "cli.start",
    "runtime.local_run": "runtime.local.backend",
    "runtime.mpi.council": "runtime.mpi.collective",
    "runtime.mpi.trace": "runtime.links.trace",
    "runtime.mpi.watch": "runtime.mpi.watchdog",
    "runtime.mpi_run": "runtime.mpi.backend",
    "runtime.processes": "runtime.local.forked",
    "runtime.stacks": "runtime._node_batches",
    "runtime.tcp_run": "runtime.tcp.backend",
    "tasks._network": "tasks._torch_model",
    "tasks.newton": "core._newton",
    **_map_to_package("algorithms", "algorithms.coupled", "_couplings _edge_weights _privacy amtl collaborative"),
    **_map_to_package("algorithms", "algorithms.coupled", "coordinate_descent cross_stitch dada laplacian"),
    **_map_to_package(
        "algorithms", "algorithms.coupled", "laplacian_diffusion local many_task_hierarchy model_propagation"
    ),
    **_map_to_package("algorithms", "algorithms.coupled", "network_lasso relationship_network"),
    **_map_to_package("algorithms", "algorithms.local_steps", "apfl ditto dpfl fedala fedavg_gossip fednova_gossip"),
    **_map_to_package(
        "algorithms", "algorithms.local_steps", "fedprox_gossip gt_adam local_gossip local_tracking pfedme"
    ),
    **_map_to_package("algorithms", "algorithms.local_steps", "scaffold_gossip"),
    **_map_to_package("algorithms", "algorithms.mixtures", "_bipartition _division clustered_fl fedem fedspd ifca"),
    **_map_to_package(
        "algorithms", "algorithms.one_model", "_capped_admm _consensus_solver dadmm diffusion exact_diffusion"
    ),
    **_map_to_package(
        "algorithms", "algorithms.one_model", "gradient_tracking nids pairwise_gossip pdmm proximal_extra"
    ),
    **_map_to_package("algorithms", "algorithms.online", "_cautious _drom_exact _drom_gossip _drom_local _drom_sums"),
    **_map_to_package("algorithms", "algorithms.online", "_dual_averaging _relation _reputation dmtc dmtc_joint drom"),
    **_map_to_package("algorithms", "algorithms.online", "resilient_mtl"),
    **_map_to_package(
        "algorithms", "algorithms.regularised", "_coordinate_ascent _engines _factorised _lasso _precision"
    ),
    **_map_to_package(
        "algorithms", "algorithms.regularised", "_replicated central central_pnopt central_sparsa clustered"
    ),
    **_map_to_package("algorithms", "algorithms.regularised", "dinuzzo dirty dmtrl dsml frank_wolfe joint_sparse"),
    **_map_to_package(
        "algorithms", "algorithms.regularised", "mean_regularised mocha pmtl pursuit relationship robust_mtl"
    ),
    **_map_to_package("algorithms", "algorithms.regularised", "shared_subspace smtl trace_norm"),
    **_map_to_package("algorithms", "algorithms.task_weights", "_gram_weighted _mgda_exact _mgda_neighbours _min_norm"),
    **_map_to_package(
        "algorithms", "algorithms.task_weights", "_normalisers _sketch aligned_mtl cagrad famo mgda nash_mtl"
    ),
    **_map_to_package("algorithms", "algorithms.task_weights", "uncertainty_weighted upgrad"),
    **_map_to_package(
        "attacks", "attacks.malformed", "_malformed flood mute oversize side_channel truncate wrong_type"
    ),
    **_map_to_package("core", "_inputs", "cells files text"),
    **_map_to_package("peer", "peer._checkpoints", "archive member parts saved"),
    **_map_to_package("peer", "peer._exchange", "records states weights"),
    **_map_to_package("peer", "peer._tensors", "arrays judging names"),
    **_map_to_package("peer", "peer._training", "averages hooks optimizers rounds sharing starts"),
    "peer.greetings": "peer._exchange.handshake",
    "peer.lanes": "peer._exchange.channels",
    "peer.meetings": "peer._exchange.scheduler",
    "peer.turns": "peer._exchange.backend",
    **_map_to_package("experiment", "formats", "host_files"),
    "results.signature": "experiment._stored_code",
    "experiment.ahead": "experiment._caches",
    "experiment.network": "experiment.nodes",
    **_map_to_package("runtime", "api", "estimators"),
    **_map_to_package("runtime", "runtime.local", "simulated_async"),
    **_map_to_package("runtime.mpi", "runtime.links", "failures pacing timing"),
    **_map_to_package("runtime.tcp", "runtime.links", "arrivals edges link"),
    **_map_to_public("algorithms", "algorithms.common", "ball forces power recentred refit slopes smoothness"),
    **_map_to_public("algorithms", "algorithms.lifts", "lifted"),
    **_map_to_public("algorithms", "algorithms.local_steps", "outer"),
    **_map_to_public("algorithms", "algorithms.mixtures", "mixture"),
    **_map_to_public("algorithms", "algorithms.regularised", "forms"),
    **_map_to_public("algorithms", "algorithms.wrappers", "certified personal streamed tuned until wrapped"),
    **_map_to_public(
        "algorithms.penalties", "algorithms.penalties", "checks duals gap gathered intercepts momentum penalty"
    ),
    **_map_to_public("algorithms.penalties", "algorithms.penalties", "symmetric"),
    **_map_to_public("attacks", "attacks", "minimisers omniscient"),
    **_map_to_public("data", "data", "optional pool scale sparse split"),
    "data._cells": "data.tables.features",
    "data._table": "data.tables.table",
    "data.table": "data.tables.table",
    **_map_to_public("network.generators", "network.generators", "common"),
    **_map_to_public("network.time_varying", "network.time_varying", "changing_graph"),
    **_map_to_public("screens", "screens", "piped"),
    **_map_to_public("tasks", "tasks", "linear newton rows"),
    **_map_to_package("results", "results._model", "model_file new_rows onnx_file trained"),
    **_map_to_public(
        "results", "results._model", "adapt class_scores contrasts curves effects evaluate fit_record flagged"
    ),
    **_map_to_public("results", "results._model", "intervals model_choice new_tasks summarise summary summary_display"),
    "study.published._transformer": "study.published._character_model",
    "algorithms._auto": "algorithms",
    "algorithms._auto.alone": "algorithms._alone",
    "algorithms._auto.mixed": "algorithms._mixed_model",
    "algorithms._auto.networks": "algorithms._median_pull",
    "algorithms._auto.wide": "algorithms._empirical_bayes",
    "algorithms._empirical_bayes.empirical_bayes": "algorithms._empirical_bayes.method",
    "algorithms._median_pull._median_pull": "algorithms._median_pull.method",
    **_map_to_public(
        "algorithms._empirical_bayes", "algorithms._empirical_bayes", "averaging candidates common_part hedging"
    ),
    **_map_to_public(
        "algorithms._empirical_bayes", "algorithms._empirical_bayes", "judging numbers posterior records rows"
    ),
    **_map_to_public("algorithms._empirical_bayes", "algorithms._empirical_bayes", "sealed spectrum unseen votes"),
    **_map_to_public("algorithms._median_pull", "algorithms._median_pull", "probe pull_checks record validated_pull"),
    **_map_to_public("algorithms._mixed_model", "algorithms._mixed_model", "relay shared_folds"),
    **_map_to_public(
        "experiment", "experiment._planner", "decisions evaluations images inferences personalising rank_order"
    ),
    **_map_to_public("experiment", "experiment._planner", "rounds scales situation"),
}
"""The successor of each former module path. Both paths omit the prefix ``dmtl.``."""

MOVED_NAMES = {
    "attacks.case": {"Case": "attacks.omniscient:Knowledge"},
    "agreement": {"Ground": "network.guarantees:HonestGraph"},
    "build": {"Lie": "experiment.plan:Byzantine"},
    "changing": {"Changing": "network.time_varying.changing_graph:ChangingGraph"},
    "config": {"Liars": "experiment.config:ByzantineGroup"},
    "mailbox": {
        "nothing": "core.mailbox:make_silence_marker",
        "replaced": "core.mailbox:apply_delays",
        "seen": "core.mailbox:make_inbox",
    },
    "topology": {
        "hears": "network.weights:build_adjacency_matrix",
        **{name: f"network.weights:{name}" for name in ("laplacian", "max_degree", "metropolis", "uniform")},
    },
    "verdicts": {"Why": "core.message_status:Status"},
    "data._seat": {"Seat": "data.collective:Collective"},
    "runtime.mpi.council": {"Council": "runtime.mpi.collective:MpiCollective"},
    "tasks._network": {"Network": "tasks._torch_model:TorchModel"},
    "tasks.network": {"Network": "tasks._torch_model:TorchModel"},
    "runtime.tcp_run": {"join": "cli.start:rejoin_run"},
}
"""For each former module path, the names that its successor lacks, each with its location as ``module:name``."""

_NAMED_BY_PICKLES = (
    "algorithms.bayes",
    "algorithms.bayes.empirical_bayes",
    "runtime.estimators",
    "results.model_file",
    "results.new_rows",
    "results.trained",
)
"""Former paths that, like the private ones, give no warning, because a user cannot change the paths in a pickle."""


def resolve_module_path(path: str) -> str:
    """Return the present path of a module that may have moved. Both paths omit the prefix ``dmtl.``."""
    if path in MOVED:
        return resolve_module_path(MOVED[path])
    package, _, name = path.rpartition(".")
    return (
        resolve_module_path(f"{new_package}.{name}")
        if package and (new_package := resolve_module_path(package)) != package
        else path
    )


class _Finder:
    """A finder and loader for former import paths.

    It must come first in ``sys.meta_path``, or a module of a moved package would be executed a second time.
    """

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: Any = None) -> ModuleSpec | None:
        """Return the spec of a moved module or of one that has former names, or None for any other module."""
        if not name.startswith("dmtl."):
            return None
        requested_path = name.removeprefix("dmtl.")
        if requested_path in FORMER_NAMES:
            return self._find_with_former_names(name, path)
        successor = resolve_module_path(requested_path)
        if successor == requested_path:
            return None
        from importlib.util import find_spec

        return find_spec(f"dmtl.{successor}") and ModuleSpec(name, self)  # type: ignore[arg-type]

    def _find_with_former_names(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        """Return the spec that another finder has for a present module, with a loader that adds its former names."""
        for finder in sys.meta_path:
            if not isinstance(finder, _Finder) and (spec := finder.find_spec(name, path)):
                spec.loader = FormerNamesLoader(spec.loader)  # type: ignore[assignment]
                return spec
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a placeholder module, which ``exec_module`` replaces."""

    def exec_module(self, placeholder: ModuleType) -> None:
        """Put the successor into ``sys.modules`` in place of the placeholder, and warn of the former path."""
        from dmtl.legacy.members import restore_former_members

        former_path = placeholder.__name__[5:]
        module = import_module(f"dmtl.{resolve_module_path(former_path)}")
        if former_path not in _NAMED_BY_PICKLES and "._" not in former_path:
            warn_deprecated(f"the module dmtl.{former_path}", getattr(module, "SUCCESSOR", module.__name__))
        for name, import_path in MOVED_NAMES.get(former_path, {}).items():
            module_path, _, attribute = import_path.partition(":")
            vars(module).setdefault(name, getattr(import_module(f"dmtl.{resolve_module_path(module_path)}"), attribute))
        restore_former_members()
        sys.modules[placeholder.__name__] = module


def install_finder() -> None:
    """Add the finder for former import paths to ``sys.meta_path``, unless it is there already."""
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Finder())
    for path in FORMER_NAMES:  # Some adapters are imported before the finder exists.
        if module := sys.modules.get(f"dmtl.{path}"):
            add_former_names(module)
