"""Runs the user's code at a place, ``FILE.py:NAME`` or ``package.module:NAME``, for every folder that needs some."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any

from dmtl.core.errors import ConfigError, unknown
from dmtl.legacy.members import restore

__all__ = ["checked", "named", "run_checks"]

_CHECKS: list[Callable[[str], None]] = []


@contextmanager
def checked(check: Callable[[str], None]) -> Iterator[None]:
    """Call ``check`` with the place of all code that would be run; it raises an error to prevent that."""
    _CHECKS.append(check)
    try:
        yield
    finally:
        _CHECKS.remove(check)


def run_checks(import_path: str) -> None:
    """Call the checks of ``checked``, also for code that another process is going to run."""
    for check in tuple(_CHECKS):
        check(import_path)


def named(import_path: str, what: str) -> Any:
    """Return the object at a path; ``what`` it is for opens the error message if it is not there.

    All code of the user is run from here, after the checks of ``checked``.
    """
    module, _, name = import_path.rpartition(":")
    if not module or not name.isidentifier():
        raise ConfigError(f"{what} is {import_path!r}. Write FILE.py:NAME or package.module:NAME.")
    run_checks(import_path)
    restore()
    loaded = _file(str(Path(module).resolve()), module) if module.endswith(".py") else _module(module)
    if not hasattr(loaded, name):
        defined = [key for key, value in vars(loaded).items() if getattr(value, "__module__", "") == loaded.__name__]
        raise unknown(f"name in {module}, of {what}:", name, defined)
    return getattr(loaded, name)


@cache
def _file(path: str, given: str) -> ModuleType:
    """Run a file as a module that is named as it was given, so that a run folder names the classes the same way."""
    if not Path(path).is_file():
        raise ConfigError(f"there is no file {given!r}. Give its path relative to this folder, or an absolute one.")
    spec = spec_from_file_location(given, path)
    if spec is None or spec.loader is None:
        raise ConfigError(f"{given!r} is no file of Python.")
    _search(str(Path(path).parent))
    module = sys.modules[given] = module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
    except Exception as error:  # the user's code may raise anything
        del sys.modules[given]
        raise ConfigError(f"{given!r} cannot be run: {type(error).__name__}: {error}{_line(error, path)}.") from error
    return module


def _module(name: str) -> ModuleType:
    _search(str(Path.cwd()))
    try:
        return import_module(name)
    except Exception as error:  # as above
        raise ConfigError(f"module {name!r} cannot be imported: {type(error).__name__}: {error}.") from error


def _search(folder: str) -> None:
    """Add a folder to the end of the module search path, so that the user's code can import the files beside it."""
    if folder not in sys.path:
        sys.path.append(folder)


def _line(error: Exception, path: str) -> str:
    """Return the last line of the file that an error went through, for a message."""
    line, trace = 0, error.__traceback__
    while trace is not None:
        line = trace.tb_lineno if trace.tb_frame.f_code.co_filename == path else line
        trace = trace.tb_next
    return f", in line {line}" if line else ""
