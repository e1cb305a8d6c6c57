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
"""former parameters of ``Node`` after ``dtype``, in their order -> those of ``Channel``"""


def extend(node: Any) -> None:
    """Extend the class ``Node``."""
    construct = node.__init__

    @wraps(construct)
    def initialise(
        self: Any, view: Any, task: Any, algorithm: Any, screen: Any, attack: Any = None, *more: Any, **keywords: Any
    ) -> None:
        if more and not isinstance(more[0], Channel | None):
            warn("a sixth argument of Node that is no channel", "dtype= and channel=")
            keywords, more = {**dict(zip(("dtype", *_LINKS), more, strict=False)), **keywords}, ()
        links = {successor: keywords.pop(former) for former, successor in _LINKS.items() if former in keywords}
        if not hasattr(algorithm, "done"):  # of screens and attacks a node asks no more than it did
            algorithm = adopted_object("algorithm", algorithm)
        construct(self, view, adopted_task(task), algorithm, screen, attack, *more, **keywords)
        if any(links.values()):
            warn("a setting of links as an argument of Node", "channel=dmtl.core.channel.Channel(...)")
            links["rushing"] = links.get("rushing") or (view.rank,) * self.rushing
            if packer := links.get("compressor"):
                links["compressor"] = adopted_object("compressor", packer) if self.message_shape[0] else None
            self.channel = Channel(self.view, self.message_shape, self.dtype, consensus=algorithm.consensus, **links)

    node.__init__, node._former_keywords = initialise, dict.fromkeys(_LINKS, "channel")
    node.speak, node.hear, node.opened, node.reaching = _speak, _hear, _hear, _reaching
    node.seen, node.shown, node.judged = _seen, _shown, _judged
    for former, perfect in {"ageing": None, "changing": None, "joins": 0, "reach": 0, "rushers": ()}.items():
        setattr(node, former, _of_channel(former, perfect))
    # They told a loop whether to call ``hear`` and ``opened``, which have nothing left to do.
    node.hides = alias("Node.hides", "Node.channel", lambda self: False)
    node.wire = alias("Node.wire", "Node.channel", lambda self: None)


def _of_channel(former: str, perfect: Any) -> property:
    """Return a former attribute that is now the channel's; without a channel it is ``perfect``."""
    name = _LINKS[former]
    return alias(f"Node.{former}", f"Node.channel.{name}", lambda self: getattr(self.channel, name, perfect))


def _speak(self: Any, state: Any, heard: Any) -> Any:
    warn("Node.speak", "Node.send")
    return self.send(state, heard)


def _seen(self: Any, view: Any) -> Any:
    warn("Node.seen", "Node.at_round")
    return self.at_round(view)


def _hear(self: Any, state: Any, inbox: Any) -> Any:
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
