"""The former constructor of ``Node``, and the steps of a round that ``send`` and ``step`` now take themselves."""

from __future__ import annotations

from functools import wraps
from typing import Any

from dmtl.core.channel import Channel
from dmtl.legacy import make_deprecated_property, warn_deprecated
from dmtl.legacy.components import adapt_object
from dmtl.legacy.tasks import adopted_task

__all__ = ["extend_node_class"]

_CHANNEL_PARAMETERS = {
    "rushers": "rushing",
    "ageing": "age",
    "reach": "reach",
    "changing": "schedule",
    "joins": "joins",
    "compressor": "compressor",
}
"""The parameter of ``Channel`` for each former parameter of ``Node`` that followed ``dtype``, in their order."""


def extend_node_class(node_class: Any) -> None:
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
            warn_deprecated("a sixth argument of Node that is no channel", "dtype= and channel=")
            keywords, arguments = (
                {**dict(zip(("dtype", *_CHANNEL_PARAMETERS), arguments, strict=False)), **keywords},
                (),
            )
        channel_options = {
            successor: keywords.pop(former_name)
            for former_name, successor in _CHANNEL_PARAMETERS.items()
            if former_name in keywords
        }
        if not hasattr(algorithm, "done"):  # Screens and attacks need no adapter, as their interface has not grown.
            algorithm = adapt_object("algorithm", algorithm)
        original_init(self, view, adopted_task(task), algorithm, screen, attack, *arguments, **keywords)
        if any(channel_options.values()):
            warn_deprecated("a setting of links as an argument of Node", "channel=dmtl.core.channel.Channel(...)")
            channel_options["rushing"] = channel_options.get("rushing") or (view.rank,) * self.rushing
            if compressor := channel_options.get("compressor"):
                channel_options["compressor"] = (
                    adapt_object("compressor", compressor) if self.message_shape[0] else None
                )
            self.channel = Channel(
                self.view, self.message_shape, self.dtype, consensus=algorithm.consensus, **channel_options
            )

    node_class.__init__, node_class._former_keywords = initialise, dict.fromkeys(_CHANNEL_PARAMETERS, "channel")
    node_class.speak, node_class.hear, node_class.opened, node_class.reaching = (
        _emulate_speak,
        _emulate_hear,
        _emulate_hear,
        _emulate_reaching,
    )
    node_class.seen, node_class.shown, node_class.judged = _emulate_seen, _emulate_shown, _emulate_judged
    for former_name, default in {"ageing": None, "changing": None, "joins": 0, "reach": 0, "rushers": ()}.items():
        setattr(node_class, former_name, _make_channel_property(former_name, default))
    # These attributes told a user's loop whether to call ``hear`` and ``opened``, which have nothing left to do.
    node_class.hides = make_deprecated_property("Node.hides", "Node.channel", lambda self: False)
    node_class.wire = make_deprecated_property("Node.wire", "Node.channel", lambda self: None)


def _make_channel_property(former_name: str, default: Any) -> property:
    """Return a property for a former attribute that has moved to the channel. Without a channel it is ``default``."""
    name = _CHANNEL_PARAMETERS[former_name]
    return make_deprecated_property(
        f"Node.{former_name}", f"Node.channel.{name}", lambda self: getattr(self.channel, name, default)
    )


def _emulate_speak(self: Any, state: Any, heard: Any) -> Any:
    warn_deprecated("Node.speak", "Node.send")
    return self.send(state, heard)


def _emulate_seen(self: Any, view: Any) -> Any:
    warn_deprecated("Node.seen", "Node.at_round")
    return self.at_round(view)


def _emulate_hear(self: Any, state: Any, inbox: Any) -> Any:
    """Stand in for ``Node.hear`` and ``Node.opened``, which now return the inbox and the state unchanged."""
    warn_deprecated(
        "a call of Node.hear, opened or reaching", "Node.send and Node.step on the messages as they are delivered"
    )
    return inbox, state


def _emulate_reaching(self: Any, state: Any, inbox: Any) -> Any:
    return _emulate_hear(self, state, inbox)[0]


def _emulate_shown(self: Any, model: Any) -> Any:
    warn_deprecated("Node.shown", "Algorithm.message_task")
    return self.algorithm.message_task(model, self.task)


def _emulate_judged(self: Any, model: Any, view: Any) -> Any:
    warn_deprecated("Node.judged", "Node.rule.tasks")
    return self.rule.tasks(model, view)
