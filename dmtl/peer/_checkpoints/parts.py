"""The states of what a loop saves: models, optimisers, arrays, random generators, and containers of these."""

from __future__ import annotations

import random
import sys
from collections.abc import Mapping
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError

__all__ = ["extract_state", "get_generator_states", "load_state", "set_generator_states"]


def extract_state(part: Any) -> Any:
    """Return what is saved of a part."""
    if hasattr(part, "state_dict"):
        return part.state_dict()
    if isinstance(part, np.random.Generator):
        return part.bit_generator.state
    if isinstance(part, random.Random):
        return part.getstate()
    if isinstance(part, np.random.RandomState):
        return part.get_state(legacy=False)
    if _is_torch(part, "Generator"):
        return part.get_state()
    if type(part) is dict:
        return {key: extract_state(value) for key, value in part.items()}
    return type(part)(map(extract_state, part)) if type(part) in (list, tuple) else part


def load_state(part: Any, state: Any, where: str) -> bool:
    """Give a part its state in place, and return whether that is possible.

    Raises ConfigError if the state is that of something else; ``where`` names the part.
    """
    if isinstance(part, dict | list | tuple) and not hasattr(part, "load_state_dict"):
        return _load_container(part, state, where)
    try:
        if hasattr(part, "load_state_dict"):
            part.load_state_dict(state)
        elif isinstance(part, np.random.Generator):
            part.bit_generator.state = state
        elif isinstance(part, random.Random):
            part.setstate(state)
        elif isinstance(part, np.random.RandomState) or _is_torch(part, "Generator"):
            part.set_state(state)
        elif (isinstance(part, np.ndarray) and part.flags.writeable) or _is_torch(part, "Tensor"):
            _load_array(part, state)
        else:
            return False
    except (RuntimeError, ValueError, TypeError, KeyError) as error:
        why = " ".join(str(error).split())[:300].rstrip(".")
        raise ConfigError(f"{where} is not what was saved: {why}. Restore the same, or give another out.") from error
    return True


def _load_array(part: Any, state: Any) -> None:
    if tuple(part.shape) != (shape := tuple(np.shape(state))):  # or it might be broadcast
        raise ValueError(f"it has the shape {tuple(part.shape)}, and the checkpoint {shape}")
    if isinstance(part, np.ndarray):
        part[...] = state.numpy() if _is_torch(state, "Tensor") else state
    else:
        part.detach().copy_(sys.modules["torch"].as_tensor(state))


def _load_container(part: Any, state: Any, where: str) -> bool:
    """Load each member in place, or put the saved one in its place; the container gets the saved length."""
    if not isinstance(state, Mapping if isinstance(part, dict) else list | tuple):
        raise ConfigError(f"{where} is a {type(part).__name__}, and the checkpoint has a {type(state).__name__}.")
    own = part if isinstance(part, dict) else dict(enumerate(part))
    saved = state if isinstance(state, Mapping) else dict(enumerate(state))
    for key in own.keys() - saved.keys():
        if hasattr(own[key], "shape") or hasattr(own[key], "state_dict"):
            raise ConfigError(f"{where}[{key!r}] is not in the checkpoint. Restore the same, or give another out.")
    loaded = {key for key in saved if key in own and load_state(own[key], saved[key], f"{where}[{key!r}]")}
    members = {key: own[key] if key in loaded else value for key, value in saved.items()}
    if isinstance(part, tuple):
        return len(loaded) == len(saved) == len(own)
    part.clear()
    if isinstance(part, dict):
        part.update(members)
    else:
        part.extend(members.values())
    return True


def _is_torch(part: Any, name: str) -> bool:
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(part, getattr(torch, name))


def get_generator_states() -> dict[str, Any]:
    """Return the states of the random generators of the whole process."""
    version, words, normal = random.getstate()
    states: dict[str, Any] = {"python": (version, np.array(words, np.uint32), normal)}
    states["numpy"] = np.random.get_state(legacy=False)  # noqa: NPY002
    if torch := sys.modules.get("torch"):
        states["torch"] = torch.get_rng_state().numpy()
        if torch.cuda.is_initialized():
            states["cuda"] = [state.numpy() for state in torch.cuda.get_rng_state_all()]
    return states


def set_generator_states(states: Mapping[str, Any]) -> None:
    """Give the random generators of the whole process the states of ``get_generator_states``."""
    version, words, normal = states["python"]
    random.setstate((version, tuple(words.tolist()), normal))
    np.random.set_state(states["numpy"])  # noqa: NPY002
    if (torch := sys.modules.get("torch")) and "torch" in states:
        torch.set_rng_state(torch.from_numpy(states["torch"]))
        for device, state in zip(range(torch.cuda.device_count()), states.get("cuda", ()), strict=False):
            torch.cuda.set_rng_state(torch.from_numpy(state), device)
