"""Callbacks that let the trainers of transformers and Lightning exchange, and resume with the state of the network.

The frameworks save and load model, optimiser and random generators. A callback adds what the network remembers to their
checkpoints. Its class is made when it is asked for, because the base class is the framework's.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from numbers import Real
from pathlib import Path
from typing import Any

from dmtl.core.errors import ConfigError, ResultsError
from dmtl.formats.durable import sync_path
from dmtl.peer._checkpoints import archive
from dmtl.peer._checkpoints.member import begin_anew, gather_values
from dmtl.peer.peer import Peer
from dmtl.peer.process_groups import refuse_ddp
from dmtl.runtime.observers import warn

__all__ = ["lightning_callback", "trainer_callback"]

KEY = "dmtl"
"""of the network's part in the states of optimisers and frameworks"""
FILE = "dmtl.zip"
"""in a checkpoint of transformers"""


def trainer_callback(
    peer: Peer, every: int | None = None, weight: float | None = None, judge: Callable[[], Any] | None = None
) -> Any:
    """Return a callback with which a ``transformers.Trainer`` is one site; arguments as for ``Peer.optimizer``.

    Ranks that have the same ``output_dir`` get a folder each inside it. After a crash give
    ``resume_from_checkpoint=callback.last_checkpoint()``. The peer leaves the network when the training ends.
    """
    base = _module("transformers", "transformers").TrainerCallback
    return type("DmtlCallback", (_Transformers, base), {})(peer, every=every, weight=weight, judge=judge)


def lightning_callback(
    peer: Peer, every: int | None = None, weight: float | None = None, judge: Callable[[], Any] | None = None
) -> Any:
    """Return a callback with which a ``Trainer`` of Lightning is one site; arguments as for ``Peer.optimizer``.

    ``fit(ckpt_path=...)`` resumes the network too. The peer leaves it when the training ends.
    """
    older = "pytorch_lightning" in sys.modules and "lightning.pytorch" not in sys.modules
    base = _module("pytorch_lightning" if older else "lightning.pytorch", "lightning").Callback
    return type("DmtlCallback", (_Lightning, base), {})(peer, every=every, weight=weight, judge=judge)


def _module(name: str, extra: str) -> Any:
    try:
        return import_module(name)
    except ImportError as error:
        raise ConfigError(f"this callback needs {extra}: pip install 'dmtl[{extra}]'.") from error


class _Site:
    """What the callbacks of all frameworks do."""

    def __init__(self, peer: Peer, **settings: Any) -> None:
        if not isinstance(peer, Peer):
            raise ConfigError(f"the callback got a {type(peer).__name__}. Give it the peer that dmtl.join returns.")
        self._peer, self._settings = peer, settings
        self._optimizers: list[Any] = []

    def _begin(self, model: Any, optimizers: Sequence[Any], step: int, saved: Mapping[str, Any] | None) -> None:
        """Let the optimisers exchange, from a saved state if the framework resumes after ``step`` steps."""
        peer = self._peer
        refuse_ddp(peer.size)
        if saved and (ranks := saved["ranks"]) != peer.size:
            raise ResultsError(f"the checkpoint is of {ranks} ranks, not of {peer.size}. Start {ranks}.")
        starts = gather_values(peer, [step, saved["network"]["averages"] if saved else 0])
        steps, averages = zip(*starts, strict=True)
        if any(steps) and not all(steps):
            raise ResultsError(
                f"rank {steps.index(0)} starts afresh, and rank {steps.index(max(steps))} resumes from step "
                f"{max(steps)}. Give each rank its checkpoint, or none."
            )
        if len(set(averages)) > 1 and not peer.rank:
            warn([f"the ranks resume from steps {min(steps)} to {max(steps)}: not as a run that never stopped."])
        if step and not saved:
            warn([f"the checkpoint of step {step} has no state of dmtl: the method begins anew from its model."])
        self._optimizers = [peer.optimizer(one, model=model, **self._settings) for one in optimizers]
        if step:
            peer.load_state_dict(saved["network"] if saved else {"averages": 0})
            begin_anew(peer, max(averages))
        # The framework has loaded the optimisers before they knew of the method.
        for optimizer, memory in zip(self._optimizers, saved["methods"] if saved else (), strict=False):
            if memory is not None:
                optimizer.load_state_dict(optimizer.state_dict() | {KEY: memory})

    def _state(self) -> dict[str, Any]:
        methods = [optimizer.state_dict().get(KEY) for optimizer in self._optimizers]
        return {"network": self._peer.state_dict(), "methods": methods, "ranks": self._peer.size}

    def _is_shared(self, folder: Any) -> bool:
        """Return whether any two ranks name the same folder; all ranks call it."""
        folders = [one for one in gather_values(self._peer, folder and os.path.abspath(folder)) if one]
        return len(set(folders)) < len(folders)

    def _check_unused(self) -> None:
        if self._optimizers:
            raise ConfigError("this callback has trained already, and its peer has left. Join again for a new one.")


