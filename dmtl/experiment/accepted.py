"""Find out which options a method supports with its defaults: a screen, compression, lossy links, a user's own loop.

A table of these facts could disagree with the checks of a run. So a small run is planned with and without each option,
and the method supports the option if the checks neither refuse it nor add a warning. The screen is ``auto``, which
warns of every method that it cannot defend; ``tests/contracts/test_defence.py`` attacks all others.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from dmtl.algorithms.coupled.in_a_loop import has_form
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.core.errors import DmtlError
from dmtl.core.types import Recovery
from dmtl.experiment.config import load
from dmtl.experiment.plan import Plan, plan
from dmtl.experiment.registry import find

__all__ = ["OPTIONS", "OWN_LOOP", "accepted", "recovery_of"]

OPTIONS: Mapping[str, Mapping[str, str]] = MappingProxyType(
    {"screen": {"screen": "auto"}, "compression": {"compressor": "bfloat16"}, "lossy links": {"link": "drop=0.1"}}
)
"""For each option, the settings with which it is tried."""
OWN_LOOP = "own loop"
"""The one option that is not a setting of a run: ``dmtl.join(method=NAME)``."""

_SMALL = MappingProxyType({"data": "synthetic:features=3,rows=20", "ranks": 4, "topology": "complete", "rounds": 999})
"""It is only planned. It is long, so that no method warns that it would not finish."""


def accepted(method: str) -> list[str] | None:
    """Return the options that a method supports, or None if it cannot be planned with its defaults."""
    baseline = _try_plan(method, {})
    if baseline is None:
        return None
    if not baseline.node(0).message_shape[0]:  # It sends nothing, so no option has an effect.
        return []
    tried = {option: _try_plan(method, settings) for option, settings in OPTIONS.items()}
    supported = [option for option, run in tried.items() if run and set(run.warnings) <= set(baseline.warnings)]
    cls = find("algorithm", method)
    if issubclass(cls, InnerOuter) or has_form(cls):
        supported.append(OWN_LOOP)
    return supported


def recovery_of(method: str) -> Recovery | None:
    """Return what the survivors do when a rank dies, or None if the method sends nothing or cannot be planned."""
    baseline = _try_plan(method, {})
    return baseline.algorithm.recovery if baseline and baseline.node(0).message_shape[0] else None


def _try_plan(method: str, settings: Mapping[str, str]) -> Plan | None:
    """Plan a small run with these settings. Return None if it is refused."""
    try:
        run = plan(load({**_SMALL, "algorithm": method, **settings}))
        run.node(0)  # This runs the checks that need a task.
    except DmtlError:
        return None
    return run
