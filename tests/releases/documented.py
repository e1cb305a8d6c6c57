"""The names, keywords, commands, flags and settings that the user docs of the last release show.

    python tests/releases/documented.py    # store those of this checkout in documented.json; only for a release

The user docs are the READMEs, docs/ without upgrading.md, examples/, the pages of --help and of 'dmtl show', and the
API pages of the site. To withdraw an entry, delete it from documented.json, and give the upgrade step in the changelog.
"""

import ast
import dataclasses
import inspect
import json
import re
import textwrap
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path

import dmtl
from dmtl.cli._docstrings import read_page
from dmtl.cli.main import cli
from dmtl.settings.registry import find_component, get_import_path, list_component_kinds, list_component_names

ROOT = Path(__file__).parents[2]
FILE = Path(__file__).with_suffix(".json")
RECEIVERS = {"peer": "dmtl.Peer", "view": "dmtl.View", "inbox": "dmtl.Inbox", "task": "dmtl.Task"}
"""The class for which the docs use each of these variables."""
ONLY_FOR_STORED_RUNS = ("by_type", "guessed")


def read_documented():
    return json.loads(FILE.read_text("utf-8"))


def list_released_components(kind):
    """Return the names of the components of one kind that the last release has."""
    return {entry.split()[1] for entry in read_documented()["components"] if entry.split()[0] == kind}


@cache
def resolve(path):
    """Return the object at a dotted path, or None for an attribute that only instances have."""
    owner, _, name = path.rpartition(".")
    if owner:
        parent = resolve(owner)
        if hasattr(parent, name):
            return getattr(parent, name)
        for base in getattr(parent, "__mro__", ()):
            source = inspect.getsource(base) if base.__module__.startswith("dmtl") else ""
            if name in inspect.get_annotations(base) or re.search(rf"\b(self|run)\.{name}\b[^=\n]*= ", source):
                return None
    return import_module(path)


def list_keywords(path):
    """Return the keywords of a callable. Those that it passes on are the settings of a run."""
    parameters = inspect.signature(resolve(path)).parameters.values()
    names = {item.name for item in parameters if item.kind not in (item.VAR_KEYWORD, item.VAR_POSITIONAL)}
    if any(item.kind is item.VAR_KEYWORD for item in parameters):
        names.update(dmtl.Config.__struct_fields__)
    return names


def list_flags(command, with_hidden=True):
    options = [item for item in cli.commands[command].params if with_hidden or not getattr(item, "hidden", False)]
    return {flag for option in options for flag in (*option.opts, *option.secondary_opts) if flag.startswith("-")}


def list_settings(kind, name):
    component = find_component(kind, name)
    return {field.name for field in dataclasses.fields(component)} if dataclasses.is_dataclass(component) else set()


@cache
def read_package():
    return "".join(path.read_text("utf-8") for path in (ROOT / "dmtl").rglob("*.py"))


CHECKS = {
    "python": lambda path: resolve(path) or True,
    "keywords": lambda path, keyword: keyword in list_keywords(path),
    "commands": lambda name: cli.commands[name],
    "flags": lambda command, flag: flag in list_flags(command),
    "components": find_component,
    "component settings": lambda kind, name, setting: setting in list_settings(kind, name),
    "run settings": lambda name: name in dmtl.Config.__struct_fields__,
    "variables": lambda name: name in read_package(),
}


def exists(section, entry):
    try:
        return CHECKS[section](*entry.split()) is not False
    except Exception:
        return False


def find_python(code, names, keywords):
    """Add the imports of a piece of code and their attributes to ``names``, and those of its calls to ``keywords``."""
    try:
        tree = ast.parse(textwrap.dedent(code))
    except SyntaxError:
        return
    paths = {"dmtl": "dmtl", **RECEIVERS}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and (node.module or "").split(".")[0] == "dmtl":
            paths |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
            names |= {f"{node.module}.{alias.name}" for alias in node.names}
    for node in ast.walk(tree):
        target = node.func if isinstance(node, ast.Call) else node
        if isinstance(target, ast.Name | ast.Attribute) and re.fullmatch(r"[\w.]+", text := ast.unparse(target)):
            head, dot, rest = text.partition(".")
            if head in paths and (dot or head not in RECEIVERS):
                names.add(path := paths[head] + dot + rest)
                keywords |= {f"{path} {keyword.arg}" for keyword in getattr(node, "keywords", ()) if keyword.arg}


