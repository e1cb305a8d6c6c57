"""Members that classes had in an earlier release.

They are added to the classes themselves, because a user's code receives objects that the core has created.
``restore_former_members`` runs whenever dmtl is entered from such code or loads it. It extends the classes that are
already imported, and imports none.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import wraps
from operator import attrgetter
from typing import Any

from dmtl.legacy import make_deprecated_property, rename_keywords, warn_deprecated

__all__ = ["RENAMED", "restore_former_members", "wrap_lazy_loader"]

RENAMED: Mapping[str, Mapping[str, str]] = {
    "attacks.omniscient:Knowledge": {"liars": "byzantine"},
    "core.algorithm:Method": {},
    "core.node:Node": {
        "form": "message_format",
        "limit": "rule.limit",
        "linear": "rule.linear",
        "ones": "rule.ones",
        "rows": "rule.vectors",
        "weight": "message_bytes",
    },
    "core.node:NodeState": {
        "copies": "channel.copies",
        "past": "channel.past",
        "said": "channel.sent",
        "why": "status",
    },
    "core.types:Mix": {"instead": "use", "refuse": "reject"},
    "core.types:Mixed": {"why": "status"},
    "core.types:Outbox": {"own": "common"},
    "data.collective:Collective": {"told": "broadcast"},
    "experiment.plan:Plan": {"lies": "byzantine"},
    "network.conditions:Conditions": {"age": "find_age", "connected": "is_connected", "reach": "max_lookback"},
    "network.guarantees:HonestGraph": {"known": "placed", "liars": "byzantine", "steady": "static"},
    "runtime.observers:Outcome": {"unsettled": "unconverged"},
}
"""For each class, named by its present import path, a mapping from former members to their successors."""

_restored_classes: set[str] = set()


def restore_former_members() -> None:
    """Give the loaded classes their former members."""
    for import_path in RENAMED.keys() - _restored_classes:
        path, _, name = import_path.partition(":")
        if cls := getattr(sys.modules.get(f"dmtl.{path}"), name, None):
            _restored_classes.add(import_path)
            for former_name, successor in RENAMED[import_path].items():
                setattr(
                    cls,
                    former_name,
                    make_deprecated_property(f"{name}.{former_name}", f"{name}.{successor}", attrgetter(successor)),
                )
            if name in _EXTENSIONS:
                _EXTENSIONS[name](cls)


def wrap_lazy_loader(load: Callable[[str], Any]) -> Callable[[str], Any]:
    """Wrap a package's lazy ``__getattr__``, so that the classes that it loads have their former members."""

    def load_and_restore(name: str) -> Any:
        value = load(name)
        restore_former_members()
        return value

    return load_and_restore


def _extend_method(cls: Any) -> None:
    from dmtl.legacy._method_hints import add_method_hints

    add_method_hints(cls)


def _extend_mixed(cls: Any) -> None:
    """Let the constructor of ``Mixed`` accept the former keyword ``why`` for ``status``."""

    # Screens create a ``Mixed`` in each round, so for speed this replaces the named tuple's constructor entirely.
    def new(cls: Any, value: Any, trust: Any, memory: Any = (), status: Any = None, *, why: Any = ...) -> Any:
        if why is not ...:
            warn_deprecated("Mixed(why=)", "Mixed(status=)")
            status = why
        return tuple.__new__(cls, (value, trust, memory, status))

    cls.__new__, cls._former_keywords = staticmethod(wraps(cls.__new__)(new)), {"why": "status"}


def _extend_outbox(cls: Any) -> None:
    """Let the constructor of ``Outbox`` accept the former keyword ``own`` for ``common``."""
    original_new, cls._former_keywords = cls.__new__, {"own": "common"}

    @wraps(original_new)
    def new(cls: Any, *arguments: Any, **keywords: Any) -> Any:
        return original_new(cls, *arguments, **rename_keywords(keywords, cls._former_keywords, "Outbox"))

    cls.__new__ = staticmethod(new)


def _extend_node(cls: Any) -> None:
    from dmtl.legacy.nodes import extend_node_class

    extend_node_class(cls)


_EXTENSIONS = {"Method": _extend_method, "Mixed": _extend_mixed, "Node": _extend_node, "Outbox": _extend_outbox}
"""For each class that needs more than renamed members, the function that extends it."""
