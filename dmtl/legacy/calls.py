"""Let the functions of ``dmtl`` accept their former arguments. Each keeps its present signature and docstring."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import update_wrapper
from importlib import import_module
from typing import Any

from dmtl.legacy import can_call_with, rename_keywords, warn_deprecated
from dmtl.legacy.members import restore_former_members
from dmtl.legacy.paths import MOVED

__all__ = ["add_former_interface"]

Function = Callable[..., Any]


def add_former_interface(load: Callable[[str], Any]) -> Callable[[str], Any]:
    """Return a ``__getattr__`` for ``dmtl`` that adds former modules and arguments to the names that ``load`` gives."""

    def get_attribute(name: str) -> Any:
        if name in MOVED or name in ("capabilities", "types"):
            return import_module(f"dmtl.{name}")
        attribute = load(name)
        restore_former_members()
        if name not in _ADAPTERS:
            return attribute
        adapter, keywords = _ADAPTERS[name]
        wrapper: Any = update_wrapper(adapter(attribute), attribute)
        wrapper.__module__, wrapper._former_keywords = "dmtl", keywords  # Pickle finds a function by its module.
        setattr(sys.modules["dmtl"], name, wrapper)
        return wrapper

    return get_attribute


def _adapt_load(function: Function) -> Function:
    """Wrap ``dmtl.load``, so that it accepts the keyword ``raw`` for ``source``."""
    return lambda *arguments, **keywords: function(
        *arguments, **rename_keywords(keywords, {"raw": "source"}, "dmtl.load")
    )


def _adapt_plan(function: Function) -> Function:
    """Wrap ``dmtl.plan``, so that it accepts a configuration whose ``standardise`` is a bool."""

    def plan(config: Any, *arguments: Any, **keywords: Any) -> Any:
        if isinstance(config.standardise, bool):
            from msgspec.structs import replace

            successor = "own" if config.standardise else "none"
            warn_deprecated(f"Config(standardise={config.standardise})", f"standardise={successor!r}")
            config = replace(config, standardise=successor)
        return function(config, *arguments, **keywords)

    return plan


def _adapt_run(function: Function) -> Function:
    """Wrap ``dmtl.run``, so that it accepts the keyword ``horizon`` and a callback ``record(state, inbox)``.

    A call that looks as if it was meant for ``dmtl.simulate`` raises a TypeError that says so.
    """

    def run(*arguments: Any, **keywords: Any) -> Any:
        has_exchange = len(arguments) > 1 or "exchange" in keywords
        if not has_exchange or keywords.keys() & {"data", "algorithm", "topology"}:
            raise TypeError(
                "dmtl.run(node, exchange, rounds) is the loop of a single rank. For an experiment like those of the "
                "command 'dmtl run', call dmtl.simulate(graph, data='produc', algorithm='laplacian', ...), where graph "
                "is the topology."
            )
        return run_node(*arguments, **keywords)

    def run_node(node: Any, exchange: Any, rounds: int, record: Any = None, *arguments: Any, **keywords: Any) -> Any:
        keywords = rename_keywords(keywords, {"horizon": "stop"}, "dmtl.run")
        if not can_call_with(record, 2) or can_call_with(record, 1):
            return function(node, exchange, rounds, record, *arguments, **keywords)
        warn_deprecated("a callback record(state, inbox)", "record(state) and state.inbox")
        return function(node, exchange, rounds, lambda state: record(state, state.inbox), *arguments, **keywords)

    return run


def _adapt_simulate(function: Function) -> Function:
    """Wrap ``dmtl.simulate``, so that it accepts a list of nodes as its first argument.

    If the second positional argument holds the data, the wrapper also accepts the keyword ``tasks`` to select from
    them.
    """

    def simulate(*arguments: Any, **keywords: Any) -> Any:
        from dmtl.core.node import Node

        if len(arguments) > 1 and "tasks" in keywords and "data" not in keywords:
            # The second argument keeps the name "tasks". If it holds the data, the keyword "tasks" selects tasks from
            # the data.
            keywords["data"] = arguments[1]
            arguments = (arguments[0], keywords.pop("tasks"), *arguments[2:])
        first_argument = arguments[0] if arguments else None
        if "nodes" not in keywords and not (
            isinstance(first_argument, list | tuple) and first_argument and isinstance(first_argument[0], Node)
        ):
            return function(*arguments, **keywords)
        warn_deprecated("dmtl.simulate(nodes, rounds)", "dmtl.simulate(graph, tasks, algorithm)")
        return _simulate_nodes(*arguments, **keywords)

    return simulate


def _simulate_nodes(
    nodes: Any, rounds: int, record: Any = None, every: int = 1, states: Any = None, horizon: Any = None
) -> Any:
    """Run ready-made nodes in this process, with the former signature of ``dmtl.simulate``."""
    from dmtl.runtime.simulated import run_nodes

    observe = None if record is None else lambda rank, state: record(rank, state, state.inbox)
    return run_nodes(nodes, rounds, observe, every, states, horizon)


_ADAPTERS: dict[str, tuple[Callable[[Function], Function], tuple[str, ...]]] = {
    "load": (_adapt_load, ("raw",)),
    "plan": (_adapt_plan, ()),
    "run": (_adapt_run, ("horizon",)),
    "simulate": (_adapt_simulate, ("nodes", "record", "horizon")),
}
"""For each function name, its adapter and the keywords that only the adapter accepts."""
