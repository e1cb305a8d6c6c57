"""The changes of a refused command that may be proposed. ``_remedy`` finds out which of them is accepted.

A proposal keeps all that the user has asked for. It either writes the same request in dmtl's spelling, or adds a
setting that the error advises and the user has left open. Both follow from the data of an error, never from its text.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher
from pathlib import Path

import click

from dmtl._inputs.advice import Advice, entry_point, spell
from dmtl.core.errors import DmtlError

__all__ = ["propose_corrections"]

_NEVER_PROPOSED = ("--force", "--trust-code", "--overwrite", "--config", "--resume", "--start-from", "--from", "--set")
_NEVER_ADVISED = ("overwrite", "data.min_count", "data.target")
"""The user must decide on these: they delete results, disclose more, or say what is to be predicted."""
_SETTINGS = {"lambda": "strength", "lam": "strength", "lr": "step_size", "std": "sigma", "degree": "d", "k": "d"}
"""What a setting that a component does not have may be called in dmtl."""
_LOSS_RATES = ("--drop-rate", "--drop-prob", "--packet-loss", "--message-loss", "--loss-rate")
_SIMILARITY = 0.75
"""The least share of common letters of a name and its misspelling: one of four letters may be wrong."""


def propose_corrections(
    command: click.Command, words: list[str], error: click.UsageError | DmtlError
) -> Iterator[list[str]]:
    """Yield the commands that follow from an error, the most faithful first."""
    if isinstance(error, click.NoSuchOption):
        yield from _respell_option(command, words, error.option_name)
    elif isinstance(error, click.BadParameter):
        flag = error.param.opts[0] if error.param else ""
        yield _set(words, flag, _spell_share(_get(words, flag))) if _get(words, flag) else words
    elif isinstance(error, click.UsageError):
        yield ["--data", *words] if words and not words[0].startswith("-") and "--data" not in words else words
    else:
        if error._unknown_name:
            yield from _respell_name(words, *error._unknown_name)
        if command.name != "study":  # A study may have its settings in a file, which an option would override.
            yield from _follow_advice(command, words, error)
        elif "--over" not in words:
            yield _vary_lists(words)


def _respell_option(command: click.Command, words: list[str], flag: str) -> Iterator[list[str]]:
    """Yield the commands in which an unknown option is written as dmtl takes it."""
    value = _get(words, flag)
    others = _remove(words, flag)
    if flag == "--data":  # The table of a fit is an argument.
        yield [word for word in words if word != flag]
    elif flag in _LOSS_RATES:
        yield _set(others, "--link", ",".join(filter(None, (_get(words, "--link"), f"drop={_spell_share(value)}"))))
    elif flag.replace("_", "-") == "--batch-size" and (loss := _get(words, "--loss")):
        yield _set(others, "--loss", _add_setting(loss, f"batch={value}"))
    elif flag == "--momentum" and command.name != "study":
        yield _set(others, "--algorithm", _add_setting(_get(words, "--algorithm") or "diffusion", f"momentum={value}"))
    spellings = {name: (*one.opts, *one.secondary_opts) for one in command.params for name in one.opts}
    spellings |= {name: names for names in spellings.values() for name in names}
    meant = _find_misspelt(flag, spellings) or [name for name in spellings if name.startswith(flag)]
    if len(meant) == 1 and meant[0] not in _NEVER_PROPOSED and not {*spellings[meant[0]]} & {*words}:
        yield [meant[0] if word == flag else word for word in words]


def _respell_name(words: list[str], name: str, allowed: tuple[str, ...]) -> Iterator[list[str]]:
    """Yield the command with an unknown name corrected, if it occurs once and can mean only one of the ``allowed``."""
    meant = [_SETTINGS[name]] if _SETTINGS.get(name) in allowed else _find_misspelt(name, allowed)
    pattern = re.compile(rf"(?<![\w.-]){re.escape(name)}(?![\w.-])")
    if len(meant) == 1 and sum(len(pattern.findall(word)) for word in words) == 1:
        yield [pattern.sub(lambda _: meant[0], word) for word in words]


def _find_misspelt(typed: str, names: Iterable[str]) -> list[str]:
    """Return the names that ``typed`` may be a slip for. Their lengths must be near: 'dp-' or 'no-' is no slip."""
    near = (name for name in names if abs(len(name) - len(typed)) <= 1)
    letters = typed.lstrip("-").lower()
    return [name for name in near if SequenceMatcher(None, letters, name.lstrip("-").lower()).ratio() >= _SIMILARITY]


def _follow_advice(command: click.Command, words: list[str], error: DmtlError) -> Iterator[list[str]]:
    """Yield the command with each advised setting that it does not have yet, or with a folder that is still free."""
    if ("overwrite", True) in error.advice and (folder := _get(words, "--out")):
        from dmtl.results._new_folder import find_free_folder

        yield _set(words, "--out", str(find_free_folder(Path(folder).expanduser())))
    given = {name for option in command.params if {*option.opts} & {*words} for name in option.opts}
    for advice in error.advice:
        if not isinstance(advice, Advice) or advice.value is None or advice.setting in _NEVER_ADVISED:
            continue
        with entry_point("fit" if command.name == "fit" else "run"):
            addition = spell((advice,))
        if addition.startswith("--"):
            if addition.split()[0] not in (*given, *_NEVER_PROPOSED):
                yield [*words, *shlex.split(addition)]
        elif (table := _get(words, "--data")) and f"{addition.partition('=')[0]}=" not in table.replace("-", "_"):
            yield _set(words, "--data", f"{table},{addition}")


def _vary_lists(words: list[str]) -> list[str]:
    """Return a study's command with each list of components as the values of ``--over``."""
    for flag in ("--algorithm", "--screen", "--attack", "--topology"):
        if "," in (values := _get(words, flag)):
            words = [*_remove(words, flag), "--over", f"{flag[2:]}={values}"]
    return words


def _spell_share(text: str) -> str:
    return str(int(text[:-1]) / 100) if re.fullmatch(r"\d+%", text) else text


def _add_setting(component: str, setting: str) -> str:
    return f"{component}{',' if ':' in component else ':'}{setting}"


def _get(words: list[str], flag: str) -> str:
    """Return the value of an option, or an empty string if it has none."""
    value = words[words.index(flag) + 1] if flag in words[:-1] else ""
    return "" if value.startswith("--") else value


def _remove(words: list[str], flag: str) -> list[str]:
    if flag not in words:
        return words
    index = words.index(flag)
    return [*words[:index], *words[index + 1 + bool(_get(words, flag)) :]]


def _set(words: list[str], flag: str, value: str) -> list[str]:
    index = words.index(flag) if flag in words else len(words)
    others = _remove(words, flag)
    return [*others[:index], flag, value, *others[index:]]
