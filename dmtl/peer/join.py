"""``dmtl.join``: the network inside a loop of the user's own."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

from dmtl.algorithms.coupled.in_a_loop import Coupling, has_form
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Method
from dmtl.experiment.settings import combine, gathered, piece, spelled
from dmtl.peer._exchange.backend import Alone, Turns
from dmtl.peer.options import MARK, typed
from dmtl.peer.peer import Peer
from dmtl.peer.pieces import Loop, coupling_of
from dmtl.peer.process_groups import keep_apart
from dmtl.runtime.observers import warn

__all__ = [
    "MARK",
    "join",
    "method_of",
    "overridden",
    "place",
    "settings_of",
]

PATIENCE = 3600.0
"""seconds that a neighbour may train between two averages, unless ``patience`` is given"""
PIECES = "dmtl.peer.pieces"
AVERAGE = "average"
"""the method that only averages models"""
_OWN = ("data", "task", "algorithm", "partition", "rounds", "stop", "tune", "tasks", "features", "shift", "start_from")
"""settings that are up to the loop"""
_IDLE = ("test", "held_out", "standardise", "targets")
"""settings of rows, which do no harm where there are none"""

_INNER = {"step_size", "optimizer", "weight_decay", "epochs", "smoothness", "epsilon"}
"""settings of a method that are up to the user's optimiser"""

place = threading.local()
"""``place.turns`` makes the network of a thread of ``dmtl.spawn`` from the settings; ``place.peers`` are its peers"""


def join(
    *,
    topology: Any = None,
    screen: Any = None,
    method: str | Method = AVERAGE,
    private: str | Sequence[str] = (),
    buffers: bool | str | Sequence[str] = True,
    start: Literal["common", "own"] = "common",
    weight_limit: float | None = None,
    **settings: Any,
) -> Peer:
    """Join the network as one of its ranks, with a training loop of your own.

    ::

        with dmtl.join(topology="complete", screen="cs-plus:b=1") as peer:
            for epoch in range(20):
                train(model, optimizer, loader)
                peer.average(model)

    Started by ``mpirun`` there is one peer for each MPI rank; started alone, a network of one. All ranks give the same
    settings: the options of ``dmtl run`` by their names (``byzantine="2", attack="alie"``, ``config="settings.toml"``),
    besides those of data and method. Pieces may be objects, and the graph one of networkx. The default graph is a ring,
    and the default screen the average. Options in the variable ``DMTL_OPTIONS`` override them, and last
    what follows ``--dmtl`` on the command line: ``python train.py --dmtl --method auto --screen median``.

    ``method`` is "average", one that keeps a model for each site, as "auto" or "laplacian", or one that trains a common
    model by local steps, as "local-gossip:momentum=0.8". ``dmtl list algorithms`` marks all of them.
    ``private`` are names or patterns of layers that are not shared. Without ``buffers`` running statistics stay too;
    names or patterns there are those of further buffers to share. With ``start="own"`` ranks keep their different first
    parameters. No neighbour counts for more than ``weight_limit`` times the own or the median weight: by default 3 with
    the plain average, and 1 with a screen.
    ``out`` is the folder for the files of the run, for ``dmtl report`` and ``dmtl watch``.
    Raises ConfigError for wrong settings, and TransportError where MPI cannot be loaded.
    """
    if start not in ("common", "own"):
        raise ConfigError(f"start is {start!r}. It is 'common' or 'own'.")
    if weight_limit is not None and not weight_limit >= 1:
        raise ConfigError(f"weight_limit is {weight_limit}. It is a factor, at least 1.")
    for options in typed():
        method = options.get("method", method)
    chosen = method_of(method)
    given = settings_of({"topology": topology, "screen": screen} | settings, chosen)
    loop = Loop()
    make: Callable[[dict[str, Any], Loop], Turns] = getattr(place, "turns", _of_process)
    turns = make(given, loop)
    if isinstance(chosen, Coupling) and turns.rank == 0:
        _warn_of_substitute(chosen)
    if isinstance(chosen, InnerOuter):
        chosen = chosen.for_links(turns.plain_links)
    private, buffers = (
        [private] if isinstance(private, str) else private,
        [buffers] if isinstance(buffers, str) else buffers,
    )
    peer = Peer(turns, loop, private, buffers, chosen, start, weight_limit)
    if make is _of_process:
        atexit.register(peer.close)
    else:
        place.peers.append(peer)
    return peer


def _warn_of_substitute(coupling: Coupling) -> None:
    """Warn if a training loop runs another method than the one named; 'auto' promises no particular one."""
    from dmtl.experiment.registry import find, named

    kind = coupling.form.kind
    if coupling.name != "auto" and find("algorithm", coupling.name) is not kind:
        actual = named("algorithm", f"{kind.__module__}:{kind.__name__}")
        text = f"in a training loop, method={coupling.name!r} runs {actual!r}, which 'dmtl show {actual}' describes."
        warn([f"{text} Write method={actual!r} for new runs."])