class _Transformers(_Site):
    """The events of ``transformers.TrainerCallback``."""

    _folder: Path | None = None
    _written = -1

    def last_checkpoint(self) -> str | None:
        """Return this rank's folder of the newest checkpoint that all ranks have whole; None if no rank has any.

        Where there is no such step, it is this rank's newest one. All ranks call it, after the Trainer is made.
        """
        if self._folder is None:
            raise ConfigError("last_checkpoint needs the output_dir. Call it after Trainer(callbacks=[callback]).")
        names = (re.fullmatch(r"checkpoint-(\d+)", path.name) for path in self._folder.glob("checkpoint-*"))
        own = sorted(int(name[1]) for name in names if name and _is_whole(self._folder / name[0]))[-100:]
        found = gather_values(self._peer, own)
        if not all(found):
            if len(longest := max(found, key=len)) > 1:
                raise ResultsError(
                    f"rank {found.index([])} has no checkpoint, and others have that of step {longest[-1]}. Bring back "
                    f"its folder, or give another output_dir to start afresh."
                )
            if any(found) and not self._peer.rank:
                warn([f"{self._folder} starts afresh: the last start ended before all ranks had saved once."])
            return None
        # A site with fewer batches has finished before the others saved; they need not go back to its last step.
        newest = max(found, key=max)[-2:]
        step = max(newest, key=lambda step: (sum(step in steps for steps in found), step))
        return str(self._folder / f"checkpoint-{max((one for one in own if one <= step), default=own[0])}")

    def on_init_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        refuse_ddp(self._peer.size)
        if self._is_shared(args.output_dir):  # each rank is the main process of its Trainer, and writes all files
            args.output_dir = os.path.join(args.output_dir, f"rank-{self._peer.rank:04d}")
            os.makedirs(args.output_dir, exist_ok=True)
        self._folder = Path(args.output_dir)

    def on_train_begin(self, args: Any, state: Any, control: Any, model: Any, optimizer: Any, **_: Any) -> None:
        self._check_unused()
        if self._folder is None:  # Trainer.add_callback
            self.on_init_end(args, state, control)
        places = [Path(state.stateful_callbacks.get(KEY, "")) / FILE] if KEY in state.stateful_callbacks else []
        file = next((path for path in (*places, self._checkpoint(state) / FILE) if path.is_file()), None)
        saved = archive.read(file) if file and state.global_step else None
        self._begin(model, [optimizer], state.global_step, saved)

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        state.stateful_callbacks[KEY] = str(self._checkpoint(state).absolute())  # no event says where a Trainer resumes
        if control.should_training_stop and args.load_best_model_at_end:  # later exchanges would change that model
            self._peer.close()
        elif control.should_save and args.save_strategy != "best" and self._written != state.global_step:
            self._peer.settle()
        if control.should_save:  # before the Trainer deletes older checkpoints
            self.on_save(args, state, control)

    on_epoch_end = on_step_end

    def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        folder = self._checkpoint(state)
        if self._written != state.global_step:
            if control.should_save:  # the files of an earlier start are about to be replaced
                (folder / "trainer_state.json").unlink(missing_ok=True)
            archive.write(folder / FILE, self._state())
            self._written = state.global_step
        for path in (*folder.iterdir(), folder):
            sync_path(path)

    def on_log(self, args: Any, state: Any, control: Any, logs: Mapping[str, Any], **_: Any) -> None:
        self._peer.log(**{name: float(value) for name, value in logs.items() if _is_metric(name, value)})

    def on_train_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._peer.close()

    def _checkpoint(self, state: Any) -> Path:
        assert self._folder is not None
        return self._folder / f"checkpoint-{state.global_step}"


def _is_metric(name: str, value: Any) -> bool:
    wanted = name == "loss" or (name.startswith("eval_") and not name.endswith(("_runtime", "_per_second")))
    return wanted and isinstance(value, Real)


def _is_whole(folder: Path) -> bool:
    """Return whether a Trainer has written the last file of a checkpoint, and this rank its part."""
    state, own = folder / "trainer_state.json", folder / FILE
    try:
        json.loads(state.read_bytes())
        return own.is_file()
    except (OSError, ValueError):
        return False


class _Lightning(_Site):
    """The events of Lightning's ``Callback``."""

    _saved: Mapping[str, Any] | None = None

    def setup(self, trainer: Any, module: Any, stage: str) -> None:
        if stage != "fit":
            return
        self._check_unused()
        refuse_ddp(self._peer.size)
        # The default logger takes the next free version, which ranks may find at once; checkpoints go there too.
        logger = trainer.logger
        default = type(logger).__name__ in ("CSVLogger", "TensorBoardLogger") and logger.name == "lightning_logs"
        if self._is_shared(default and logger.save_dir) and default:
            own = type(logger)(os.path.join(logger.save_dir, f"rank-{self._peer.rank:04d}"))
            trainer.loggers = [own, *trainer.loggers[1:]]

    def on_train_start(self, trainer: Any, module: Any) -> None:
        if self._is_shared(getattr(trainer.checkpoint_callback, "dirpath", None)):
            raise ConfigError(
                "several ranks would write their checkpoints into one folder. Give each its own: default_root_dir or "
                "dirpath=f'site{peer.rank}'."
            )
        self._begin(module, trainer.optimizers, trainer.global_step, self._saved)

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        self._peer.log(**{name: float(value) for name, value in trainer.callback_metrics.items() if value.numel() == 1})

    def on_train_end(self, trainer: Any, module: Any) -> None:
        self._peer.close()

    def on_save_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        if self._optimizers:
            import torch

            # As bytes in a tensor, because Lightning may read its checkpoints with weights_only.
            checkpoint[KEY] = torch.frombuffer(bytearray(archive.packed(self._state())), dtype=torch.uint8)

    def on_load_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        if KEY in checkpoint and not self._optimizers:
            self._saved = archive.unpacked(checkpoint[KEY].cpu().numpy().tobytes(), trainer.ckpt_path)
