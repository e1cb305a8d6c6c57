"""The pages of the reference, made from the package: components from the registry, the Python API, the command line."""

from __future__ import annotations

import inspect
import re
import sys
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import click
import notation
from pictures import picture

import dmtl
from dmtl.cli._docstrings import Page, Setting, read_page
from dmtl.cli.main import cli
from dmtl.cli.show import format_example, list_properties
from dmtl.network.generators.files import read_bundled_sources
from dmtl.settings.families import is_recommended, list_families
from dmtl.settings.registry import FOLDERS, get_import_path, list_component_kinds, list_component_names

__all__ = ["pages"]

KINDS = {
    "algorithm": ("Methods", "What ranks compute and send. Each is an algorithm with a state of its own."),
    "screen": ("Screens", "Robust rules that combine the neighbours' models, for Byzantine neighbours or other tasks."),
    "pre-screen": ("Pre-screens", "Steps in front of a screen, joined to it by a plus sign: nnm+median."),
    "attack": ("Attacks", "Messages of Byzantine ranks."),
    "poison": ("Poisoned data", "Training data of Byzantine ranks."),
    "data": ("Data sets", "Sources of rows and tasks."),
    "partition": ("Partitions", "How the rows of a data set are divided among the ranks."),
    "shift": ("Feature shifts", "How features differ between ranks."),
    "features": ("Feature maps", "The same on all ranks; linear methods learn nonlinear functions on them."),
    "task": ("Losses", "Losses and kinds of models."),
    "penalty": ("Penalties", "How models of several tasks are coupled; for methods with the setting penalty."),
    "topology": ("Topologies", "Graphs of the ranks."),
    "weights": ("Mixing weights", "How much the models of neighbours count in an average."),
    "time-varying": ("Time-varying graphs", "Which links are active in a round."),
    "compressor": ("Compressors", "Shorter messages."),
}
"""kind -> title and description"""
SEPARATE = ("algorithm", "attack", "screen")
"""kinds with a page for each component"""

GROUPS = {
    "Run a network": ("simulate", "Result", "run_study", "StudyResult", "plan", "Plan", "Config", "Topology"),
    "Scaling": ("plot_scaling",),
    "Trained models": ("load", "Trained"),
    "A training loop of your own": ("join", "spawn", "launch", "Peer", "lightning_callback", "trainer_callback"),
    "Estimators for scikit-learn": ("MultiTaskRegressor", "MultiTaskClassifier"),
    "Base classes of components": ("Algorithm", "Screen", "PreScreen", "Attack", "Task", "Needs", "Mixed", "View"),
    "One round": ("run", "Node", "NodeState", "Exchange", "Inbox", "Outbox"),
}
"""The names of ``dmtl`` by subject. Errors and names without a subject follow them."""
FURTHER_CLASSES = {
    "dmtl.core.types": ("Mix", "ProtocolAttack", "Compressor", "TimeVarying"),
    "dmtl.core.task": (
        *("TaskSettings", "Smooth", "Proximable", "Curved", "Dual"),
        *("Weighted", "Reweighting", "Clipping", "Halving", "Windowed"),
    ),
}
"""The base classes that ``dmtl`` itself does not offer, by module."""
_INHERITING = ("Algorithm", "Screen", "PreScreen", "MultiTaskRegressor", "MultiTaskClassifier")
"""The classes whose page includes the members of their undocumented base classes."""


REFERENCES = Path(__file__).with_name("references.toml")
_WORKS = {name: work for work, names in tomllib.loads(REFERENCES.read_text("utf-8")).items() for name in names}
"""how a docstring names a work -> its DOI or arXiv number"""
_ARXIV = r"arXiv[: ]\d{4}\.\d{5}"
_WORK = re.compile("|".join([*map(re.escape, sorted(_WORKS, key=len, reverse=True)), _ARXIV]))
_cited = set[str]()
"""names of works that were found"""


