"""The log of the planner's decisions: the user's request, and the settings that have been decided since.

The request never changes. Each choice of the planner goes through ``DecisionLog.decide``, which records the choice and
turns it into a warning if it overrules the user. Notes, ``dmtl check`` and the footnotes of studies are made of these
records.

A run stores the decided values as its settings, where they count as stated when it is planned again. Decisions that
these values do not show are stored beside them, in ``Config.planning``, so that nothing has to be inferred from them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, NamedTuple, TypeVar, cast

import msgspec

from dmtl.core._decision import METHOD_PREFIX, Decision, Notice
from dmtl.core.inheritance import list_new_defaults
from dmtl.core.types import Method
from dmtl.settings.config import Config, is_stated
from dmtl.settings.registry import BUILTIN
from dmtl.settings.specs import Given, make_from_spec

M = TypeVar("M", bound=Method)

_NEVER_OVERRULED = ("algorithm", "screen")
"""A decision on one of these components resolves ``auto`` or fills a gap, and so overrules nothing."""
_UNSET_VALUES = {"rounds": 0, "eval_every": 0, "stop": "", "tune": ""}
"""The value that marks a setting as unset, for each setting where this value is not ``auto``."""


class DecisionLog(NamedTuple):
    """The user's request and the decisions so far. The log is immutable, so the planner can try several screens."""

    request: Config
    config: Config
    """The request with the decisions applied."""
    decisions: tuple[Decision, ...] = ()
    """One record for each setting that has been decided."""

    def find_stated_value(self, setting: str) -> Any:
        """Return the value that the user has stated for a setting, or None if it is unset."""
        value = None
        if setting.startswith(METHOD_PREFIX):
            value = self.find_stated_for_component("algorithm", setting.removeprefix(METHOD_PREFIX))
        elif setting in Config.__struct_fields__ and is_stated(self.request, setting):
            value = getattr(self.request, setting)
        return None if value == _UNSET_VALUES.get(setting, "auto") else value

    def decide(
        self, setting: str, value: Any, reason: str, notice: Notice = Notice.CHECK, *, revises: bool = False
    ) -> DecisionLog:
        """Return a log in which a setting has this value, with the reason on record.

        A setting of a component is only recorded, and the caller must apply it to the component.

        With ``revises`` the record replaces any earlier record of the setting, which it keeps as ``revised``. Otherwise
        a second record is a defect of the planner, and raises RuntimeError.
        """
        other_decisions = [record for record in self.decisions if record.setting != setting]
        if len(other_decisions) < len(self.decisions) and not revises:
            raise RuntimeError(f"the planner has already decided {setting!r}. Pass revises=True to decide it again.")
        stated_value = None if setting in _NEVER_OVERRULED else self.find_stated_value(setting)
        if stated_value is not None and stated_value != value:
            decision = Decision(setting, value, reason, Notice.WARNING, stated_value)
        else:
            decision = Decision(setting, value, reason, notice)
        for earlier in self.decisions:
            if earlier.setting == setting:
                decision = decision._replace(revised=(*earlier.revised, earlier._replace(revised=())))
        log = self._replace(decisions=(*other_decisions, decision))
        return log.set_without_record(**{setting: value}) if setting in Config.__struct_fields__ else log

    def record(self, decisions: Iterable[Decision], *, revises: bool = False) -> DecisionLog:
        """Return a log with several decisions made in turn."""
        log = self
        for decision in decisions:
            log = log.decide(decision.setting, decision.value, decision.reason, decision.notice, revises=revises)
        return log

    def change_method(self, method: M, decisions: list[Decision], *, revises: bool = False) -> tuple[DecisionLog, M]:
        """Record decisions on the settings of a method, and return the new log and the changed method."""
        values = {decision.setting.removeprefix(METHOD_PREFIX): decision.value for decision in decisions}
        changes = {name: value for name, value in values.items() if value != getattr(method, name)}
        return self.record(decisions, revises=revises), replace(cast(Any, method), **changes) if changes else method

    def set_without_record(self, **values: Any) -> DecisionLog:
        """Return a log whose configuration has these values, without recording a decision.

        This writes settings in their stored form, such as a component with all its declared defaults.
        """
        return self._replace(config=msgspec.structs.replace(self.config, **values))

    def find_stated_for_component(self, kind: str, name: str) -> Any:
        """Return the value that the user has stated for the setting ``name`` of the method or the task, or None.

        The default that a subclass gives to an inherited setting counts as stated.
        """
        spec = getattr(self.request, kind) or {}
        if not spec or (name not in spec and "" not in spec and spec["name"] in BUILTIN[kind]):
            return None
        component = make_from_spec(kind, spec)
        value = getattr(component, name, None)
        if (name in spec and not isinstance(spec, Given)) or name in list_new_defaults(type(component)):
            return value
        # An object or a positional value does not show which settings the user has named, so defaults count as unset.
        field = getattr(component, "__dataclass_fields__", {}).get(name)
        return None if field is None or value == field.default else value


def has_auto_screen(request: Config) -> bool:
    """Return whether ``--screen auto`` is to choose the screen, or has chosen it when these settings were planned."""
    return request.screen[-1] == {"name": "auto"} or request.planning.auto_defence == name_method_and_screen(request)


def name_method_and_screen(config: Config) -> tuple[str, str]:
    """Return the names of the method and the screen, as ``Planning.auto_defence`` stores them."""
    return config.algorithm["name"], config.screen[-1]["name"]


def list_reasons(decisions: Iterable[Decision], *notices: Notice) -> tuple[str, ...]:
    """Return the reasons of the decisions whose ``Notice`` level is among ``notices``, without duplicates."""
    return tuple(dict.fromkeys(decision.describe() for decision in decisions if decision.notice in notices))
