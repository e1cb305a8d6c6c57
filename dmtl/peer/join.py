"""``dmtl.join``, which connects a user's own training loop to the network."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

from dmtl.algorithms.coupled.in_a_loop import Coupling, has_loop_form
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.core.errors import CompatibilityError, ConfigError, DmtlError
from dmtl.core.types import Method
from dmtl.inputs.declarations import EntryPoint, list_refused_settings
from dmtl.peer._exchange.backend import PeerBackend, SingleRankBackend
from dmtl.peer._exchange.lone import LoneBackend
from dmtl.peer._tensors.names import BY_DEFAULT
from dmtl.peer.options import read_options
from dmtl.peer.peer import Peer, close_at_exit
from dmtl.peer.pieces import Loop, make_coupling, name_method
from dmtl.peer.process_groups import hide_ranks_from_accelerate
from dmtl.peer.supervision import supervisors
from dmtl.planner.screening.budget import fill_budgets
from dmtl.runtime.observers import issue_warnings
from dmtl.settings.config import OPEN_END, parse_config
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.settings import combine_settings, merge_options, normalise_specs, to_spec
from dmtl.settings.specs import make_from_spec, make_screen

DEFAULT_LOOP_PATIENCE = 3600.0
"""The seconds that a neighbour may train between two exchanges, unless ``patience`` is given."""
COMPONENTS_MODULE = "dmtl.peer.pieces"
AVERAGE = "average"
"""The name of the method that only averages models."""
LOCAL = "local"
"""The name of the method with which each rank learns alone."""
SETTINGS_OF_THE_LOOP = (*list_refused_settings(EntryPoint.LOOP), "poison")
"""All settings of ``dmtl run`` that ``join`` does not take."""
_SWITCHES = ("twin", "baseline", "personalise")
"""Those of them that are always off in a loop, and so may be given as False."""

_OPTIMISER_SETTINGS = {"step_size", "optimizer", "weight_decay", "epochs", "smoothness", "epsilon"}
"""The settings of a method that the user's optimiser decides."""

thread_context = threading.local()
"""The state of a thread of ``dmtl.spawn``: ``make_backend`` creates its backend, and ``peers`` lists its peers."""


