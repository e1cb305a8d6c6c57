"""The former constructor of ``Node``, and the steps of a round that ``send`` and ``step`` now take themselves."""

from __future__ import annotations

from functools import wraps
from typing import Any

from dmtl.core.channel import Channel
from dmtl.legacy import alias, warn
from dmtl.legacy.components import adopted_object
from dmtl.legacy.tasks import adopted_task

__all__ = ["extend"]

_LINKS = {
    "rushers": "rushing",
    "ageing": "age",
    "reach": "reach",
    "changing": "schedule",
    "joins": "joins",
    "compressor": "compressor",
}
"""The parameter of ``Channel`` for each former parameter of ``Node`` that followed ``dtype``, in their order."""


def extend(node_class: Any) -> None:
    """Give the class ``Node`` its former constructor arguments, methods and attributes."""
    original_init = node_class.__init__

    @wraps(original_init)
    def initialise(
        self: Any,
        view: Any,
        task: Any,
        algorithm: Any,
        screen: Any,
        attack: Any = None,
        *arguments: Any,
        **keywords: Any,
    ) -> None:
        if arguments and not isinstance(arguments[0], Channel | None):
            warn("a sixth argument of Node that is no channel", "dtype= and channel=")
            keywords, arguments = {**dict(zip(("dtype", *_LINKS), arguments, strict=False)), **keywords}, ()
        channel_options = {
            successor: keywords.pop(former_name) for former_name, successor in _LINKS.items() if former_name in keywords
        }
        if not hasattr(algorithm, "done"):  # Screens and attacks need no adapter, as their interface has not grown.
            algorithm = adopted_object("algorithm", algorithm)
        original_init(self, view, adopted_task(task), algorithm, screen, attack, *arguments, **keywords)
        if any(channel_options.values()):
            warn("a setting of links as an argument of Node", "channel=dmtl.core.channel.Channel(...)")
            channel_options["rushing"] = channel_options.get("rushing") or (view.rank,) * self.rushing
            if compressor := channel_options.get("compressor"):
                channel_options["compressor"] = (
                    adopted_object("compressor", compressor) if self.message_shape[0] else None
                )
            self.channel = Channel(
                self.view, self.message_shape, self.dtype, consensus=algorithm.consensus, **channel_options
            )

    node_class.__init__, node_class._former_keywords = initialise, dict.fromkeys(_LINKS, "channel")
    node_class.speak, node_class.hear, node_class.opened, node_class.reaching = _speak, _hear, _hear, _reaching
    node_class.seen, node_class.shown, node_class.judged = _seen, _shown, _judged
    for former_name, default in {"ageing": None, "changing": None, "joins": 0, "reach": 0, "rushers": ()}.items():
        setattr(node_class, former_name, _of_channel(former_name, default))
    # These attributes told a user's loop whether to call ``hear`` and ``opened``, which have nothing left to do.
    node_class.hides = alias("Node.hides", "Node.channel", lambda self: False)
    node_class.wire = alias("Node.wire", "Node.channel", lambda self: None)


def _of_channel(former_name: str, default: Any) -> property:
    """Return a property for a former attribute that has moved to the channel. Without a channel it is ``default``."""
    name = _LINKS[former_name]
    return alias(f"Node.{former_name}", f"Node.channel.{name}", lambda self: getattr(self.channel, name, default))


def _speak(self: Any, state: Any, heard: Any) -> Any:
    warn("Node.speak", "Node.send")
    return self.send(state, heard)


def _seen(self: Any, view: Any) -> Any:
    warn("Node.seen", "Node.at_round")
    return self.at_round(view)


def _hear(self: Any, state: Any, inbox: Any) -> Any:
    """Stand in for ``Node.hear`` and ``Node.opened``, which now return the inbox and the state unchanged."""
    warn("a call of Node.hear, opened or reaching", "Node.send and Node.step on the messages as they are delivered")
    return inbox, state


def _reaching(self: Any, state: Any, inbox: Any) -> Any:
    return _hear(self, state, inbox)[0]


def _shown(self: Any, model: Any) -> Any:
    warn("Node.shown", "Algorithm.message_task")
    return self.algorithm.message_task(model, self.task)


def _judged(self: Any, model: Any, view: Any) -> Any:
    warn("Node.judged", "Node.rule.tasks")
    return self.rule.tasks(model, view)
