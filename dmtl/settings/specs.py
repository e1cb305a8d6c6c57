"""Convert between strings, objects and specs. A spec is a dictionary of a component's name and settings.

A string looks like ``torus:2x4``, ``trimmed-mean:b=1`` or ``nnm:f=2+trimmed-mean:b=2``. A component from the user's
code is ``own.py:Class:key=value`` or ``package.module:Class:key=value``. A setting may itself be a component, as in
``sleeper:t0=50,inner=(alie:z=1.5)``, where the brackets are needed only around a comma. The kind of a component is its
category, such as 'screen' or 'attack'.
"""

from __future__ import annotations

import dataclasses
import os
import re
import typing
from collections.abc import Mapping
from functools import cache
from math import isfinite
from typing import Any

import msgspec
import numpy as np

from dmtl.algorithms.penalties.penalty import Linked, Penalty
from dmtl.core.errors import CompatibilityError, ConfigError, make_unknown_name_error
from dmtl.core.types import Attack, Method, PreScreen, Screen
from dmtl.inputs.files import NESTING
from dmtl.inputs.places import describe_user_frames
from dmtl.network.topology import Topology, as_networkx
from dmtl.network.weights import Graph
from dmtl.screens.piped import Piped
from dmtl.settings.registry import BUILTIN, find_component, get_component_name, list_component_names, look_up_alias
from dmtl.settings.user_code import is_import_path

Spec = dict[str, Any]
"""A component's ``name`` and its given settings. A value without a key is stored under '', for the first field."""

BUDGET_KEYS = ("b", "f")
"""The two symbols that papers use for the number of Byzantine neighbours. A built-in component accepts either."""
MAX_INTEGER = 10**9
"""The largest integer that a setting may have, so that counts and indices fit into machine integers."""
MAX_MAGNITUDE = 1e30
"""The largest finite number in a setting, and the inverse of the smallest, so that products of a few stay finite."""
NESTED_KINDS: Mapping[Any, str] = {Attack: "attack", Penalty: "penalty", Penalty | None: "penalty", Linked: "penalty"}
"""For each type of setting that is itself a component, the kind of that component."""


class Given(dict[str, Any]):
    """The spec of a component that was given as an object. ``make_from_spec`` returns that same object."""

    def __init__(self, spec: Spec, component: Any) -> None:
        super().__init__(spec)
        self.component = component


class GivenClass(Given):
    """The spec of a component whose class is given, so that the planner can still choose its open settings."""

    def __or__(self, changes: Any) -> Any:
        return GivenClass({**self, **changes}, self.component)

    @property
    def setting_types(self) -> dict[str, Any]:
        """The settings of the class with their types, in order."""
        return _get_field_types(self.component)


class Explained(dict[str, Any]):
    """A spec that differs from the user's input, with a sentence that explains the difference to the user."""

    def __init__(self, spec: Spec, sentence: str) -> None:
        super().__init__(spec)
        self.sentence = sentence

    def __or__(self, changes: Any) -> Any:
        return Explained({**self, **changes}, self.sentence)


def parse_spec(text: Any, setting_name: str) -> Spec:
    """Parse one component into a spec. A graph may be given as a bare file path.

    ``setting_name`` is the option or key that holds the component.
    """
    if isinstance(text, Mapping) and isinstance(text.get("name"), str):
        return text if isinstance(text, Given | Explained) else {key: _to_python(text[key]) for key in text}
    if not isinstance(text, str):
        raise ConfigError(f'{setting_name} is {text!r}. Write a string, or a table {{ name = "NAME", key = value }}.')
    if (
        setting_name in ("topology", "graph") and ":" not in text and "." in text.partition(",")[0]
    ):  # An import path has a colon.
        text = f"file:{text}"
    name, _, settings_text = text.strip().partition(":")
    if is_import_path(name):
        attribute, _, settings_text = settings_text.partition(":")
        name = f"{name}:{attribute}"
    if not name:
        raise ConfigError(f"{setting_name} is empty. Write a name, or name:key=value.")
    spec: Spec = {"name": name}
    if name == "networkx":  # Its lists may be written as in Python.
        settings_text = settings_text.replace("[", "(").replace("]", ")")
        settings_text = re.sub(r"^(\w+):", r"\1,", settings_text)  # Other components have a colon after their name.
    if re.fullmatch(r"([\w-]+=[-\d.e%]+[:,])+[\w-]+=[^:]+", settings_text):  # After a number, a colon means a comma.
        settings_text = settings_text.replace(":", ",")
    parts = _split_settings(settings_text) if settings_text else []
    lacks_path = name in ("file", "images") and not any(part.partition("=")[0].strip() == "path" for part in parts)
    for part in parts:
        key, equals, value = part.partition("=")
        if not equals or (len(spec) == 1 and ("/" in key or (lacks_path and _is_path_like(part)))):
            key = ""
            value = part
        if key.strip() in spec or not value.strip():
            raise ConfigError(f"{setting_name} is {text!r}: {part!r} is not understood. Write name:value,key=value.")
        spec[key.strip().replace("-", "_")] = _strip_quotes(value.strip())
    return spec