def pages() -> Iterator[tuple[str, str]]:
    """Yield the name and text of every page."""
    kinds_first = [*KINDS, *(kind for kind in list_component_kinds() if kind not in KINDS)]
    yield "reference/index.rst", _index(kinds_first)
    for kind in kinds_first:
        kind_pages = [read_page(kind, name) for name in list_component_names(kind)]
        if kind in SEPARATE:
            yield f"reference/{kind}/index.rst", _listing(kind, kind_pages)
            for page in kind_pages:
                yield f"reference/{kind}/{page.name}.rst", _describe_component(page, "=")
        else:
            title, about = _about(kind)
            parts = [
                _heading(title, "=") + about,
                "",
                *(_describe_component(page, "-") for page in kind_pages),
                _files(kind),
            ]
            yield f"reference/{kind}.rst", "\n".join(parts)
    yield "reference/python.rst", _python()
    yield "reference/command-line.rst", _command_line()
    if unused := _WORKS.keys() - _cited:
        sys.exit(f"{REFERENCES}: no docstring has {sorted(unused)[0]!r}. Name the work as a docstring does.")


def _about(kind: str) -> tuple[str, str]:
    return KINDS.get(kind, (kind.capitalize(), ""))


def _heading(text: str, line: str) -> str:
    return f"{text}\n{line * (2 * len(text))}\n\n"


def _entry(term: str, text: str) -> str:
    """Return an entry of a list: a term, and a description below it."""
    return f"{term}\n   {text}\n"


def _tree(entries: Sequence[str]) -> str:
    return "".join([".. toctree::\n   :hidden:\n\n", *(f"   {entry}\n" for entry in entries), "\n"])


def _index(listed_kinds: Sequence[str]) -> str:
    """Return the first page of the reference."""
    places = {kind: f"{kind}/index" if kind in SEPARATE else kind for kind in listed_kinds}
    rows = [_entry(f":doc:`{places[kind]}`", _about(kind)[1]) for kind in listed_kinds]
    return "\n".join(
        [
            _heading("Components and functions", "="),
            "These pages are made from the package. ``dmtl list`` and ``dmtl show NAME`` print the same in a terminal.",
            "",
            _entry(":doc:`python`", "Functions and classes of the package ``dmtl``."),
            _entry(":doc:`command-line`", "Commands and their options."),
            *rows,
            _tree(["python", "command-line", *places.values()]),
        ]
    )


def _listing(kind: str, kind_pages: Sequence[Page]) -> str:
    """Return the page that lists the components of a kind by family."""
    title, text = _about(kind)
    by_name = {page.name: page for page in kind_pages}
    parts = [_heading(title, "=") + text, ""]
    ordered = [by_name[name] for family in list_families(kind) for name in family.members]
    if first := [f":ref:`{page.name} <{_label(page)}>`" for page in ordered if is_recommended(kind, page.name)]:
        parts.append(f"Recommended: {', '.join(first)}. :doc:`/start` helps to choose.\n")
    for family in list_families(kind):
        parts += [_heading(family.name.capitalize(), "-") + f"{family.about[:1].upper()}{family.about[1:]}.\n"]
        for page in map(by_name.__getitem__, family.members):
            term = f":ref:`{page.name} <{_label(page)}>`" + " **recommended**" * is_recommended(kind, page.name)
            parts.append(_entry(term, notation.inline(page.summary)))
    return "\n".join([*parts, _tree([page.name for page in ordered])])


def _label(page: Page) -> str:
    return f"{page.kind}-{page.name}"


def _link(kind: str) -> Any:
    """Return a function from a name in a docstring to the label of its page: of the same kind, if there are several."""
    order = [kind, *KINDS]

    def label(name: str) -> str:
        return next((f"{each}-{name}" for each in order if name in list_component_names(each)), "")

    return label