def join(
    *,
    topology: Any = None,
    screen: Any = None,
    method: str | Method = AVERAGE,
    private: str | Sequence[str] = (),
    buffers: bool | str | Sequence[str] = BY_DEFAULT,
    start: Literal["common", "own"] = "common",
    weight_limit: float | None = None,
    **settings: Any,
) -> Peer:
    """Join the network as one of its ranks, with a training loop of your own.

    Under ``mpirun`` each MPI rank becomes one peer; a script that is started alone is a network of one. All ranks give
    the same settings. Options in the environment variable ``DMTL_OPTIONS`` override the arguments, and options after
    ``--dmtl`` on the command line override both: ``python train.py --dmtl --method auto --screen median``.

    Parameters
    ----------
    topology : str or networkx.Graph, optional
        The graph of the ranks, such as ``"complete"``. By default each of n ranks has 2 ceil(log2 n) random
        neighbours, or all other ranks.
    screen : str or Screen, optional
        The rule that aggregates the neighbours' models, such as ``"median"``. The default is the weighted average.
    method : str or Method, default="average"
        ``"average"`` and local-step methods such as ``"local-gossip"`` train one common model. ``"median-pull"``
        (which ``"auto"`` selects), ``"laplacian"`` and others keep a model for each site. ``dmtl list algorithms``
        marks all methods that a loop can use. With ``"local"`` each rank learns alone: it keeps its rank, the size and
        its log, and the settings of the network have no effect.
    private : str or sequence of str, default=()
        Names or patterns of layers that are not shared, such as ``"head"`` or ``"*.lora_B"``.
    buffers : bool, str or sequence of str, default=True
        Whether running statistics are shared. Names or patterns select further buffers to share. Methods that keep a
        model for each site share none, and ``"auto"`` refuses to be asked for it.
    start : {"common", "own"}, default="common"
        With "common", ranks with unrelated weights take those of one of them, before the first step of an optimiser or
        in the first average of a PyTorch layer; behind a screen, that average begins with a common new draw instead.
        With "own" they keep theirs.
    weight_limit : float, optional
        No neighbour counts for more than this factor times the larger of this site's weight and the median weight. The
        default is 3 with the plain average, and 1 with a screen. Means over all sites have no limit.
    **settings : dict
        Other options of ``dmtl run`` by name, except those of data, training and scoring, which are refused:
        ``byzantine=2, attack="alie"``, ``config="settings.toml"``. ``out`` is the run folder, for checkpoints, ``dmtl
        report`` and ``dmtl watch``.

    Returns
    -------
    Peer
        This rank of the network. Use it as a context manager, or call its ``close`` when the training has ended.

    Raises
    ------
    ConfigError
        If a setting is wrong, or is one that the training loop decides.
    TransportError
        If the script runs under ``mpirun``, and MPI cannot be loaded.

    See Also
    --------
    spawn : Run all ranks in one process, without MPI.

    Notes
    -----
    Layers may be unfrozen or added during training if all ranks do the same at the same point of the loop. Averages of
    16-bit models travel in 16 bits. A site that has finished stays in the exchange until all have finished.

    Examples
    --------
    Three sites take gradient steps towards their own targets 0, 1 and 2, and learn the mean.

    >>> import numpy as np
    >>> import dmtl
    >>> def train():
    ...     model = np.zeros(1)
    ...     with dmtl.join() as peer:
    ...         for step in range(30):
    ...             model -= 0.5 * (model - peer.rank)
    ...             peer.average(model)
    ...     return round(model.item(), 3)
    >>> dmtl.spawn(train, ranks=3)
    [1.0, 1.0, 1.0]
    """
    if start not in ("common", "own"):
        raise ConfigError(f"start is {start!r}. It is 'common' or 'own'.")
    if weight_limit is not None and not weight_limit >= 1:
        raise ConfigError(f"weight_limit is {weight_limit}. It is a factor, at least 1.")
    for options in read_options():
        method = options.get("method", method)
    for supervisor in supervisors:
        method = supervisor.method or method
    resolved_method = resolve_method(method)
    run_settings = build_settings({"topology": topology, "screen": screen} | settings, resolved_method)
    loop = Loop()
    loop.is_supervised = bool(supervisors)
    make_backend: Callable[[dict[str, Any], Loop], PeerBackend] = getattr(
        thread_context, "make_backend", _make_process_backend
    )
    backend = make_backend(run_settings, loop)
    if method == LOCAL:
        backend = LoneBackend(backend, loop)
    if isinstance(resolved_method, Coupling) and backend.rank == 0:
        _warn_of_substitute(resolved_method)
    if isinstance(resolved_method, InnerOuter):
        resolved_method = resolved_method.for_links(backend.plain_links)
    private = [private] if isinstance(private, str) else private
    buffers = [buffers] if isinstance(buffers, str) else buffers
    peer = Peer(backend, loop, private, buffers, resolved_method, start, weight_limit)
    for supervisor in supervisors:
        supervisor.add_peer(peer)
    if make_backend is _make_process_backend:
        atexit.register(_close_or_abort, peer)
    else:
        thread_context.peers.append(peer)
    return peer


def _close_or_abort(peer: Peer) -> None:
    from dmtl.mpi.departure import run_new_waits

    try:
        with run_new_waits():
            close_at_exit(peer)
    except DmtlError as error:  # Python ignores errors at exit, whereas the hook ends an MPI job with their code.
        sys.excepthook(type(error), error, error.__traceback__)


def _warn_of_substitute(coupling: Coupling) -> None:
    """Warn if a training loop runs a method other than the one named; 'auto' promises no particular one."""
    if coupling.name != "auto" and find_component("algorithm", coupling.name) is not coupling.form.kind:
        actual_name = name_method(coupling)
        text = (
            f"in a training loop, method={coupling.name!r} runs {actual_name!r}, "
            f"which 'dmtl show {actual_name}' describes."
        )
        issue_warnings([f"{text} Write method={actual_name!r} for new runs."])


def resolve_method(method: str | Method) -> InnerOuter | Coupling | None:
    """Return the method object for a name or an object, or None for the average and for learning alone.

    Raises ConfigError for a method that cannot run in a training loop, or has settings that the optimiser decides.
    """
    if method in (AVERAGE, LOCAL) or isinstance(method, InnerOuter):
        return None if isinstance(method, str) else method
    spec = to_spec("algorithm", method, "method")
    method_class = find_component("algorithm", spec["name"]) if isinstance(method, str) else type(method)
    if has_loop_form(method_class):
        return make_coupling(method)
    if not issubclass(method_class, InnerOuter):
        method_classes = {name: find_component("algorithm", name) for name in list_component_names("algorithm")}
        allowed_names = [
            name
            for name, method_class in method_classes.items()
            if issubclass(method_class, InnerOuter) or has_loop_form(method_class)
        ]
        raise ConfigError(f"method is {method!r}. Allowed: {', '.join([AVERAGE, LOCAL, *allowed_names])}.")
    if optimiser_settings := _OPTIMISER_SETTINGS & spec.keys():
        raise ConfigError(f"method is {method!r}, and {min(optimiser_settings)} is up to your optimiser. Leave it out.")
    local_step_method: InnerOuter = make_from_spec("algorithm", spec)
    return local_step_method


