"""Losses of other ranks' models on a batch of the user's."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.peer._tensors.arrays import Model, is_module

__all__ = ["Judge"]


class Judge:
    """Gives the user's tensors the values of each model in turn, and calls the closure."""

    def __init__(self, closure: Callable[[], Any], module: Any = None) -> None:
        """``module`` is put into the mode of evaluation meanwhile, if it is one."""
        if not callable(closure):
            raise ConfigError(f"judge is {closure!r}. Give a function that returns the model's loss on held-out rows.")
        self.closure, self._module = closure, module
        self._rows = 0

    def rows(self) -> int:
        """Return the number of losses that the closure returns."""
        if not self._rows:
            with self._aside():
                self._rows = len(self._losses())
        return self._rows

    def __call__(self, model: Model, candidates: Mat) -> Mat:
        """Return the losses (m, rows) of ``candidates`` (m, d); ``model`` is afterwards as it was."""
        before, found = model.vector(), []
        try:
            for candidate in candidates:
                model.write(candidate)
                with self._aside():
                    found.append(self._losses())
        finally:
            model.write(before)
        return np.array(found)

    def _losses(self) -> Vec:
        found = self.closure()
        found = found.detach().double().cpu().numpy() if hasattr(found, "detach") else found
        if not isinstance(found, float | int | np.ndarray | np.generic) or not np.size(found):
            raise ConfigError(f"judge returns {type(found).__name__}. Return a loss, or one for each row.")
        return np.asarray(found, np.float64).reshape(-1)

    @contextmanager
    def _aside(self) -> Iterator[None]:
        """Leave no gradient, no running statistics and no random numbers drawn."""
        with ExitStack() as stack:
            if torch := sys.modules.get("torch"):
                stack.enter_context(torch.no_grad())
                stack.enter_context(torch.random.fork_rng(None if torch.cuda.is_initialized() else []))
            for layer in self._module.modules() if is_module(self._module) else ():
                stack.callback(setattr, layer, "training", layer.training)
                layer.training = False
            yield