def _is_path_like(text: str) -> bool:
    """Return whether a text such as ``year=2020/rows.csv`` has a folder or a suffix, or names something that exists."""
    return bool(re.search(r"/|\.[A-Za-z]", text)) or os.path.exists(_strip_quotes(text))


def parse_screen_chain(text: Any, setting_name: str) -> list[Spec]:
    """Return the specs of pre-screens and a screen joined by ``+``, or of a list of them.

    Pre-screens alone are followed by the average.
    """
    parts: list[Any] = text.split("+") if isinstance(text, str) else text if isinstance(text, list) else [text]
    if not parts:
        raise ConfigError(f"{setting_name} is an empty list. Leave it out, or name a component in it.")
    specs = [parse_spec(part, setting_name) for part in parts]
    last_name = specs[-1]["name"]
    if last_name in BUILTIN["screen"] or last_name == "auto":  # Other names make every rank read all entry points.
        return specs
    is_screen = (
        last_name in list_component_names("screen")
        if look_up_alias("pre-screen", last_name)
        else last_name not in list_component_names("pre-screen")
    )
    return specs if is_screen else [*specs, {"name": "average"}]


def get_setting_types(kind: str, name: str) -> dict[str, Any]:
    """Return the settings of a component with their types, in order."""
    return _get_field_types(find_component(kind, name))


@cache
def _get_field_types(component: Any) -> dict[str, Any]:
    if not dataclasses.is_dataclass(component):
        return {}
    hints = typing.get_type_hints(component)
    return {field.name: hints[field.name] for field in dataclasses.fields(component)}


def convert_setting(component: type, key: str, value: Any, setting_name: str) -> Any:
    """Convert a value to the type of a component's setting; ``setting_name`` begins the message of a ConfigError."""
    return _convert_value(value, _get_field_types(component)[key], setting_name)


def make_from_spec(kind: str, spec: Spec) -> Any:
    """Create the component of a spec. Raises ConfigError for the first invalid setting."""
    return _make_nested(kind, spec, 0)


def _make_nested(kind: str, spec: Spec, depth: int) -> Any:
    """Create a component that is nested in ``depth`` others."""
    if depth:
        NESTING.check(kind, depth)
    if isinstance(spec, Given) and not isinstance(spec, GivenClass):
        return spec.component
    name = spec["name"]
    values: dict[str, Any] = {}
    component = spec.component if isinstance(spec, GivenClass) else find_component(kind, name)
    hints = _get_field_types(component)
    if getattr(component, "_has_open_keywords", False):
        keywords = {key: str(value) for key, value in spec.items() if key not in ("name", "", *hints)}
        spec = {key: value for key, value in spec.items() if key not in keywords}
        values["keywords"] = tuple(keywords.items())
    for key, value in spec.items():
        if key == "name":
            continue
        field = key or next(iter(hints), "")
        if field in BUDGET_KEYS and name in BUILTIN[kind]:
            field = next((letter for letter in BUDGET_KEYS if letter in hints), field)
        if field not in hints:
            raise _make_unknown_setting_error(kind, name, key or str(value), hints)
        if field in values:
            raise ConfigError(f"{kind} {name!r} has {field!r} twice. Give it once.")
        if hints[field] in NESTED_KINDS:
            inner_spec = parse_spec(_strip_brackets(value), f"{field} of {kind} {name!r}")
            values[field] = _make_nested(NESTED_KINDS[hints[field]], inner_spec, depth + 1)
        else:
            values[field] = _convert_value(value, hints[field], f"{kind} {name!r} has {field}={value!r}")
    missing_keys = [
        declared_field.name
        for declared_field in dataclasses.fields(component)
        if _is_required(declared_field) and declared_field.name not in values
    ]
    if missing_keys and isinstance(spec, GivenClass):
        raise ConfigError(f"{kind} {name!r} needs {missing_keys[0]!r}. Give it a default, or use functools.partial.")
    if missing_keys:
        example = getattr(component, "example", {}).get(missing_keys[0]) if name in BUILTIN[kind] else None
        example_text = "" if example is None else f", such as {missing_keys[0]}={example}"
        raise ConfigError(
            f"{kind} {name!r} needs {missing_keys[0]!r}. Write {name}:{missing_keys[0]}=VALUE{example_text}."
        )
    return component(**values)


