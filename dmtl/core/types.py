"""What pieces get and give, and the base classes of methods, screens, attacks and exchanges, in one place.

A piece inherits from its base class and implements what is abstract there. Everything else has a default that is right
for most pieces; a piece overrides it to say something about itself. Tasks have a module of their own, ``core.task``.

Letters used everywhere: ``d`` parameters, ``k`` neighbours, ``f`` vectors in one message, ``n`` ranks.
"""

from __future__ import annotations

from dmtl.core.algorithm import Algorithm, Method, Mix, ModelState, Needs, Recovery, S
from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.core.attack import Attack, ProtocolAttack
from dmtl.core.exchange import Exchange, LostEdge
from dmtl.core.links import Compressor, TimeVarying
from dmtl.core.messages import Inbox, Mixed, Outbox, View
from dmtl.core.screen import Bound, PreScreen, Screen
from dmtl.core.task import Task

__all__ = [
    "Algorithm",
    "Attack",
    "Block",
    "Bound",
    "Compressor",
    "Exchange",
    "Inbox",
    "LostEdge",
    "Mask",
    "Mat",
    "Method",
    "Mix",
    "Mixed",
    "ModelState",
    "Needs",
    "Outbox",
    "PreScreen",
    "ProtocolAttack",
    "Recovery",
    "S",
    "Screen",
    "Task",
    "TimeVarying",
    "Vec",
    "View",
]
