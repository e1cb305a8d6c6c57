"""Find the screens that really run, among those in the settings and the one that is built into the method."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from dmtl.core._needs import Sharing
from dmtl.core.inheritance import keeps_update
from dmtl.core.types import Method, Needs
from dmtl.planner.common.decisions import has_auto_screen
from dmtl.settings.registry import BUILTIN, find_component
from dmtl.settings.specs import Spec

if TYPE_CHECKING:
    from dmtl.planner.checked_run import Plan

BUILT_IN = "built-in"
"""The name of the screen that is part of a method."""


def name_defence(plan: Plan) -> str:
    """Return the names of the screens that really run, joined by +.

    Without a screen the result is 'average', or 'none' if the method mixes no messages.
    """
    method = bind_method(plan)
    uses_screen = Needs.UNSCREENED not in plan.algorithm.needs
    has_own_defence = has_built_in_screen(plan) and method._sharing is not Sharing.NOTHING
    names = [BUILT_IN] if has_own_defence else []
    if uses_screen and not (has_own_defence and plan.screen.linear):
        names += [spec["name"] for spec in plan.config.screen]
    return "+".join(names) or "none"


def describe_defence(plan: Plan) -> str:
    """Return the text of ``name_defence``, with the screens' settings if ``--screen auto`` has chosen them."""
    text = name_defence(plan)
    names = "+".join(spec["name"] for spec in plan.config.screen)
    is_chosen = has_auto_screen(plan.request or plan.config) and text.endswith(names)
    return text.removesuffix(names) + format_screens(plan.config.screen) if is_chosen else text


def format_screens(specs: Sequence[Spec], format_value: Callable[[Any], str] = str) -> str:
    """Return pre-screens and a screen as ``--screen`` takes them, without the settings that have their defaults."""
    texts = []
    for kind, spec in zip([*["pre-screen"] * (len(specs) - 1), "screen"], specs, strict=True):
        is_built_in = spec["name"] in BUILTIN[kind]  # A stored study may name code that must not be imported.
        fields = dataclasses.fields(find_component(kind, spec["name"])) if is_built_in else ()
        settings = [
            f"{field.name}={format_value(spec[field.name])}"
            for field in fields
            if field.name in spec and format_value(spec[field.name]) != format_value(field.default)
        ]
        texts.append(":".join(filter(None, [spec["name"], ",".join(settings)])))
    return "+".join(texts)


def has_built_in_screen(plan: Plan) -> bool:
    """Return whether a method handles the raw messages itself, and its ``exposure`` reports no weakness.

    A user-defined method that works edge by edge does not count, because it may only have omitted the declaration.
    """
    method = bind_method(plan)
    needs = plan.algorithm.needs
    has_builtin_update = keeps_update(type(method))
    is_edgewise = has_builtin_update and Needs.EDGEWISE in needs
    reads_messages = method.self_contained or Needs.UNSCREENED in needs or is_edgewise
    return reads_messages and not method.exposure()


def bind_method(plan: Plan) -> Method:
    """Return the plan's method bound to its graph, so that it can report its weaknesses, which wrappers would hide."""
    return plan.method._bind_to_graph(plan.info)