def make_optional(kind: str, spec: Spec | None) -> Any:
    """Create the component of a spec, or return None if there is no spec."""
    return make_from_spec(kind, spec) if spec else None


def complete_spec(kind: str, component: Any, spec: Spec | None = None) -> Spec | None:
    """Return the spec with all settings of a component, or None if there is no component.

    If the user gave this very component as an object, the result is ``spec`` itself. A copy of such an object with
    other settings stays an object if its class is the user's, because no name may find that class.
    """
    if isinstance(spec, Given) and spec.component is component:
        return spec
    if component is None:
        return None
    full_spec = describe_as_spec(kind, component)
    is_own_copy = type(spec) is Given and type(spec.component) is type(component) and is_import_path(full_spec["name"])
    return Given(full_spec, component) if is_own_copy else full_spec


def describe_as_spec(kind: str, component: Any) -> Spec:
    """Return the full spec of a component: its name and every setting that is not None."""
    name = get_component_name(kind, f"{type(component).__module__}:{type(component).__qualname__}")
    fields = dataclasses.fields(component) if dataclasses.is_dataclass(component) else ()
    values = {field.name: value for field in fields if (value := getattr(component, field.name)) is not None}
    if getattr(component, "_has_open_keywords", False):
        values.update(values.pop("keywords"))
    return {"name": name, **{key: _describe_value(value) for key, value in values.items()}}


def find_builtin(kind: str, component: Any) -> str:
    """Return the name of the nearest built-in component among a component's class and its bases, or an empty string.

    The component may be a spec of the user's request, but no planned one, whose class need not be importable.
    """
    component = component.component if isinstance(component, Given) else component
    if isinstance(component, dict):
        component = find_component(kind, component["name"])
    cls = component if isinstance(component, type) else type(component)
    paths = (f"{base.__module__}:{base.__qualname__}" for base in cls.__mro__)
    return next((name for path in paths for name, own_path in BUILTIN[kind].items() if own_path == path), "")


def find_builtin_method(method: Method | Spec) -> str:
    """Return the name of the built-in method that a method is or inherits from, or an empty string."""
    return find_builtin("algorithm", method)


def _describe_value(value: Any) -> Any:
    """Return a setting's value, or its spec if it is itself a component."""
    kind = next((kind for base, kind in NESTED_KINDS.items() if isinstance(value, base)), "")
    return describe_as_spec(kind, value) if kind else _to_python(value)


def _to_python(value: Any) -> Any:
    """Return a setting's value with Python's numbers in place of numpy's, which cannot be stored."""
    if type(value) in (list, tuple):
        return type(value)(item.item() if isinstance(item, np.generic) else item for item in value)
    return value.item() if isinstance(value, np.generic) else value


