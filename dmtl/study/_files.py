"""Digests of all files that a run reads, so that a study notices when one of them changes."""

from __future__ import annotations

import ast
import glob
import hashlib
import re
import sys
from collections.abc import Iterator, Mapping
from functools import lru_cache
from importlib.machinery import PathFinder
from os.path import expanduser, isdir, isfile
from pathlib import Path
from typing import Any

from dmtl.experiment.user_code import is_import_path, list_source_files

__all__ = ["hash_files"]

_PLACEHOLDER = re.compile(r"\{(?:task|rank|host)\}")
_IMPORT_PATH = re.compile(r"(?:^|[=,(\"'])([^=,()\"':]+):[A-Za-z_]")
"""The pattern that finds FILE.py or package.module in a spec, also where one component is a setting of another."""


def hash_files(settings: Mapping[str, Any]) -> bytes:
    """Return the digests of the data, graphs, earlier models and code that the ``settings`` of a run name."""
    digests = []
    for key in ("data", "topology", "time_varying"):
        spec = settings.get(key) or {"name": ""}
        # Any setting of the user's own component may be a path; a value without a key is that of the first setting.
        paths = [value for name, value in spec.items() if name in ("", "path") or is_import_path(spec["name"])]
        digests += [_hash_path(path) for path in paths if path and isinstance(path, str)]
    if settings.get("start_from"):
        digests.append(_hash_path(settings["start_from"]))
    sources: set[Path] = set()
    for module in {
        *list_source_files(settings),
        *(name for text in _iterate_strings(settings) for name in _IMPORT_PATH.findall(text)),
    }:
        _collect_module(module, sources)
    return b"".join(digests) + b"".join(_hash_file(str(source)) for source in sorted(sources))


def _hash_path(path: str) -> bytes:
    """Return a digest of a file, or of the names and contents in a folder or pattern; it is empty without a match."""
    path = expanduser(path)
    if isfile(path):
        return _hash_file(path)
    hasher = hashlib.sha256()
    matches = sorted(glob.glob("*".join(map(glob.escape, _PLACEHOLDER.split(path)))))
    for match in matches:
        for file in _list_folder(match) if isdir(match) else [match]:
            hasher.update(repr(file).encode() + _hash_file(file))
    return hasher.digest() if matches else b""


def _list_folder(folder: str) -> list[str]:
    """Return the visible files below a folder, except those of studies, which may be written beside the data."""
    root = glob.escape(folder.rstrip("/"))
    paths = sorted(glob.glob(f"{root}/**", recursive=True))
    studies = tuple(path.removesuffix("study.json") for path in glob.glob(f"{root}/*/**/study.json", recursive=True))
    return [path for path in paths if isfile(path) and not path.startswith(studies)]


def _hash_file(path: str) -> bytes:
    """Return the digest of a file's content, or no bytes if the file cannot be read."""
    try:
        status = Path(path).stat()
        return _read_digest(path, (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
    except OSError:  # The run reports the error if it needs the file.
        return b""


@lru_cache(maxsize=2**16)
def _read_digest(path: str, version: tuple[int, ...]) -> bytes:
    """Return the digest of a file. ``version`` is only a key of the cache, so that a changed file is read again."""
    with Path(path).open("rb") as file:
        return hashlib.sha256(hashlib.file_digest(file, "sha256").digest()).digest()


def _iterate_strings(value: Any) -> Iterator[str]:
    """Yield all strings in a value of nested mappings, lists and tuples."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from _iterate_strings(part)


def _collect_module(module: str, sources: set[Path]) -> None:
    """Add the files of FILE.py or package.module, and their local imports, to ``sources`` without running any."""
    if module.endswith(".py"):
        _collect_imports(Path(module), Path(module).parent, sources)
        return
    package_name = module.partition(".")[0]
    spec = PathFinder.find_spec(package_name, [*sys.path, str(Path.cwd())]) if package_name.isidentifier() else None
    if spec and (location := next(iter(spec.submodule_search_locations or ()), spec.origin)):
        _collect_package(package_name, Path(location).parent, sources)


def _collect_package(name: str, root: Path, sources: set[Path]) -> None:
    """Add the files of a top-level module or package in ``root`` to ``sources``, unless it is dmtl itself."""
    if name != "dmtl":
        for file in (root / f"{name}.py", *(root / name).rglob("*.py")):
            _collect_imports(file, root, sources)


def _collect_imports(file: Path, root: Path, sources: set[Path]) -> None:
    """Add a file and its imports from ``root`` to ``sources``. Imports of installed libraries are not followed."""
    if file in sources or not isfile(file):
        return
    sources.add(file)
    if root.name in ("site-packages", "dist-packages") or root == Path(ast.__file__).parent:
        return
    try:
        tree = ast.parse(file.read_bytes())
    except (OSError, SyntaxError, ValueError):  # The run reports the error in the file.
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                _collect_package(alias.name.partition(".")[0], root, sources)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            _collect_package(node.module.partition(".")[0], root, sources)
