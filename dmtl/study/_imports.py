"""The files that the user's code imports, and whether this process has loaded their present content."""

from __future__ import annotations

import ast
import marshal
import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from dmtl.places import LOADED_SOURCES, RUN_SOURCES, is_installed, is_user_file

__all__ = ["find_other_constant", "find_outdated_file", "follow_imports", "list_imports"]

_BYTECODE_HEADER = 16


@lru_cache(maxsize=2**12)
def list_imports(source: bytes) -> list[tuple[int, list[str]]]:
    """Return the number of leading dots and the parts of each name that a source imports, also within functions."""
    imports = []
    with suppress(SyntaxError, ValueError):  # The run reports the error in the file.
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                imports += [(0, alias.name.split(".")) for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                package = node.module.split(".") if node.module else []
                imports += [(node.level, [*package, alias.name]) for alias in node.names]
    return imports


def follow_imports(files: Iterable[str]) -> dict[str, bytes]:
    """Return the contents of the ``files`` and of all that they import, except libraries, without running any."""
    sources: dict[str, bytes] = {}
    waiting_files = [*files]
    while waiting_files:
        if (file := waiting_files.pop()) not in sources:
            with suppress(OSError):  # The run reports the error if it needs the file.
                sources[file] = Path(file).read_bytes()
                for level, parts in list_imports(sources[file]):
                    waiting_files += _locate_import(Path(file), level, parts)
    return sources


def _locate_import(file: Path, level: int, parts: list[str]) -> Iterator[str]:
    """Yield the user's files that one import in a ``file`` can run."""
    folders = [str(folder) for folder in file.parents[level - 1 : level]]
    if parts[0] in ("importlib", "pkgutil") and file.with_name("__init__.py").is_file():
        yield from map(str, file.parent.rglob("*.py"))  # Such a package may import its modules by computed names.
    for index, name in enumerate(parts):
        if name == "*":
            yield from (str(path) for folder in folders for path in Path(folder).glob("*.py"))
        try:
            spec = PathFinder.find_spec(name, folders) if level or index else find_spec(name)
        except (ImportError, ValueError):  # The module __main__ may have no spec.
            return
        if spec is None or (spec.origin and not (level or index or is_user_file(spec))):
            return
        if spec.origin and not is_installed(spec.origin):  # A namespace package may also have installed parts.
            yield spec.origin
        folders = [*(spec.submodule_search_locations or ())]


def find_outdated_file(sources: Mapping[str, bytes]) -> str:
    """Return a file that this process has loaded with another content than in ``sources``, or an empty string."""
    specs = {module: module.__spec__ for module in [*sys.modules.values()] if type(module) is ModuleType}
    modules = {module: spec for module, spec in specs.items() if spec and spec.origin in sources}
    for spec in modules.values():
        file = str(spec.origin)
        if spec.name.endswith(".py") or (file in RUN_SOURCES and not _is_imported(Path(file).stem, sources)):
            continue  # The study uses what FILE.py has defined, even if the user has also imported that file.
        if file not in LOADED_SOURCES or LOADED_SOURCES[file][0] is not spec:  # The user has imported or reloaded it.
            source = Path(file).read_bytes()
            if _has_other_code(spec, source, modules):
                return file
            LOADED_SOURCES[file] = spec, source
        if LOADED_SOURCES[file][1] != sources[file]:
            return file
    return next((file for file, source in RUN_SOURCES.items() if sources.get(file, source) != source), "")


def find_other_constant(sources: Mapping[str, bytes]) -> str:
    """Return a clause on a constant or default that a loaded module has otherwise than its source, or an empty string.

    Either the file has been edited, or the user's program has changed the module.
    """
    trees = {}
    for file, source in sources.items():
        with suppress(SyntaxError, ValueError):  # The run reports the error in the file.
            trees[file] = ast.parse(source)
    stores = _count_stores(trees)
    for module in [*sys.modules.values()]:
        file = str(module.__spec__.origin) if type(module) is ModuleType and module.__spec__ else ""
        if file not in trees or (file in RUN_SOURCES and not _is_imported(Path(file).stem, sources)):
            continue
        for name, node, value in _pair_constants(trees[file].body, vars(module), stores[file]):
            with suppress(ValueError, TypeError):  # The expression is no literal.
                if type(value) in (bool, int, float, str) and value != ast.literal_eval(node):
                    return f"{name} is {value!r} in this interpreter, and {ast.unparse(node)} in {file}"
    return ""


def _count_stores(trees: Mapping[str, ast.Module]) -> dict[str, Counter[str]]:
    """Return for each file the number of places in all files that can set a name in its module or its classes."""
    stores = {file: Counter[str]() for file in trees}
    attributes = Counter[str]()
    for file, tree in trees.items():
        for node in ast.walk(tree):
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                stores[file][node.id] += 1
            elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                attributes[node.attr] += ast.unparse(node.value) != "self"
            elif isinstance(node, ast.alias):
                stores[file][node.asname or node.name] += 1
    all_stores = sum(stores.values(), Counter[str]())  # An import of * can bring a name from any other file.
    return {file: (all_stores if "*" in names else names) + attributes for file, names in stores.items()}


def _pair_constants(
    body: list[ast.stmt], namespace: Mapping[str, Any], stores: Mapping[str, int]
) -> Iterator[tuple[str, ast.expr, Any]]:
    """Yield the name, the expression and the loaded value of each default, and of each name that is assigned once."""
    for node in body:
        member = namespace.get(getattr(node, "name", ""))
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
            yield from [(name, node.value, namespace.get(name))] * (stores.get(name) == 1)
        elif isinstance(node, ast.ClassDef) and isinstance(member, type):
            yield from _pair_constants(node.body, vars(member), stores)
        elif isinstance(node, ast.FunctionDef) and isinstance(member, FunctionType) and not node.decorator_list:
            for default, value in zip(node.args.defaults, member.__defaults__ or (), strict=False):
                yield f"a default of {node.name}", default, value
            for argument, keyword_default in zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True):
                if keyword_default:
                    yield f"a default of {node.name}", keyword_default, (member.__kwdefaults__ or {}).get(argument.arg)


def _is_imported(name: str, sources: Mapping[str, bytes]) -> bool:
    return any(name in parts for source in sources.values() for _, parts in list_imports(source))


def _has_other_code(spec: ModuleSpec, source: bytes, modules: Iterable[ModuleType]) -> bool:
    """Return whether a module's cached bytecode, or its functions in any of the ``modules``, differ from a source."""
    if type(spec.loader) is not SourceFileLoader:  # Other loaders may rewrite the code.
        return False
    try:
        codes = [compile(source, str(spec.origin), "exec", dont_inherit=True)]
    except SyntaxError:
        return True
    for code in codes:
        codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
    members = [member for module in modules for member in vars(module).values()]
    members += [member for owner in members if isinstance(owner, type) for member in vars(owner).values()]
    functions = [vars(member).get("__wrapped__", member) for member in members if isinstance(member, FunctionType)]
    loaded_codes = [function.__code__ for function in functions if isinstance(function, FunctionType)]
    cached = Path(spec.cached or "")
    is_cache_renewed = cached.is_file() and os.access(cached.parent, os.W_OK) and not sys.dont_write_bytecode
    if is_cache_renewed and marshal.loads(cached.read_bytes()[_BYTECODE_HEADER:]) != codes[0]:
        return True
    return any(code.co_filename == spec.origin and code not in codes for code in loaded_codes)
