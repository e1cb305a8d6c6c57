"""What a method accepts with its default settings: a screen, compression, lossy links, a user's own loop.

No table says so, since it could disagree with the checks of a run. A small run is planned with each option and without
it. The method accepts the option if the checks neither refuse it nor add a warning.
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
    {"screen": {"screen": "median"}, "compression": {"compressor": "bfloat16"}, "lossy links": {"link": "drop=0.1"}}
)
"""option -> the settings that stand for it"""
OWN_LOOP = "own loop"
"""the option that is no setting of a run: ``dmtl.join(method=NAME)``"""

_SMALL = MappingProxyType({"data": "synthetic:features=3,rows=20", "ranks": 4, "topology": "complete", "rounds": 10})


def accepted(method: str) -> list[str] | None:
    """Return the options that a method accepts; None if it cannot be planned with its defaults."""
    plain = _planned(method, {})
    if plain is None:
        return None
    if not plain.node(0).message_shape[0]:  # it sends nothing, so no option has an effect
        return []
    tried = {option: _planned(method, settings) for option, settings in OPTIONS.items()}
    found = [option for option, run in tried.items() if run and set(run.warnings) <= set(plain.warnings)]
    kind = find("algorithm", method)
    return found + [OWN_LOOP] * (issubclass(kind, InnerOuter) or has_form(kind))


def recovery_of(method: str) -> Recovery | None:
    """Return what the survivors of a death do; None if the method sends nothing, or cannot be planned."""
    plain = _planned(method, {})
    return plain.algorithm.recovery if plain and plain.node(0).message_shape[0] else None


def _planned(method: str, settings: Mapping[str, str]) -> Plan | None:
    """Return a small run with these settings; None if it is refused."""
    try:
        run = plan(load({**_SMALL, "algorithm": method, **settings}))
        run.node(0)  # the checks of a rank
    except DmtlError:
        return None
    return run