def list_api():
    """Yield the names on the API pages of the site, with the public members of the classes."""
    further = re.search(r"(?ms)^FURTHER_CLASSES = (\{.*?^\})", (ROOT / "docs/site/reference.py").read_text("utf-8"))
    for module, names in {"dmtl": dmtl.__all__, **eval(further[1], {})}.items():
        for path in (f"{module}.{name}" for name in names):
            yield path
            for base in getattr(resolve(path), "__mro__", ()):
                if base.__module__.startswith("dmtl."):
                    members = {*vars(base), *inspect.get_annotations(base)}
                    yield from (f"{path}.{name}" for name in members if name[0] != "_")


def extract():
    """Return what the user docs of this checkout show and its package has, by section."""
    pages = [*ROOT.glob("README*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.*")]
    texts = {
        page: page.read_text("utf-8")
        for page in pages
        if page.name != "upgrading.md" and page.suffix in (".md", ".py", ".toml", ".sh")
    }
    overview = cli.make_context("dmtl", [], resilient_parsing=True).get_help()
    commands = {name for name in cli.commands if re.search(rf"(?m)^  {name} ", overview)}
    help_pages = [cli.commands[name].make_context(name, [], resilient_parsing=True).get_help() for name in commands]
    manual = [read_page(kind, name) for kind in list_component_kinds() for name in list_component_names(kind)]
    prose = "\n".join([*texts.values(), overview, *help_pages])
    everything = "\n".join([prose, *(page.doc for page in manual)])

    names = set(re.findall(r"(?<![\w/.-])dmtl(?:\.[A-Za-z]\w*)+", everything))
    names |= {f"dmtl.Peer.{name}" for name in re.findall(r"\bpeer\.([a-z]\w*)", everything)}
    keywords = set()
    for page, text in texts.items():
        blocks = re.findall(r"(?s)```\w*\n(.*?)```", text) + re.findall(r"`([^`\n]+)`", text)
        for code in [text] if page.suffix == ".py" else blocks:
            find_python(code, names, keywords)
    for page in manual:  # 'dmtl show' names the class of a component, and its package exports it.
        module, _, name = get_import_path(page.kind, page.name).partition(":")
        packages = [".".join(module.split(".")[:depth]) for depth in (2, 3) if depth <= module.count(".")]
        names |= {f"{package}.{name}" for package in packages if "._" not in package}
    api = {*list_api()}
    for path in api - {"dmtl.Config", "dmtl.Needs"}:  # The keywords of an enumeration depend on Python's version.
        with suppress(Exception):
            if path.count(".") == 1 or inspect.isfunction(resolve(path)):
                optional = [p for p in inspect.signature(resolve(path)).parameters.values() if p.default is not p.empty]
                keywords |= {f"{path} {parameter.name}" for parameter in optional if parameter.name[0] != "_"}
    flags = {f"{name} {flag}" for name in commands for flag in list_flags(name, with_hidden=False)}
    for name, rest in re.findall(r"\bdmtl ([a-z]+)([^`'\n]*)", everything.replace("\\\n", " ")):
        flags |= {f"{name} {flag}" for flag in re.findall(r"(?<!\S)--[a-z][\w-]*", rest.partition(" -- ")[0])}
    run_settings = {*re.findall(r"(?<![\w:,-])([a-z_]+) ?=", prose), *re.findall(r"`([a-z_]+)`", prose)}
    run_settings |= {flag.split("--")[-1].replace("-", "_") for flag in flags if flag.startswith("run ")}
    sections = {
        # The page of Config lists every field, so the prose decides which ones users know.
        "python": {name for name in names | api if not name.startswith("dmtl.Config.")},
        "keywords": {key for key in keywords if not key.startswith("dmtl.Config ") or key.split()[1] in run_settings},
        "commands": commands,
        "flags": flags,
        "components": {f"{page.kind} {page.name}" for page in manual},
        "component settings": {
            f"{page.kind} {page.name} {setting.name}"
            for page in manual
            for setting in page.settings
            if setting.name not in ONLY_FOR_STORED_RUNS
        },
        "run settings": run_settings,
        "variables": {*re.findall(r"\bDMTL_[A-Z_]+", everything)},
    }
    return {name: sorted(entry for entry in entries if exists(name, entry)) for name, entries in sections.items()}


if __name__ == "__main__":
    FILE.write_text(json.dumps(extract(), indent=1) + "\n", "utf-8")