def make_screen(specs: list[Spec]) -> Screen:
    """Create the screen of the last spec, preceded by the pre-screens of the others.

    Raises CompatibilityError if a pre-screen merges neighbours and the screen judges each neighbour by itself.
    """
    pre_screens = tuple(make_from_spec("pre-screen", spec) for spec in specs[:-1])
    if any(isinstance(part, Screen) and not isinstance(part, PreScreen) for part in pre_screens):
        raise ConfigError("a screen or a function must come last. Write what precedes it as a dmtl.PreScreen.")
    screen: Screen = make_from_spec("screen", specs[-1])
    merging_name = next((spec["name"] for spec, part in zip(specs, pre_screens, strict=False) if part.merges), "")
    if merging_name and screen.by_neighbour:
        raise CompatibilityError(
            f"{merging_name!r} merges neighbours, and {specs[-1]['name']!r} judges each of them by itself. "
            f"Leave {merging_name!r} out, or use the pre-screen 'nnm'."
        )
    return Piped(pre_screens, screen) if pre_screens else screen


def build_topology(graph: Graph, weights: str) -> Topology:
    """Return the topology that consists of a graph and the mixing weights named by ``weights``."""
    rule = find_component("weights", weights)
    if not is_import_path(weights):
        return Topology(graph, rule.on(graph))
    try:
        matrix = np.asarray(rule(as_networkx(graph)), np.float64)
    except Exception as error:  # The user's function may raise anything.
        raise ConfigError(
            f"the weights {weights!r} failed on the graph, {type(error).__name__}: {error}. "
            f"Give a function that returns a matrix.{describe_user_frames(error)}"
        ) from error
    return Topology(graph, matrix)


def describe_screen(screen: Screen) -> list[Spec]:
    """Return the full specs of a screen and its pre-screens. This is the inverse of ``make_screen``."""
    if not isinstance(screen, Piped):
        return [describe_as_spec("screen", screen)]
    return [*(describe_as_spec("pre-screen", part) for part in screen.pre), describe_as_spec("screen", screen.screen)]


def _split_settings(text: str) -> list[str]:
    """Split at the commas outside brackets and quotation marks."""
    parts = [""]
    depth = 0
    is_quoted = False
    for character in text:
        is_quoted ^= character == '"'
        depth += (character == "(") - (character == ")")
        if character == "," and depth <= 0 and not is_quoted:
            parts.append("")
        else:
            parts[-1] += character
    return parts


def _strip_quotes(value: str) -> str:
    """Return a value without the quotation marks around it, which a path with a comma needs."""
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] == '"' and '"' not in value[1:-1] else value


def _strip_brackets(value: Any) -> Any:
    """Return a spec without the brackets or quotation marks around it."""
    is_enclosed = isinstance(value, str) and value[:1] + value[-1:] in ("()", '""', "''")
    return value[1:-1] if is_enclosed else value


def _is_required(field: dataclasses.Field[Any]) -> bool:
    return field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING


def _make_unknown_setting_error(kind: str, name: str, key: str, hints: Mapping[str, Any]) -> ConfigError:
    if not hints:
        return ConfigError(f"{kind} {name!r} has no settings, got {key!r}. Write {name} alone.")
    return make_unknown_name_error(f"setting of {kind} {name!r}:", key, hints)


def _convert_value(value: Any, hint: Any, setting_name: str) -> Any:
    """Convert a value to the type ``hint``; raise ConfigError if it does not fit, or is too large or too small.

    A numeric string becomes a number even if the type allows strings too.
    """
    allowed_types = typing.get_args(hint) or (hint,)
    if isinstance(value, str) and str in allowed_types and float in allowed_types:
        try:
            value = float(value)
        except ValueError:
            return value
    try:
        typed_value = msgspec.convert(value, hint, strict=False)
    except msgspec.ValidationError as error:
        reason = str(error).replace("`", "")
        if float in allowed_types and (words := [word for option in allowed_types for word in typing.get_args(option)]):
            reason = f"it must be a float, or {' or '.join(map(str, words))}"
        raise ConfigError(f"{setting_name}. {reason[0].upper()}{reason[1:]}.") from None
    if isinstance(typed_value, int) and abs(typed_value) > MAX_INTEGER:
        raise ConfigError(f"{setting_name}. It is at most {MAX_INTEGER:,}.")
    if (
        isinstance(typed_value, float)
        and isfinite(typed_value)
        and typed_value
        and not 1 / MAX_MAGNITUDE <= abs(typed_value) <= MAX_MAGNITUDE
    ):
        raise ConfigError(f"{setting_name}. It is 0 or between {1 / MAX_MAGNITUDE:g} and {MAX_MAGNITUDE:g}.")
    return typed_value