def method_of(method: str | Method) -> InnerOuter | Coupling | None:
    """Return the method of a text; None for the average. Raise ConfigError for one that has no form for a loop."""
    from dmtl.experiment.registry import find, names
    from dmtl.experiment.specs import make

    if method == AVERAGE or isinstance(method, InnerOuter):
        return None if isinstance(method, str) else method
    spec = piece("algorithm", method, "method")
    kind = find("algorithm", spec["name"]) if isinstance(method, str) else type(method)
    if has_form(kind):
        return coupling_of(method)
    if not issubclass(kind, InnerOuter):
        kinds = {name: find("algorithm", name) for name in names("algorithm")}
        allowed = [name for name, kind in kinds.items() if issubclass(kind, InnerOuter) or has_form(kind)]
        raise ConfigError(f"method is {method!r}. Allowed: {', '.join([AVERAGE, *allowed])}.")
    if own := _INNER & spec.keys():
        raise ConfigError(f"method is {method!r}, and {min(own)} is up to your optimiser. Leave it out.")
    made: InnerOuter = make("algorithm", spec)
    return made


def settings_of(flags: Mapping[str, Any], method: InnerOuter | Coupling | None = None) -> dict[str, Any]:
    """Return the settings of a run, with the options of the environment and the command line."""
    from dmtl.experiment.config import OPEN_END, load
    from dmtl.experiment.specs import make, make_screen

    changes = typed()
    files = [options["config"] for options in changes if "config" in options]
    raw = gathered({**flags, "config": files[-1]} if files else flags)
    for options in changes:
        plain = {key: value for key, value in options.items() if key not in ("config", "assignments", "method")}
        raw = combine(raw, plain, options.get("assignments", ()))
    raw = _checked(raw)
    average: dict[str, Any] = {"name": f"{PIECES}:OwnLoop"}
    if isinstance(method, Coupling):
        average |= {"coupling": method.name}
    elif method is not None:
        average |= {"vectors": method.outer().vectors, "renormalises": method.renormalises}
        average |= {"needs_plain_links": method.needs_plain_links, "stable_between": method.stable_between}
    config = load(raw)
    if config.screen[-1] != {"name": "auto"}:  # which is chosen for the network
        make_screen(config.screen)  # a network of one never needs it, and the next one may
    make("topology", config.topology)
    return {
        "patience": PATIENCE,
        "name": Path(sys.argv[0]).stem or "loop",
        "eval_every": 1,
        **raw,
        "data": {"name": f"{PIECES}:NoData"},
        "task": {"name": f"{PIECES}:OwnModel"},
        "algorithm": average,
        "partition": {"name": f"{PIECES}:OwnRows"},
        "rounds": OPEN_END,
        "test": 0.0,
        "standardise": "none",
    }


def overridden(given: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of ``settings_of`` with changes that ``join`` takes too."""
    faults = {key: changes.get(key) for key in ("byzantine", "attack", "poison")}
    raw = gathered({key: value for key, value in changes.items() if key not in faults})
    return {**given, **_checked(combine({"byzantine": given.get("byzantine")} | raw, faults))}


def _checked(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings in the one spelling that ranks can compare; raise ConfigError for those that need the rows."""
    found = {key: spelled(key, value) for key, value in raw.items() if key not in (*_OWN, *_IDLE)}
    poisons = ["poison" for group in found.get("byzantine", ()) if group.get("poison")]
    if wrong := [key for key in _OWN if key in raw] + poisons:
        raise ConfigError(f"{wrong[0]} is up to your own loop. Leave it out of the settings.")
    warn(f"{key} has no effect: your own loop reads the rows." for key in _IDLE if key in raw)
    return found


def _of_process(given: dict[str, Any], loop: Loop) -> Turns:
    """Return the network of the ranks that a launcher has started."""
    from dmtl.runtime.links.arrivals import SEAT
    from dmtl.runtime.mpi.launchers import is_child
    from dmtl.runtime.mpi.world import is_rank

    if SEAT in os.environ:
        raise CompatibilityError("a loop of your own needs MPI. Start it with mpirun in place of 'dmtl launch'.")
    if not is_rank(given.get("transport")):
        if is_child():
            warn(["an MPI rank has started this process, so it learns alone. Call dmtl.join in the rank itself."])
        return Alone(str(given.get("out", "")))
    from dmtl.peer.mpi import MpiTurns

    turns = MpiTurns(given, loop)
    keep_apart()
    return turns
