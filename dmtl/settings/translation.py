"""Replace the aliases in a configuration by dmtl's own names. Each new spec carries a sentence that explains this."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.inputs.kinds import add_brief, get_brief
from dmtl.settings.registry import BUILTIN, OPEN_NAMES, list_component_names, look_up_alias
from dmtl.settings.specs import BUDGET_KEYS, Explained, Given, Spec, get_setting_types, parse_spec


def translate_alias(kind: str, spec: Spec) -> Spec:
    """Return a spec under dmtl's name for its component. A spec that names no alias is returned as it is."""
    alias = None if isinstance(spec, Given) else look_up_alias(kind, spec["name"])
    if alias is None:
        return spec
    implied_spec = parse_spec(alias.component, kind)
    if "" in spec and len(implied_spec) > 1:  # A value without a key sets the first setting.
        implied_spec.pop(next(iter(get_setting_types(kind, implied_spec["name"]))), None)
    noun = "loss" if kind == "task" else kind
    screen = f" with the screen {alias.screen!r}" if alias.screen else ""
    sentence = f"{spec['name']!r} runs as the {noun} {alias.component!r}{screen}."
    note = add_brief(f"{sentence} {alias.difference}".strip(), f"{sentence} {get_brief(alias.difference)}".strip())
    return Explained({**implied_spec, **spec, "name": implied_spec["name"]}, note)


def translate_method(spec: Spec) -> Spec:
    """Return a method's spec under dmtl's name. A word that leaves the choice to the planner stays a word."""
    alias = None if isinstance(spec, Given) else look_up_alias("algorithm", spec["name"])
    if alias and alias.names in OPEN_NAMES["algorithm"]:
        return {**spec, "name": alias.names}
    return translate_alias("algorithm", spec)


def is_method_open(spec: Spec) -> bool:
    """Return whether a method's spec leaves the choice to the planner."""
    return translate_method(spec)["name"] in OPEN_NAMES["algorithm"]


def translate_components(components: Mapping[str, Any]) -> dict[str, Any]:
    """Return the component settings of a configuration with every alias replaced by dmtl's name.

    Papers classify components differently: their method may include a screen, and their attack may be data poisoning.
    """
    specs = dict(components)
    for key, spec in components.items():
        if isinstance(spec, dict):
            specs[key] = translate_method(spec) if key == "algorithm" else translate_alias(key.replace("_", "-"), spec)
    *pre_screens, screen = components["screen"]
    screen = translate_alias("screen", screen)
    method_name = components["algorithm"]["name"]
    alias = look_up_alias("algorithm", method_name)
    if alias and alias.screen:
        if screen["name"] not in ("average", alias.screen):
            raise ConfigError(
                f"{method_name!r} includes the screen {alias.screen!r}, and the screen is {screen['name']!r}. "
                f"Use --algorithm {alias.component}."
            )
        method = specs["algorithm"]
        screen_keys = [key for key in method if key in (*BUDGET_KEYS, *get_setting_types("screen", alias.screen))]
        screen = screen | {"name": alias.screen} | {key: method.pop(key) for key in screen_keys}
    specs["screen"] = [*(translate_alias("pre-screen", spec) for spec in pre_screens), screen]
    specs["byzantine"] = [_translate_group(group) for group in components["byzantine"]]
    return specs


def _translate_group(group: Mapping[str, Any]) -> dict[str, Any]:
    """Translate the attack and poison of a Byzantine group. An attack that names a poison becomes the poison."""
    faults = {kind: translate_alias(kind, group[kind]) for kind in ("attack", "poison") if group.get(kind)}
    attack = faults.get("attack")
    if attack and "poison" not in faults and attack["name"] not in BUILTIN["attack"]:
        poison = translate_alias("poison", attack)
        if poison["name"] in BUILTIN["poison"] and attack["name"] not in list_component_names("attack"):
            sentence = f"{attack['name']!r} runs as the poison {poison['name']!r}: it acts on the rows that dmtl reads."
            return {**group, "attack": None, "poison": Explained(dict(poison), add_brief(sentence, ""))}
    return {**group, **faults}