def _describe_component(page: Page, line: str) -> str:
    """Return the description of one component."""
    link = _link(page.kind)
    summary, _, rest = page.doc.partition("\n")
    parts = [
        f".. _{_label(page)}:\n\n{_heading(page.name, line)}",
        f".. rst-class:: summary\n\n{notation.inline(summary, link)}\n",
        _picture(page),
        *_paragraphs(rest.strip("\n"), link),
    ]
    if page.settings:
        parts += [".. rubric:: Settings\n", *(_setting(setting, link) for setting in page.settings)]
    parts += [".. rubric:: Use\n", f".. code-block:: console\n\n   {format_example(page)}\n", _in_python(page)]
    parts += [_entry(name.capitalize(), text) for name, text in _facts(page)]
    return "\n".join([*parts, ""])


def _picture(page: Page) -> str:
    svg, text = picture(page.kind, page.name)
    figure = f'<figure class="picture">{svg}<figcaption>{text}</figcaption></figure>'
    return f".. raw:: html\n\n   {figure}\n" if svg else ""


def _inline(text: str, link: Any, formulas: bool = True) -> str:
    """Return a paragraph as reStructuredText, with links to the works that it cites."""
    parts, end = [], 0
    for work in _WORK.finditer(text):
        begin, title, number = work.start(), work.group(), _WORKS.get(work.group(), work.group())
        _cited.add(title)
        if text.count('"', 0, begin) % 2:  # the whole title
            begin = text.rindex('"', 0, begin) + 1
            title = text[begin : text.index('"', begin)]
        identifier = number.removeprefix("arXiv")[1:]
        url = f"https://arxiv.org/abs/{identifier}" if number[:5] == "arXiv" else f"https://doi.org/{number}"
        parts += [notation.inline(text[end:begin], link, formulas), notation.link(title, url)]
        end = begin + len(title)
    return "".join([*parts, notation.inline(text[end:], link, formulas)])


def _paragraphs(text: str, link: Any) -> Iterator[str]:
    """Yield the paragraphs of a docstring as reStructuredText."""
    for label, each in notation.blocks(text):
        if notation.is_reference(each) or label.startswith("Reference"):
            yield f".. rst-class:: source\n\n{_inline(each, link, formulas=False)}\n"
        elif label == "formula":
            yield f".. rst-class:: displayed\n\n{_inline(each, link)}\n"
        elif label.istitle() or label[:1].isupper():
            yield f"**{label}**{'' if each[:1] in ',' else ' '}{_inline(each.strip(), link)}\n"
        elif label:
            yield _entry(f"*{label}*", _inline(each, link))
        else:
            yield _inline(each, link) + "\n"


def _setting(setting: Setting, link: Any) -> str:
    """Return a setting with its type, default and description."""
    default = "required" if setting.required else f"default :code:`{_default(setting.default)}`"
    term = f":code:`{setting.name}`: {notation.inline(setting.values, formulas=False)}, {default}"
    return _entry(term, notation.inline(" ".join(setting.doc.split()), link))


def _default(value: Any) -> str:
    if value is None or value == "":
        return "none" if value is None else "empty"
    return str(value).lower() if isinstance(value, bool) else str(value)


def _in_python(page: Page) -> str:
    """Return the lines that create the component in Python. A required setting without an example is in capitals."""
    if not inspect.isclass(page.component):
        return ""
    package, name = _public_import(page.kind, page.name)
    placeholders = {setting.name: setting.name.upper() for setting in page.settings if setting.required}
    settings = {**placeholders, **getattr(page.component, "example", {})}
    given = ", ".join(f"{key}={value!r}" for key, value in settings.items())
    return f".. code-block:: python\n\n   from {package} import {name}\n\n   {name}({given})\n"


def _facts(page: Page) -> Iterator[tuple[str, str]]:
    """Yield what is known of a component beside its docstring."""
    if page.kind == "algorithm" and (sizes := _message_sizes(page.name)):
        yield "message size", sizes
    for name, text in list_properties(page):
        yield name, notation.inline("; ".join(text.splitlines()), formulas=False)
    yield "source code", f":code:`{get_import_path(page.kind, page.name).replace(':', '.')}`"


