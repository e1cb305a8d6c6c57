"""Decide whether code that a stored run names may be imported. The entry point is ``admit_stored_code``.

Theory of operation
-------------------
A run folder may come from somebody else, who can write anything into it, and a copy belongs to the user who has made
it. So neither a file's content nor its owner proves anything. Code runs without the user's consent in two cases only.

* The process has already imported or defined it. Functions of libraries do not count, nor does anything in Python's
  standard library, because a sender could choose a harmful one.
* The configuration has this user's signature, and the import path still leads to the same module as at the time of
  signing, outside the run folder. The signature is a keyed hash of the text and of the working folder of the run. Its
  random key is in the user's home, so all machines that share the home share it. Where the key cannot be written,
  nothing is signed.

Model files are not signed. They may name only the code that the signed configuration has for its loss and features.
"""

from __future__ import annotations

import hmac
import os
import re
import secrets
import sys
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from dmtl.core.errors import ConfigError
from dmtl.inputs.files import read_text
from dmtl.inputs.text import escape_controls

Consent = Callable[[str, Path], None]
"""A callback that takes an import path and its run's configuration file, and raises ConsentError without consent."""

_SIGNATURE = "# signature: "
_WORKING_FOLDER = "# started in: "
_FREE_TEXT_KEYS = ("name", "out", "start_from", "tasks")
_IMPORT_KEYS = ("name", "", "module", "loss", "source")
"""The settings of a component that are import paths if they have a colon."""
_SPEC_WITH_CODE = re.compile(r"\.[^:.]*:\W*[^\W\d]|(torch|samples)\s*:", re.IGNORECASE)
_RUN_FILES = ("graph.json", ".start-*", "*.[0-9]*.jsonl", "*.[0-9]*.tar", "rank-[0-9][0-9][0-9][0-9]*")
_consent: ContextVar[Consent | None] = ContextVar("consent", default=None)


class ConsentError(ConfigError):
    """The user has not consented to running code that a stored run names."""


def admit_stored_code(import_path: str, settings_file: Path, is_from_model: bool = False) -> None:
    """Raise ConsentError unless the code that a stored run names is the user's own, or the user agrees to run it.

    ``settings_file`` is the configuration of that run. ``is_from_model`` says that the import path comes from a model
    file.
    """
    if is_own_code(import_path, settings_file, is_from_model):
        return
    if ask_consent := _consent.get():
        ask_consent(import_path, settings_file)
        return
    raise ConsentError(
        f"the run in {settings_file.parent} names the code {escape_controls(import_path)}, and you may not have "
        f"written this. It would run with all your rights: read it, then import it yourself or give trust_code=True to "
        f"dmtl.load."
    )


def admit_stored_settings(
    settings_file: Path, settings: Mapping[str, Any], explicit_settings: Mapping[str, Any]
) -> None:
    """Apply ``admit_stored_code`` to each import path that a program has read from a file in a run folder.

    ``settings`` holds all settings of the run, and ``explicit_settings`` those that the user has passed directly, whose
    code needs no consent. The command line makes this check later, when it imports the code.
    """
    if not _consent.get() and is_in_run_folder(settings_file):
        for import_path in list_import_paths(settings):
            if import_path not in list_import_paths(explicit_settings):
                admit_stored_code(import_path, settings_file)


@contextmanager
def use_consent_prompt(ask_consent: Consent) -> Iterator[None]:
    """Within the ``with`` block, let ``ask_consent`` decide on stored code that is not the user's own.

    Outside such a block, that code is refused.
    """
    token = _consent.set(ask_consent)
    try:
        yield
    finally:
        _consent.reset(token)


def is_own_code(import_path: str, settings_file: Path, is_from_model: bool = False) -> bool:
    """Return whether stored code counts as the user's own, so that it may run without consent."""
    if _is_loaded(import_path):
        return True
    try:
        text = read_text(settings_file)
        module = import_path.rpartition(":")[0]
        run_folders = [settings_file.absolute().parent.resolve(), *_find_run_folders(settings_file)]
        working_folder = _find_signed_folder(text, *run_folders, Path(module).resolve())
        if working_folder is None:
            return False
        settings = tomllib.loads(text)
        model_import_paths = list_import_paths({key: settings.get(key) for key in ("task", "features")})
        return (not is_from_model or import_path in model_import_paths) and all(
            _is_same_module(module, working_folder, run_folder) for run_folder in run_folders
        )
    except (OSError, ValueError, ImportError, RuntimeError):
        return False


def is_in_run_folder(file: Path) -> bool:
    """Return whether a settings file lies beside a file that runs write, and so may have come from somebody else."""
    return bool(_find_run_folders(file))


def _find_run_folders(file: Path) -> list[Path]:
    """Return the run folders that hold a settings file, or any of the symbolic links that lead to it."""
    paths: list[Path] = []
    while (file := Path(os.path.realpath(file.parent), file.name)) not in paths:
        paths.append(file)
        if os.path.islink(file):
            file = file.parent / file.readlink()
    return [
        path.parent
        for path in paths
        if any(any(path.parent.glob(name)) for name in (_RUN_FILES if path.name == "config.toml" else _RUN_FILES[:2]))
    ]


