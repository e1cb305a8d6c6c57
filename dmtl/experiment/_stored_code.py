"""The gate for code that a stored run names: ``admit_stored_code``.

Theory of operation
-------------------
A run folder may come from somebody else, who can write anything into it, and a copy belongs to whoever has made it. So
neither a file's content nor its owner proves anything. Code runs without the user's consent in two cases only.

* The process has already imported or defined it. Functions of libraries do not count, nor does anything of Python's
  own, because a sender could choose a harmful one.
* The configuration has this user's signature, and the import path still leads where it led then, outside the run
  folder. The signature is a keyed hash of the text and of the working folder of the run. Its random key is in the
  user's home, so all machines that share the home share it. Where the key cannot be written, nothing is signed.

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

from dmtl._inputs.files import read_text
from dmtl._inputs.text import visible
from dmtl.core.errors import ConfigError

__all__ = [
    "ConsentError",
    "admit_stored_code",
    "admit_stored_settings",
    "asking_for_consent",
    "is_in_run_folder",
    "is_own_code",
    "list_import_paths",
    "names_code",
    "sign",
]

Consent = Callable[[str, Path], None]
"""Takes an import path and the configuration of its run, and raises ConsentError unless the user agrees."""

_SIGNATURE = "# signature: "
_WORKING_FOLDER = "# started in: "
_FREE_TEXTS = ("name", "out", "start_from", "tasks")
_IMPORT_KEYS = ("name", "", "module", "loss", "source")
"""The settings of a component that are import paths if they have a colon."""
_SPEC_WITH_CODE = re.compile(r"\.[^:.]*:\W*[^\W\d]|(torch|samples)\s*:", re.IGNORECASE)
_RUN_FILES = ("graph.json", ".start-*", "*.[0-9]*.jsonl", "*.[0-9]*.tar", "rank-[0-9][0-9][0-9][0-9]*")
_consent: ContextVar[Consent | None] = ContextVar("consent", default=None)


class ConsentError(ConfigError):
    """Code needs the user's consent, and does not have it."""


def admit_stored_code(import_path: str, settings_file: Path, is_of_model: bool = False) -> None:
    """Raise ConsentError unless the code that a stored run names is the user's own, or the user agrees to run it.

    ``settings_file`` is the configuration of that run. The path ``is_of_model`` if a model file names it.
    """
    if is_own_code(import_path, settings_file, is_of_model):
        return
    if ask := _consent.get():
        ask(import_path, settings_file)
        return
    raise ConsentError(
        f"the run in {settings_file.parent} names the code {visible(import_path)}, and you may not have written this. "
        f"It would run with all your rights: read it, then import it yourself or give trust_code=True to dmtl.load."
    )


def admit_stored_settings(settings_file: Path, used: Mapping[str, Any], typed: Mapping[str, Any]) -> None:
    """Pass the code in a program's settings through the gate, if it is not ``typed`` but from a run folder's file.

    A command does so later, when it imports the code.
    """
    if not _consent.get() and is_in_run_folder(settings_file):
        for import_path in list_import_paths(used):
            if import_path not in list_import_paths(typed):
                admit_stored_code(import_path, settings_file)


@contextmanager
def asking_for_consent(ask: Consent) -> Iterator[None]:
    """Let ``ask`` decide in a block on stored code that is not the user's own. Without it such code is refused."""
    token = _consent.set(ask)
    try:
        yield
    finally:
        _consent.reset(token)


def is_own_code(import_path: str, settings_file: Path, is_of_model: bool = False) -> bool:
    """Return whether ``admit_stored_code`` needs no consent."""
    if _is_loaded(import_path):
        return True
    try:
        text = read_text(settings_file)
        module = import_path.rpartition(":")[0]
        run_folder = settings_file.absolute().parent.resolve()
        working_folder = _find_signed_folder(text, run_folder, Path(module).resolve())
        if working_folder is None:
            return False
        settings = tomllib.loads(text)
        of_models = list_import_paths({key: settings.get(key) for key in ("task", "features")})
        return (not is_of_model or import_path in of_models) and _is_same_module(module, working_folder, run_folder)
    except (OSError, ValueError, ImportError, RuntimeError):
        return False


def is_in_run_folder(file: Path) -> bool:
    """Return whether any file of a run lies beside a settings file, which may then have been passed on with it."""
    patterns = _RUN_FILES if file.name == "config.toml" else _RUN_FILES[:2]
    return any(any(file.parent.glob(pattern)) for pattern in patterns)


def list_import_paths(settings: Mapping[str, Any]) -> list[str]:
    """Return the import paths in the components of some settings. A spec that is still a text is listed whole."""

    def search(value: Any, key: str, is_data: bool) -> Iterator[str]:
        if isinstance(value, Mapping):
            for inner_key, inner in value.items():
                is_free_text = inner_key == "path" or (is_data and inner_key not in _IMPORT_KEYS)
                if not is_free_text:
                    yield from search(inner, inner_key, False)
        elif isinstance(value, list | tuple):
            for inner in value:
                yield from search(inner, key, is_data)
        elif isinstance(value, str) and ":" in value and (key in _IMPORT_KEYS or _SPEC_WITH_CODE.search(value)):
            yield value

    keys = [key for key in settings if key not in _FREE_TEXTS]
    return [*dict.fromkeys(path for key in keys for path in search(settings[key], "spec", key == "data"))]


