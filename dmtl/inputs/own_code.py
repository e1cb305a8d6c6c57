"""The user's files that some code imports, which are found without running any of them."""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache, lru_cache
from importlib.machinery import PathFinder
from importlib.util import find_spec
from pathlib import Path


def _read(file: str) -> bytes | None:
    with suppress(OSError):  # The run reports the error if it needs the file.
        return Path(file).read_bytes()
    return None


@lru_cache(maxsize=2**12)
def _list_imports(source: bytes) -> list[tuple[int, list[str]]]:
    """Return the number of leading dots and the parts of each imported name, also within functions."""
    imports: list[tuple[int, list[str]]] = []
    with suppress(SyntaxError, ValueError):  # The run reports the error in the file.
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Import(aliases):
                    imports.extend((0, alias.name.split(".")) for alias in aliases)
                case ast.ImportFrom(module, aliases, level):
                    package = module.split(".") if module else []
                    imports.extend((level, [*package, alias.name]) for alias in aliases)
                case ast.Attribute(ast.Name("importlib"), "import_module"):
                    imports.append((0, ["importlib"]))
    return imports


def follow_imports(files: Iterable[str]) -> dict[str, bytes]:
    """Return the contents of the ``files`` and of all that they import, except libraries, without running any."""
    sources: dict[str, bytes] = {}
    waiting_files = [file for file in files if not _is_installed(file)]
    while waiting_files:
        if (file := waiting_files.pop()) not in sources and (source := _read(file)) is not None:
            sources[file] = source
            waiting_files += [path for level, parts in _list_imports(source) for path in _locate(file, level, parts)]
    return sources


def locate_code(location: str) -> list[str]:
    """Return the user's files that are run first when FILE.py or package.module is loaded."""
    return [os.path.realpath(location)] if location.endswith(".py") else [*_locate("", 0, location.split("."))]


def _locate(file: str, level: int, parts: list[str]) -> Iterator[str]:
    """Yield the user's files that one import in a ``file`` can run."""
    folders = [str(folder) for folder in Path(file).parents[level - 1 : level]]
    is_loader = parts[0] in ("importlib", "pkgutil") and not {"metadata", "resources"} & {*parts}
    if is_loader and Path(file).parent.joinpath("__init__.py").is_file():
        yield from _list_modules_below(Path(file).parent)  # It may import them by computed names.
    for index, name in enumerate(parts):
        if name == "*":
            yield from (str(path) for folder in folders for path in Path(folder).glob("*.py"))
        try:
            spec = PathFinder.find_spec(name, folders) if level or index else not _is_standard(name) and find_spec(name)
        except (ImportError, ValueError):  # The module __main__ may have no spec.
            return
        if not spec or (spec.origin and (not spec.has_location or _is_installed(spec.origin))):
            return
        yield from filter(None, [spec.origin])  # A namespace package has no file.
        folders = [*(spec.submodule_search_locations or ())]


def _list_modules_below(package: Path) -> Iterator[str]:
    for folder, subfolders, names in os.walk(package):
        subfolders[:] = [name for name in subfolders if not _is_in_site(f"/{name}/")]
        yield from (os.path.join(folder, name) for name in names if name.endswith(".py"))


def _is_standard(name: str) -> bool:
    return (package := name.partition(".")[0]) == "dmtl" or package in sys.stdlib_module_names


def _is_in_site(path: str) -> bool:
    return "/site-packages/" in path or "/dist-packages/" in path


def _is_installed(file: str) -> bool:
    """Return whether a file belongs to a library, also to one that 'pip install --target' has put on the path."""
    folders = map(os.path.abspath, sys.path)
    return _is_in_site(file) or any(
        file.removeprefix(f"{folder}/").partition("/")[0].removesuffix(".py") in _list_installed_names(folder)
        for folder in folders
        if file.startswith(f"{folder}/")
    )


@cache
def _list_installed_names(folder: str) -> set[str]:
    records = (os.fsdecode(_read(str(record)) or b"") for record in Path(folder).glob("*.dist-info/RECORD"))
    return {line.split(",")[0].split("/")[0].removesuffix(".py") for record in records for line in record.splitlines()}
