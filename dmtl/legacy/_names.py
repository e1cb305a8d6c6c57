"""Former names of classes, functions and constants that were renamed within their module.

The finder in ``paths`` gives each module of the table a ``__getattr__`` when it is imported. So these modules know
nothing of their former names, and none of them is imported before it is needed.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from dmtl.legacy import warn

__all__ = ["FORMER_NAMES", "FormerNamesLoader"]

FORMER_NAMES = {
    "algorithms": {"PIECES": "COMPONENTS"},
    "algorithms.common.solvers": {"Brisk": "Accelerated"},
    "algorithms.mixtures.mixture": {"settled": "fit_shares"},
    "algorithms.penalties": {"PIECES": "COMPONENTS"},
    "algorithms.regularised.forms": {"formed": "make_form"},
    "algorithms.wrappers.personal": {"taken": "select_parameters"},
    "algorithms.wrappers.regrouped": {"interrupted": "call_census"},
    "algorithms.wrappers.until": {"asking": "make_pause_message"},
    "algorithms.wrappers.voted": {"searched": "search_path"},
    "attacks": {"PIECES": "COMPONENTS"},
    "core._batched.task": {"StackedTask": "BatchedTask"},
    "core._batched.values": {
        "Stacked": "Batched",
        "StackError": "BatchError",
        "stacked": "to_batch",
        "unstacked": "from_batch",
    },
    "core._component": {"Piece": "Component"},
    "data": {"PIECES": "COMPONENTS"},
    "experiment._stored_code": {"signed": "sign"},
    "experiment.nodes": {"Network": "NodeFactory"},
    "experiment.settings": {"PIECES": "SPEC_KEYS", "piece": "to_spec"},
    "experiment.specs": {"PIECES": "NESTED_KINDS"},
    "experiment.stages.network": {"told_links": "broadcast_links"},
    "experiment.termination": {"describe_unsettled": "describe_unconverged"},
    "experiment.user_code": {"piece": "import_component", "as_piece": "as_component"},
    "formats.settings": {"with_pieces": "map_specs"},
    "network": {"PIECES": "COMPONENTS"},
    "network.compressors": {"PIECES": "COMPONENTS"},
    "network.generators": {"PIECES": "COMPONENTS"},
    "network.time_varying": {"PIECES": "COMPONENTS"},
    "peer._checkpoints.archive": {"packed": "to_bytes", "unpacked": "from_bytes"},
    "peer._checkpoints.member": {
        "Member": "CheckpointPeer",
        "gather_values": "allgather_values",
        "begin_anew": "choose_log_folder",
    },
    "peer._checkpoints.parts": {
        "state_of": "extract_state",
        "generators": "get_generator_states",
        "load_generators": "set_generator_states",
    },
    "peer._exchange.backend": {"Alone": "SingleRankBackend", "Opened": "Connection", "Turns": "PeerBackend"},
    "peer._exchange.channels": {
        "Access": "ChunkAccess",
        "Lane": "TensorChannel",
        "cuts": "split_into_chunks",
        "of_vectors": "access_vectors",
        "PIECE": "CHUNK_LENGTH",
    },
    "peer._exchange.handshake": {
        "Edges": "ActiveEdges",
        "Greeter": "Handshake",
        "Greeting": "Header",
        "MOST_KEYS": "MAX_KEYS",
        "PIECE": "CHUNK_LENGTH",
    },
    "peer._exchange.records": {"Heard": "MessageStatistics", "Recorded": "LoggingNode"},
    "peer._exchange.scheduler": {
        "Meetings": "ExchangeScheduler",
        "Part": "SharedTensors",
        "key_of": "hash_key",
        "STAYS": "SERVED_PER_OWN",
        "STAYS_AT_LEAST": "MIN_SERVED",
    },
    "peer._exchange.states": {
        "plain_state": "flatten_state",
        "node_state": "restore_state",
        "with_arrays": "copy_to_numpy",
    },
    "peer._exchange.weights": {"checked_weight": "check_weight", "weighted": "reweight"},
    "peer._tensors.arrays": {"Model": "FlatTensors", "model_of": "flatten_model"},
    "peer._tensors.names": {
        "Choice": "SharingRules",
        "Constants": "BufferMonitor",
        "matching": "match_names",
        "of_module": "select_module_parameters",
        "of_optimizer": "select_optimizer_parameters",
        "sharded": "make_sharding_error",
        "statistics": "select_buffers",
    },
    "peer._training.averages": {"Averages": "ModelAverager"},
    "peer._training.hooks": {"Hooks": "OptimizerHooks"},
    "peer._training.optimizers": {"Optimizers": "OptimizerRegistry"},
    "peer._training.rounds": {"Rounds": "OuterSteps"},
    "peer._training.sharing": {
        "Averaged": "AveragedTensors",
        "Coupled": "CoupledTensors",
        "Listed": "NamedTensors",
        "Vectors": "SharedVectors",
    },
    "peer._training.starts": {"Start": "InitialWeights"},
    "peer.join": {
        "method_of": "resolve_method",
        "overridden": "override_settings",
        "place": "thread_context",
        "settings_of": "build_settings",
        "PIECES": "COMPONENTS_MODULE",
    },
    "peer.mpi": {"MpiTurns": "MpiPeerBackend"},
    "peer.network": {
        "folder_at": "make_folder_name",
        "graph_at": "find_neighbours",
        "hops": "bound_diameter",
        "never_averages": "make_absence_error",
    },
    "peer.options": {"typed": "read_options"},
    "peer.pieces": {"Subject": "TensorView"},
    "peer.process_groups": {"keep_apart": "hide_ranks_from_accelerate"},
    "results.checkpoints": {"packed": "pack_state"},
    "results.earlier.states": {"upgraded_state": "upgrade_state"},
    "results.files": {"Piece": "NamedSpec"},
    "results._model.model_file": {"packed_model": "pack_model", "packed_predictors": "pack_predictors"},
    "results.report.formatting": {
        "fitting": "divide_columns",
        "folded": "fold_to_terminal",
        "listed": "join_names",
        "shortened": "shorten",
    },
    "results.report.hindsight": {"pooled": "pool_tasks"},
    "results.report.lettering": {"lettered": "add_fallback_fonts"},
    "results.report.limits": {"limited": "limit_resources"},
    "results.report.summary": {"Summary": "RunReport"},
    "results.report.trust_matrices": {"ordered": "order_ranks"},
    "runtime._node_batches": {
        "started": "start_nodes",
        "Stack": "NodeBatch",
        "StackStates": "BatchStates",
        "stacks_of": "form_batches",
    },
    "runtime.links.arrivals": {"SEAT": "RANK_ASSIGNMENT"},
    "runtime.links.failures": {"listed": "name_ranks", "stalled": "log_stall"},
    "runtime.mpi.requests": {"ended": "has_ended"},
    "runtime.mpi.world": {"launch": "launcher", "started": "has_started"},
    "runtime.simulated": {"Network": "LocalRound", "terminated": "have_terminated"},
    "runtime.tcp.meeting": {"Seat": "RankAssignment"},
    "screens": {"PIECES": "COMPONENTS"},
    "tasks": {"PIECES": "COMPONENTS"},
    "tasks.rows": {"_WeightedPart": "WeightedPart"},
}
"""For each present module path without ``dmtl.``, a mapping from former names to their successors."""


class FormerNamesLoader:
    """A loader that creates a module with its former names, and delegates everything else to the original loader."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return an empty module whose ``__getattr__`` warns of a former name and returns its successor."""
        successors = FORMER_NAMES[spec.name.removeprefix("dmtl.")]

        def get_successor(name: str) -> Any:
            if name not in successors:
                raise AttributeError(f"module {spec.name!r} has no attribute {name!r}")
            warn(f"{spec.name}.{name}", f"{spec.name}.{successors[name]}")
            return getattr(sys.modules[spec.name], successors[name])

        spec.loader = self._loader  # Debuggers and tracebacks then see the loader that they expect.
        module = ModuleType(spec.name)
        vars(module)["__getattr__"] = get_successor
        return module