def _is_loaded(import_path: str) -> bool:
    """Return whether an import path names what this process has already, and a sender cannot misuse."""
    name, _, attribute = import_path.rpartition(":")
    module = sys.modules.get(name)
    if name.endswith(".py"):  # The program may have imported the file under another name.
        modules = (module, *sys.modules.values())
        module = next((candidate for candidate in modules if _is_from_file(candidate, name)), None)
    definition = getattr(module, "__dict__", {}).get(attribute)
    home = getattr(definition, "__module__", None)
    if definition is None or not isinstance(home, str) or home.partition(".")[0] in sys.stdlib_module_names:
        return False
    if isinstance(definition, type):
        return True
    source = Path(_get_file(sys.modules.get(home)))
    is_library = {"site-packages", "dist-packages"} & {*source.parts} or Path(__file__).parents[1] in source.parents
    return not is_library and (home == "__main__" or bool(source.name))


def _is_from_file(module: object, path: str) -> bool:
    file = _get_file(module)
    with suppress(OSError, ValueError):
        return os.path.basename(file) == os.path.basename(path) and os.path.samefile(file, path)
    return False


def _get_file(module: object) -> str:
    """Return the path of a module's file, or an empty string. A lazy module is not woken."""
    try:
        file = object.__getattribute__(module, "__dict__").get("__file__")
    except AttributeError:
        return ""
    return file if isinstance(file, str) else ""


def _is_same_module(module: str, working_folder: Path, run_folder: Path) -> bool:
    """Return whether a file or module is the one that it was in the ``working_folder``, and no part of the run."""
    here = Path.cwd()
    if module.endswith(".py"):
        sources = [Path(module).absolute(), Path(module).resolve()]
        is_same = sources[-1] == (working_folder / module).resolve()
    else:
        package, *inner = module.split(".")
        spec = find_spec(package)  # This runs no code, since the name has no dot.
        places = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
        roots = [Path(place).resolve().parent for place in places] or [here]
        sources = [root.joinpath(package, *inner) for root in roots]
        is_same = here == working_folder or all(
            root == working_folder or not (root == here or run_folder.is_relative_to(root)) for root in roots
        )
    is_passed_on = not working_folder.is_relative_to(run_folder) and any(
        run_folder in source.parents for source in sources
    )
    return is_same and not is_passed_on


def names_code(text: str) -> bool:
    """Return whether a configuration seems to name code: FILE.py:NAME or package.module:NAME."""
    return bool(re.search(r'\w\.\w+:[A-Za-z_]|\b(name|module|loss|source) = "\w+:[A-Za-z_]\w*"', text))


def sign(text: str) -> str:
    """Return the text of a configuration, with its working folder and a signature if it names code."""
    key = _read_key(creates=True) if names_code(text) else b""
    if not key:
        return text
    text += f"{_WORKING_FOLDER}{quote(os.fsencode(Path.cwd()))}\n"
    return f"{text}{_SIGNATURE}{_compute_signature(key, Path.cwd(), text)}\n"


def _find_signed_folder(text: str, *hints: Path) -> Path | None:
    """Return the working folder in which this user's dmtl has signed a configuration, or None if it has not.

    Formats before 11 do not record that folder, so the present one, the ``hints`` and all above them are tried.
    """
    content, mark, signature = text.rpartition(_SIGNATURE)
    key = _read_key(creates=False) if mark else b""
    if not key:
        return None
    _, is_recorded, recorded = content.rpartition(_WORKING_FOLDER)
    candidates = [Path(unquote(recorded.strip(), errors="surrogateescape"))] if is_recorded else []
    candidates += [folder for hint in (Path.cwd(), *hints) for folder in (hint, *hint.parents)]
    for folder in candidates:
        if hmac.compare_digest(_compute_signature(key, folder, content).encode(), signature.strip().encode()):
            return folder
    return None


def _compute_signature(key: bytes, working_folder: Path, text: str) -> str:
    return hmac.digest(key, f"{working_folder}\0{text}".encode(errors="surrogateescape"), "sha256").hex()


def _read_key(creates: bool) -> bytes:
    """Return this user's key; empty if there is none."""
    try:
        folder = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "dmtl"
        path = folder / "key"
        if creates and not path.exists():
            folder.mkdir(parents=True, exist_ok=True)
            temporary = folder / f".key.{secrets.token_hex(8)}"
            temporary.touch(0o600)
            temporary.write_bytes(secrets.token_bytes(32))
            with suppress(FileExistsError):  # Ranks begin at once, and the first key stays.
                os.link(temporary, path)
            temporary.unlink()
        key = path.read_bytes()
    except (OSError, RuntimeError):  # There is no home, or it cannot be written.
        return b""
    return key if len(key) == 32 else b""
