"""What the callbacks of all frameworks have in common."""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from dmtl.core.errors import ConfigError, ResultsError
from dmtl.peer._checkpoints.member import allgather_values, choose_log_folder
from dmtl.peer._training.hooks import KEY
from dmtl.peer.peer import Peer
from dmtl.peer.process_groups import refuse_ddp
from dmtl.results.folder import writing
from dmtl.runtime.observers import warn

__all__ = ["SiteCallback", "is_same_folder", "is_same_path"]


class SiteCallback:
    """Connects a framework's optimisers to a peer, and saves and restores the state of the network."""

    def __init__(self, peer: Peer, **settings: Any) -> None:
        if not isinstance(peer, Peer):
            raise ConfigError(f"the callback got a {type(peer).__name__}. Give it the peer that dmtl.join returns.")
        self._peer = peer
        self._settings = settings
        self._optimizers: list[Any] = []

    def _attach(self, model: Any, optimizers: Sequence[Any], step: int, saved: Mapping[str, Any] | None) -> None:
        """Make the optimisers exchange; if the framework resumes after ``step`` steps, load the ``saved`` state."""
        peer = self._peer
        refuse_ddp(peer.size)
        if saved and (ranks := saved["ranks"]) != peer.size:
            raise ResultsError(f"the checkpoint is of {ranks} ranks, not of {peer.size}. Start {ranks}.")
        progress = allgather_values(peer, [step, saved["network"]["averages"] if saved else 0])
        steps, averages = zip(*progress, strict=True)
        if any(steps) and not all(steps):
            raise ResultsError(
                f"rank {steps.index(0)} starts afresh, and rank {steps.index(max(steps))} resumes from step "
                f"{max(steps)}. Give each rank its checkpoint, or none."
            )
        if len(set(averages)) > 1 and peer.rank == 0:
            text = f"the ranks resume from steps {min(steps)} to {max(steps)}"
            warn([f"{text}, so the result will differ from that of an uninterrupted run."])
        if step and not saved:
            warn([f"the checkpoint of step {step} has no state of dmtl: the method begins anew from its model."])
        self._optimizers = [peer.optimizer(optimizer, model=model, **self._settings) for optimizer in optimizers]
        if step:
            peer.load_state_dict(saved["network"] if saved else {"averages": 0})
            choose_log_folder(peer, max(averages))
        # The framework has loaded the optimisers' states before the hooks of the method were registered.
        for optimizer, method_state in zip(self._optimizers, saved["methods"] if saved else (), strict=False):
            if method_state is not None:
                optimizer.load_state_dict(optimizer.state_dict() | {KEY: method_state})

    def _collect_state(self) -> dict[str, Any]:
        methods = [optimizer.state_dict().get(KEY) for optimizer in self._optimizers]
        return {"network": self._peer.state_dict(), "methods": methods, "ranks": self._peer.size}

    def _check_unused(self) -> None:
        if self._optimizers:
            raise ConfigError("this callback has trained already, and its peer has left. Join again for a new one.")


def is_same_path(peer: Peer, folder: Any) -> bool:
    """Return whether any two ranks give the same path, on whatever hosts. Collective; ``folder`` may be None."""
    paths = [path for path in allgather_values(peer, folder and os.path.abspath(folder)) if path]
    return len(set(paths)) < len(paths)


def is_same_folder(peer: Peer, folder: Any) -> bool:
    """Return whether any two ranks would write into the same folder. Collective; ``folder`` may be None.

    Paths cannot tell: one path is two folders on two hosts, unless they mount one file system. So each rank creates a
    file in its folder, and looks for those of the others.
    """
    is_remote = "://" in str(folder)
    urls = [url for url in allgather_values(peer, str(folder) if is_remote else None) if url]
    local = Path(folder) if folder and not is_remote and peer.size > 1 else None
    token = secrets.randbits(48)
    if local:
        with writing(local):
            local.mkdir(parents=True, exist_ok=True)
            (local / f".dmtl-{token}").touch()
    try:
        others = [other for (other,) in peer.gather([token]) if other != token]
        sees_other = local is not None and any((local / f".dmtl-{other}").exists() for other in others)
        return any(seen for (seen,) in peer.gather([int(sees_other)])) or len(set(urls)) < len(urls)
    finally:
        if local:
            (local / f".dmtl-{token}").unlink(missing_ok=True)
