"""The class ``Draft``, through which the planner of a method asks ``plan.py`` for checked plans."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from dmtl.core.types import Method
from dmtl.planner.checked_run import Plan
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config


class Draft(NamedTuple):
    """A partly planned run: its rows have been read and its network is built, but its method is still to be planned."""

    settings: DecisionLog
    has_runner: bool
    """Whether dmtl drives all nodes of a process together. A caller of ``plan`` may drive each node separately."""
    plan_method: Callable[[DecisionLog, Method], Plan]
    facts: RunFacts

    @property
    def config(self) -> Config:
        """The configuration so far. Its rounds are still those that the user has asked for, or 0."""
        return self.settings.config

    def assemble(self, method: Method) -> Plan:
        """Return the complete and checked plan of this run with ``method``."""
        return self.plan_method(self.settings, method)