def list_import_paths(settings: Mapping[str, Any]) -> list[str]:
    """Return the import paths in the components of some settings. An unparsed spec is listed as one string."""

    def find_paths(value: Any, key: str, is_data: bool) -> Iterator[str]:
        if isinstance(value, Mapping):
            for inner_key, inner_value in value.items():
                is_free_text = inner_key == "path" or (is_data and inner_key not in _IMPORT_KEYS)
                if not is_free_text:
                    yield from find_paths(inner_value, inner_key, False)
        elif isinstance(value, list | tuple):
            for inner_value in value:
                yield from find_paths(inner_value, key, is_data)
        elif isinstance(value, str) and ":" in value and (key in _IMPORT_KEYS or _SPEC_WITH_CODE.search(value)):
            yield value

    keys = [key for key in settings if key not in _FREE_TEXT_KEYS]
    return [*dict.fromkeys(path for key in keys for path in find_paths(settings[key], "spec", key == "data"))]


def _is_loaded(import_path: str) -> bool:
    """Return whether an import path names a class or function that is already loaded, and that a sender cannot misuse.

    Nothing in the standard library counts, nor does a function of dmtl or of an installed package.
    """
    name, _, attribute = import_path.rpartition(":")
    module = sys.modules.get(name)
    if name.endswith(".py"):  # The program may have imported the file under another name.
        modules = (module, *sys.modules.values())
        module = next((candidate for candidate in modules if _is_from_file(candidate, name)), None)
    definition = getattr(module, "__dict__", {}).get(attribute)
    defining_module = getattr(definition, "__module__", None)
    if (
        definition is None
        or not isinstance(defining_module, str)
        or defining_module.partition(".")[0] in sys.stdlib_module_names
    ):
        return False
    if isinstance(definition, type):
        return True
    source = Path(_get_file(sys.modules.get(defining_module)))
    is_library = {"site-packages", "dist-packages"} & {*source.parts} or Path(__file__).parents[1] in source.parents
    return not is_library and (defining_module == "__main__" or bool(source.name))


def _is_from_file(module: object, path: str) -> bool:
    file = _get_file(module)
    with suppress(OSError, ValueError):
        return os.path.basename(file) == os.path.basename(path) and os.path.samefile(file, path)
    return False


def _get_file(module: object) -> str:
    """Return the path of a module's file, or an empty string. A lazy module is not loaded by this."""
    try:
        file = object.__getattribute__(module, "__dict__").get("__file__")
    except AttributeError:
        return ""
    return file if isinstance(file, str) else ""


def _is_same_module(module: str, working_folder: Path, run_folder: Path) -> bool:
    """Return whether a file or module resolves as it did in ``working_folder``, and did not come with the run."""
    current_folder = Path.cwd()
    if module.endswith(".py"):
        sources = [Path(module).absolute(), Path(module).resolve()]
        is_same = sources[-1] == (working_folder / module).resolve()
    else:
        package, *submodules = module.split(".")
        spec = find_spec(package)  # This runs no code, since the name has no dot.
        locations = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
        roots = [Path(location).resolve().parent for location in locations] or [current_folder]
        sources = [root.joinpath(package, *submodules) for root in roots]
        is_same = current_folder == working_folder or all(
            root == working_folder or not (root == current_folder or run_folder.is_relative_to(root)) for root in roots
        )
    is_shipped_with_run = not working_folder.is_relative_to(run_folder) and any(
        run_folder in source.parents for source in sources
    )
    return is_same and not is_shipped_with_run


def has_import_path(text: str) -> bool:
    """Return whether a configuration seems to name code: FILE.py:NAME or package.module:NAME."""
    return bool(re.search(r'\w\.\w+:[A-Za-z_]|\b(name|module|loss|source) = "\w+:[A-Za-z_]\w*"', text))


def sign_config(text: str) -> str:
    """Return a configuration's text, with its working folder and a signature if it names code and a key exists."""
    key = _read_key(can_create=True) if has_import_path(text) else b""
    if not key:
        return text
    text += f"{_WORKING_FOLDER}{quote(os.fsencode(Path.cwd()))}\n"
    return f"{text}{_SIGNATURE}{_compute_signature(key, Path.cwd(), text)}\n"


def _find_signed_folder(text: str, *hints: Path) -> Path | None:
    """Return the working folder in which this user's dmtl has signed a configuration, or None if it has not.

    Formats before 11 do not record that folder, so the current folder, the ``hints`` and all their parents are tried.
    """
    content, marker, signature = text.rpartition(_SIGNATURE)
    key = _read_key(can_create=False) if marker else b""
    if not key:
        return None
    _, is_recorded, recorded_folder = content.rpartition(_WORKING_FOLDER)
    candidates = [Path(unquote(recorded_folder.strip(), errors="surrogateescape"))] if is_recorded else []
    candidates += [folder for hint in (Path.cwd(), *hints) for folder in (hint, *hint.parents)]
    for folder in candidates:
        if hmac.compare_digest(_compute_signature(key, folder, content).encode(), signature.strip().encode()):
            return folder
    return None


def _compute_signature(key: bytes, working_folder: Path, text: str) -> str:
    return hmac.digest(key, f"{working_folder}\0{text}".encode(errors="surrogateescape"), "sha256").hex()


def _read_key(can_create: bool) -> bytes:
    """Return this user's signing key, or empty bytes if there is none. ``can_create`` allows creating it."""
    try:
        folder = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "dmtl"
        path = folder / "key"
        if can_create and not path.exists():
            folder.mkdir(parents=True, exist_ok=True)
            temporary_file = folder / f".key.{secrets.token_hex(8)}"
            temporary_file.touch(0o600)
            temporary_file.write_bytes(secrets.token_bytes(32))
            with suppress(FileExistsError):  # Ranks may race here, and the first key wins.
                os.link(temporary_file, path)
            temporary_file.unlink()
        key = path.read_bytes()
    except (OSError, RuntimeError):  # There is no home folder, or it cannot be written.
        return b""
    return key if len(key) == 32 else b""
