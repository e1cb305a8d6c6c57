"""Which tensors of a module or an optimiser are shared, and under which names."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Any, NamedTuple

from dmtl.core.errors import ConfigError
from dmtl.runtime.observers import warn

__all__ = ["Choice", "Constants", "matching", "of_module", "of_optimizer", "sharded", "statistics"]

_INSIDE = re.compile(r"(?<![^.])(_orig_mod|_forward_module|_checkpoint_wrapped_module|base_layer)\.")
"""what wrappers put into names at any depth"""
_BEFORE = re.compile(r"^(module\.|base_model\.model\.)+")
"""and what they put before all names"""
_RUNNING = re.compile(r"(^|_)(running|moving|ema)(_|$)")
_SHOWN = 12


class Choice(NamedTuple):
    """What the user has said of the tensors that are shared."""

    private: tuple[str, ...] = ()
    """names or patterns of those that are not"""
    buffers: bool | tuple[str, ...] = True
    """whether running statistics are; or names or patterns of buffers that are shared beside these"""
    strict: bool = True
    """whether a pattern of ``private`` that finds none of some arrays is a mistake"""


def matching(names: tuple[str, ...], patterns: tuple[str, ...], setting: str = "private") -> frozenset[str]:
    """Return the names at or below any pattern; raise ConfigError for a pattern that has none.

    A pattern begins at the top, with the names of wrappers or without. One that finds nothing there begins anywhere.
    """
    return _matching(names, patterns, setting) if patterns else frozenset()


@lru_cache(maxsize=16)
def _matching(names: tuple[str, ...], patterns: tuple[str, ...], setting: str) -> frozenset[str]:
    bare, found = _unwrapped(names), set[str]()

    def below(pattern: str) -> set[str]:
        forms = ((name, f"{form}.") for name, short in zip(names, bare, strict=True) for form in (name, short))
        return {name for name, form in forms if form.startswith(f"{pattern}.") or fnmatchcase(form, f"{pattern}.*")}

    for pattern in patterns:
        if not (here := below(pattern) or below(f"*.{pattern}")):
            layers = list(dict.fromkeys(name.rpartition(".")[0] or name for name in bare))
            shown = layers if len(layers) <= _SHOWN else [*layers[: _SHOWN // 2], "...", *layers[-_SHOWN // 2 :]]
            raise ConfigError(f"{setting}={pattern!r} is no layer of the model. It has: {', '.join(shown)}.")
        found |= here
    return frozenset(found)


@lru_cache(maxsize=16)
def _unwrapped(names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the names that the tensors would have without wrappers."""
    bare = tuple([_INSIDE.sub("", name) for name in names])
    return tuple([_BEFORE.sub("", name) for name in bare]) if all(map(_BEFORE.match, bare)) else bare


def _named(module: Any, choice: Choice) -> tuple[dict[int, str], set[int], set[int]]:
    """Return the name of each tensor of a module by its id, the private ones, and the buffers that are asked for.

    A tied tensor has the first of its names in the alphabet, and is private if any of them is.
    """
    pairs = [*module.named_parameters(remove_duplicate=False), *module.named_buffers(remove_duplicate=False)]
    raw = tuple([name for name, _ in pairs])
    asked = () if isinstance(choice.buffers, bool) else choice.buffers
    private, more = matching(raw, choice.private), matching(raw, asked, "buffers")
    names = dict(sorted(zip([id(tensor) for _, tensor in pairs], _unwrapped(raw), strict=True), reverse=True))
    return names, *({id(tensor) for name, tensor in pairs if name in among} for among in (private, more))  # type: ignore[return-value]


def _running(module: Any) -> set[int]:
    """Return the ids of the running statistics of a module, without those of frozen layers."""
    found: set[int] = set()
    for layer in module.modules():
        if layer._buffers:
            weights = [one for one in layer._parameters.values() if one is not None]
            frozen = "weight" in layer._buffers or (weights and not any(one.requires_grad for one in weights))
            found |= {id(buffer) for name, buffer in layer._buffers.items() if _RUNNING.search(name) and not frozen}
    return found


def statistics(module: Any, choice: Choice) -> dict[str, Any]:
    """Return the shared buffers of a module."""
    buffers = [buffer for buffer in module.buffers() if buffer.is_floating_point()] if choice.buffers else []
    if not buffers:
        return {}
    names, private, more = _named(module, choice)
    shared = (_running(module) | more) - private
    return {names[id(buffer)]: buffer for buffer in buffers if id(buffer) in shared}


class Constants:
    """Watches the buffers of a module that are taken for constants, between its first two exchanges."""

    def __init__(self, choice: Choice) -> None:
        self._choice, self._looks = choice, 0
        self._sums: dict[str, float] = {}

    def check(self, module: Any) -> None:
        """Warn of such a buffer that has changed."""
        self._looks += 1
        if self._looks > 2 or not self._choice.buffers:
            return
        names, private, more = _named(module, self._choice)
        known = _running(module) | more | private
        before, self._sums = (
            self._sums,
            {
                names[id(buffer)]: float(buffer.detach().sum())
                for layer in module.modules()
                for name, buffer in layer._buffers.items()
                if buffer is not None and buffer.is_floating_point() and id(buffer) not in known
                if name not in layer._non_persistent_buffers_set and not hasattr(layer, "running_mean")
            },
        )
        for name in [name for name, total in self._sums.items() if abs(total - before.get(name, total)) > 0][:1]:
            warn([f"the buffer {name!r} changes, and is not shared. Give join buffers={name!r} or private={name!r}."])


def of_module(module: Any, choice: Choice) -> dict[str, Any]:
    """Return the trainable parameters that are not private; all of them where none is trainable, as in a teacher."""
    if type(module).__name__ == "FullyShardedDataParallel":
        raise sharded()
    names, private, _ = _named(module, choice)
    every = list(module.parameters())
    trained = [tensor for tensor in every if tensor.requires_grad] or every
    return {names[id(tensor)]: tensor for tensor in trained if id(tensor) not in private}


def of_optimizer(optimizer: Any, module: Any, choice: Choice, frozen: bool = False) -> dict[str, Any]:
    """Return the parameters of an optimiser that are neither private nor, unless asked for, ``frozen``, in its order.

    Those that neither ``module`` nor the optimiser has a name for are named by their places.
    """
    if type(module).__name__ == "FullyShardedDataParallel":
        raise sharded()
    groups = optimizer.param_groups
    tensors = [tensor for group in groups for tensor in group["params"]]
    if module is not None:
        names, private, _ = _named(module, choice)
    else:
        given = tuple([name for group in groups for name in group.get("param_names", ())])
        if choice.private and not given:
            raise ConfigError(
                f"private={choice.private[0]!r} names a layer, and an optimiser knows no names. "
                f"Give the module too: peer.optimizer(optimizer, model=model)."
            )
        names, kept = dict(zip(map(id, tensors), _unwrapped(given), strict=False)), matching(given, choice.private)
        private = {id(tensor) for tensor, name in zip(tensors, given, strict=False) if name in kept}
    return {
        names.get(id(tensor), f"parameter {place}"): tensor
        for place, tensor in enumerate(tensors)
        if id(tensor) not in private and (frozen or tensor.requires_grad)
    }


def sharded() -> ConfigError:
    """Return the error for a model of which this process has a part only."""
    return ConfigError(
        "the model is sharded over several processes (FSDP, DTensor), and dmtl needs each site's shared tensors whole "
        "in one process: keep these out of the sharding, or give each site one process."
    )