def _message_sizes(name: str) -> str:
    """Return how long a message is for a small and for a larger model, on a ring of eight ranks."""
    sizes = []
    for features in (10, 100):
        given = {"data": f"synthetic:features={features}", "topology": "ring", "ranks": 8, "algorithm": name}
        try:
            f, d = dmtl.plan(dmtl.load({**given, "force": True})).node(0).message_shape
        except dmtl.DmtlError:  # it needs another kind of data, task or graph
            return ""
        sizes.append(f * d)
    if not any(sizes):
        return "no messages"
    return f"{sizes[0]} numbers for a model with 11 parameters, {sizes[1]} for one with 101 (ring of eight ranks)"


def _files(kind: str) -> str:
    """Return the graphs that come with the package."""
    if kind != "topology":
        return ""
    sources = read_bundled_sources().items()
    rows = [_entry(f":code:`file:{name}`", notation.inline(text, formulas=False)) for name, text in sources]
    return "\n".join([_heading("Graphs that come with dmtl", "-"), *rows])


def _python() -> str:
    """Return the page of the Python API."""
    left = [name for name in dmtl.__all__ if not any(name in group for group in GROUPS.values())]
    errors = [name for name in left if name.endswith("Error")]
    groups = {**GROUPS, "Others": [name for name in left if name not in errors], "Errors": errors}
    parts = [_heading("Python", "="), ".. module:: dmtl\n"]
    for title, group in groups.items():
        parts += [_heading(title, "-")] if group else []
        for name in group:
            directive = "autoclass" if inspect.isclass(getattr(dmtl, name)) else "autofunction"
            options = "\n   :inherited-members: BaseEstimator, _MetadataRequester" if name in _INHERITING else ""
            parts.append(f".. {directive}:: dmtl.{name}{options}\n")
    for module, classes in FURTHER_CLASSES.items():
        parts += [
            _heading(f"Base classes in {module}", "-"),
            *(f".. autoclass:: {module}.{name}\n" for name in classes),
        ]
    return "\n".join([*parts, _heading("Components", "-"), *_packages()])


def _packages() -> Iterator[str]:
    """Yield the packages of components with their classes, which lead to the pages of the components."""
    by_package: dict[str, list[str]] = {}
    for kind in list_component_kinds():
        for name in list_component_names(kind):
            package, component = _public_import(kind, name)
            by_package.setdefault(package, []).append(f":ref:`{component} <{kind}-{name}>`")
    for package, components in sorted(by_package.items()):
        yield _entry(f":code:`{package}`", ", ".join(sorted(components, key=str.lower)))


def _public_import(kind: str, name: str) -> tuple[str, str]:
    """Return the public package that offers a component, and the component's name there."""
    module, _, attribute = get_import_path(kind, name).partition(":")
    packages = [f"dmtl.{folder}" for folder in FOLDERS if module.startswith(f"dmtl.{folder}.")]
    return max(packages, key=len, default=module), attribute


def _command_line() -> str:
    """Return the page of the commands, from what ``--help`` knows."""
    parts = [_heading("Command line", "="), *_texts(cli.help)]
    for name, command in sorted(cli.commands.items()):
        context = click.Context(command, info_name=f"dmtl {name}")
        usage = " ".join(command.get_usage(context).split()[1:])
        parts += [f".. _dmtl-{name}:\n\n{_heading(f'dmtl {name}', '-')}.. code-block:: console\n\n   {usage}\n"]
        parts += _texts(command.help)
        for record in filter(None, (option.get_help_record(context) for option in command.params)):
            parts.append(_entry(f":code:`{record[0]}`", notation.inline(record[1] or "...", formulas=False)))
    return "\n".join(parts)


def _texts(text: str | None) -> list[str]:
    """Return the paragraphs of a help text."""
    paragraphs = inspect.cleandoc(text or "").split("\n\n")
    return [notation.inline(" ".join(each.split()), formulas=False) + "\n" for each in paragraphs]