def build_settings(flags: Mapping[str, Any], method: InnerOuter | Coupling | None = None) -> dict[str, Any]:
    """Return the settings of a run, from the arguments of ``join`` and the options of environment and command line."""
    option_layers = read_options()
    config_files = [options["config"] for options in option_layers if "config" in options]
    raw_settings = merge_options({**flags, "config": config_files[-1]} if config_files else flags)
    for options in option_layers:
        run_options = {key: value for key, value in options.items() if key not in ("config", "assignments", "method")}
        raw_settings = combine_settings(raw_settings, run_options, options.get("assignments", ()))
    raw_settings = _normalise_settings(raw_settings)
    for supervisor in supervisors:
        raw_settings = supervisor.adjust_settings(raw_settings)
    algorithm: dict[str, Any] = {"name": f"{COMPONENTS_MODULE}:OwnLoop"}
    if isinstance(method, Coupling):
        algorithm |= {"coupling": method.name}
    elif method is not None:
        algorithm |= {"vectors": method.outer().vectors, "renormalises": method.renormalises}
        algorithm |= {"needs_plain_links": method.needs_plain_links, "stable_between": method.stable_between}
    config = parse_config(raw_settings)
    if config.screen[-1] != {"name": "auto"}:  # The screen 'auto' is chosen later, for the network.
        make_screen(fill_budgets(config.screen))  # Check it now, although a single rank never uses it.
    make_from_spec("topology", config.topology)
    return {
        "patience": DEFAULT_LOOP_PATIENCE,
        "name": Path(sys.argv[0]).stem or "loop",
        "eval_every": 1,
        **raw_settings,
        "data": {"name": f"{COMPONENTS_MODULE}:NoData"},
        "task": {"name": f"{COMPONENTS_MODULE}:OwnModel"},
        "algorithm": algorithm,
        "partition": {"name": f"{COMPONENTS_MODULE}:OwnRows"},
        "rounds": OPEN_END,
        "test": 0.0,
        "standardise": "none",
    }


def override_settings(settings: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return a result of ``build_settings`` with ``changes`` applied, which are keyword arguments as for ``join``."""
    faults = {key: changes.get(key) for key in ("byzantine", "attack", "poison")}
    raw_settings = merge_options({key: value for key, value in changes.items() if key not in faults})
    return {
        **settings,
        **_normalise_settings(combine_settings({"byzantine": settings.get("byzantine")} | raw_settings, faults)),
    }


def _normalise_settings(raw_settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings in a canonical form that ranks can compare; raise ConfigError for any that the loop decides."""
    settings = {
        key: normalise_specs(key, value)
        for key, value in raw_settings.items()
        if not (key in _SWITCHES and value is False)
    }
    forbidden_keys = [key for key in SETTINGS_OF_THE_LOOP if key in settings]
    if any(group.get("poison") for group in settings.get("byzantine", ())):
        forbidden_keys.append("poison")
    if forbidden_keys:
        raise ConfigError(f"{forbidden_keys[0]} is up to your own loop. Leave it out of the settings.")
    return settings


def _make_process_backend(settings: dict[str, Any], loop: Loop) -> PeerBackend:
    """Return the MPI backend if this process is an MPI rank, or else the backend of a single rank."""
    from dmtl.mpi.launchers import is_child_of_rank
    from dmtl.mpi.world import is_rank
    from dmtl.runtime.links.addresses import RANK_ASSIGNMENT

    if RANK_ASSIGNMENT in os.environ:
        raise CompatibilityError("a loop of your own needs MPI. Start it with mpirun in place of 'dmtl launch'.")
    if not is_rank(settings.get("transport")):
        if is_child_of_rank():
            issue_warnings(
                ["an MPI rank has started this process, so it learns alone. Call dmtl.join in the rank itself."]
            )
        return SingleRankBackend(settings)
    from dmtl.peer.mpi import MpiPeerBackend

    backend = MpiPeerBackend(settings, loop)
    hide_ranks_from_accelerate()
    return backend
