"""Reads the manual page of a component from its source: the docstring, the settings, and the string after each setting.

Python drops those strings, so they are read from the syntax tree. That works even for a component whose module cannot
be imported because a package is missing.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
from collections.abc import Iterator
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from textwrap import dedent, wrap
from typing import Any, NamedTuple, TypeAlias

from dmtl.core.errors import unknown
from dmtl.experiment.registry import find, kinds, where
from dmtl.experiment.specs import NESTED_KINDS, describe, settings

__all__ = ["WRITTEN", "Page", "Setting", "kind_of", "read", "rewrap"]

Definition: TypeAlias = ast.ClassDef | ast.FunctionDef


WRITTEN = 112
"""characters of a line of a docstring after which its author has broken it"""


class Setting(NamedTuple):
    """One setting of a component."""

    name: str
    type: str
    required: bool
    default: Any
    """None if it is required"""
    doc: str

    @property
    def values(self) -> str:
        """Its type, or the names from which it is one."""
        kind = self.type.replace("dmtl.algorithms.penalties.penalty.", "")
        options = re.fullmatch(r"Literal\[(.*)\]", kind)
        return options[1].replace("'", "").replace(", ", " | ") if options else kind


class Page(NamedTuple):
    """What the source of a component says about it."""

    kind: str
    name: str
    doc: str
    settings: tuple[Setting, ...]
    component: Any
    """the class or function; None if it cannot be imported"""
    error: str
    """why it cannot be imported"""

    @property
    def summary(self) -> str:
        """The first line of the docstring."""
        return (self.doc or self.error).partition("\n")[0]


def rewrap(text: str, most: int) -> str:
    """Return a docstring in lines of at most ``most`` characters, or as it was written if that is 0.

    A sentence that ended a line although the next word would have fitted still does: it ends a paragraph.
    """
    if not most:
        return text
    paragraphs: list[str] = []
    before = ""
    for line in text.splitlines():
        is_set_off = line.startswith(" ") or re.match(r"\S+ {2,}(?=\S)", line)
        had_room = len(before) + 1 + len(line.split(" ")[0]) <= WRITTEN
        has_ended = before.endswith((".", ":", ";", ".)")) and (had_room or re.match(r"[A-Z][^.:]{2,60}: ", line))
        if before and line and not (is_set_off or has_ended):
            paragraphs[-1] += f" {line}"
        else:
            paragraphs.append(line)
        before = line
    lines = []
    for line in paragraphs:
        indent = " " * (2 + len(line) - len(line.lstrip())) if line[:1] == " " or re.match(r"\S+ {2,}", line) else ""
        lines += wrap(line, most, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False) or [""]
    return "\n".join(lines)


_OTHER_WORDS = {
    "task": ("loss", "losses", "model"),
    "algorithm": ("method",),
    "topology": ("graph",),
    "screen": ("aggregator", "defence", "defense"),
    "data": ("dataset", "data-set"),
}


def kind_of(text: str) -> str:
    """Return the kind of components that a singular or plural names; raise ConfigError if there is none."""
    for kind, words in _OTHER_WORDS.items():
        if text in words or text.removesuffix("s") in words:
            return kind
    for kind in kinds():
        if text in (kind, f"{kind}s", f"{kind.removesuffix('y')}ies", kind.removesuffix("s")):
            return kind
    raise unknown("kind", text, kinds())


def read(kind: str, name: str) -> Page:
    """Return the page of one component; raise ConfigError for an unknown kind or name."""
    location = where(kind, name)
    try:
        component = find(kind, name)
    except Exception as error:  # A third-party module may raise anything at import.
        source = _source_of_module(location)
        doc = (ast.get_docstring(source) if source else None) or ""
        return Page(kind, name, doc, tuple(_settings_in(source)), None, str(error))
    doc = inspect.getdoc(component) or ""
    return Page(kind, name, doc, tuple(_settings_of(kind, name, component)), component, "")


def _settings_of(kind: str, name: str, component: Any) -> Iterator[Setting]:
    """Yield the settings of an imported component."""
    hints = settings(kind, name)
    docs = {setting.name: setting.doc for setting in _settings_in(_source_of(component))}
    for field in dataclasses.fields(component) if hints else ():
        default = field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
        required = default is dataclasses.MISSING
        if required:
            default = None
        if dataclasses.is_dataclass(default) and not isinstance(default, type):
            default = describe(NESTED_KINDS[hints[field.name]], default)["name"]
        yield Setting(field.name, _type_name(hints[field.name]), required, default, docs.get(field.name, ""))


def _type_name(hint: Any) -> str:
    return hint.__name__ if isinstance(hint, type) else str(hint).replace("typing.", "")


def _settings_in(definition: Definition | None) -> Iterator[Setting]:
    """Yield the settings in the source of a class."""
    if not isinstance(definition, ast.ClassDef):
        return
    body = definition.body
    for statement, after in zip(body, [*body[1:], None], strict=True):
        if not isinstance(statement, ast.AnnAssign) or not isinstance(statement.target, ast.Name):
            continue
        hint = ast.unparse(statement.annotation)
        if "ClassVar" not in hint:
            default = _literal(statement.value) if statement.value else None
            yield Setting(statement.target.id, hint, statement.value is None, default, _string(after))


def _literal(value: ast.expr) -> Any:
    try:
        return ast.literal_eval(value)
    except ValueError:
        return ast.unparse(value)


def _string(statement: ast.stmt | None) -> str:
    """Return the text of a string that is a statement; empty for any other statement."""
    if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
        text = statement.value.value
        return inspect.cleandoc(text) if isinstance(text, str) else ""
    return ""


@cache
def _read_source(component: Any) -> str:
    """Return the source of a component. To find a class, Python searches the syntax tree of its whole module."""
    return inspect.getsource(component)


def _source_of(component: Any) -> Definition | None:
    try:
        tree = ast.parse(dedent(_read_source(component)))
    except (OSError, TypeError):  # It is installed without its source.
        return None
    return _definition(tree, component.__name__)


def _source_of_module(location: str) -> Definition | None:
    """Return a definition at ``module:name`` without importing the module; its parent packages are imported."""
    module, _, attribute = location.partition(":")
    try:
        spec = find_spec(module)
        return _definition(ast.parse(Path(str(spec and spec.origin)).read_text("utf-8")), attribute)
    except (ImportError, OSError, SyntaxError, UnicodeDecodeError):
        return None


def _definition(tree: ast.Module, name: str) -> Definition | None:
    for node in tree.body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef) and node.name == name:
            return node
    return None
