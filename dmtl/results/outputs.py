"""The rule for all files that a command writes or deletes.

A command never writes over its input. It replaces another file only if dmtl wrote it, or if the user named that very
file as the output. dmtl knows its files by how they begin, and by the file that it always writes beside them, so that
those of earlier releases and of copied folders count too.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from dmtl.core.errors import ConfigError
from dmtl.inputs.files import open_regular

_HEAD_BYTES = 2**14
_RUN_FILE = re.compile(r"config\.toml|graph\.json|.*\.\d+\.(jsonl|tar)|(rank|fit|population)-[0-9a-f]{4,}\..*")
_STUDY = ("study.json", "runs.jsonl")
_SIGNS: tuple[tuple[str, bytes, tuple[str, ...]], ...] = (
    (r"study\.json", rb'\{.*"over": \{', ()),
    (r"study\.json", b"", ("runs.jsonl",)),  # A start repairs a damaged grid.
    (r"runs(-\d+)?\.jsonl", rb'\Z|\{"key": ', ()),
    (r"results\.csv", rb"[^\n]*\b(seed,([^\n]*,)?rank,task|published,seed,value)", ()),
    (r"table\.csv", rb"[^\n]*,mean,spread,best\b", _STUDY),
    (r"table\.tex", rb"%|.*\\toprule", _STUDY),
    (r"table-notes\.txt", b"", _STUDY),
    (r"(study|report)\.html", rb".*<title>dmtl (study|report)", ()),
    (r"timeline\.json", rb'\{"traceEvents": ', ()),
    (r"config\.toml", rb"(?=.*\neval_every = )(format|name) = ", (".start-*", "*.[0-9]*.jsonl", "rank-*.jsonl")),
    (r"graph\.json", rb'\{"directed": ', ("config.toml",)),
    (r"\.start-\d+", b"", ()),
    (r".*\.\d+\.jsonl|rank-\d+\.jsonl", rb'\Z|[^\n]*"event": ', ()),
    (r"rank-\d+\..*", b"", ("{rank}.jsonl",)),
    (r"data\.npz", b"PK", ("runs.jsonl",)),
    (r".*\.txt", rb"Figure\. ", ()),
    (r".*\.csv", rb"plot,panel,line,", ()),
    (r".*\.(png|pdf|svg)", b"", ("{stem}.txt", "{stem}.caption.txt")),
    (r".*\.png", rb".{33}\0\0\0\tpHYs\0\0\x18\x9b", ("report.html",)),  # A page's picture has 160 dpi and no software.
)
"""For each kind of file, patterns of its name and its beginning, and dmtl's files of which one lies beside it."""


def check_outputs(paths: Iterable[Path], inputs: Iterable[Path] = (), is_named: bool = False) -> None:
    """Raise ConfigError unless a command that reads the ``inputs`` may write or delete the files at ``paths``.

    ``is_named`` says that the user has named these very files as the output.
    """
    existing_paths = [path for path in paths if os.path.isfile(path)]
    for source in filter(os.path.isfile, inputs) if existing_paths else ():
        for path in filter(source.samefile, existing_paths):
            raise ConfigError(f"the output would replace {path}, which is an input. Write it elsewhere.")
    for path in () if is_named else existing_paths:
        if not is_written_by_dmtl(path) and path.exists():  # Another part of a study may just have deleted it.
            raise ConfigError(
                f"the output would replace {path}, which dmtl did not write. Move that file, or write elsewhere."
            )


def is_written_by_dmtl(path: Path) -> bool:
    """Return whether a file exists and is one that dmtl writes under a name of its own choice."""
    try:
        with open_regular(path) as file:
            head = file.read(_HEAD_BYTES)
    except OSError:
        return False

    def has_companion(name: str) -> bool:
        own_name = name.format(stem=path.stem, rank=path.name.partition(".")[0])
        companions = path.parent.glob(name) if "*" in name else [path.with_name(own_name)]
        return any(map(is_written_by_dmtl, (companion for companion in companions if companion != path)))

    return any(
        re.fullmatch(name, path.name)
        and re.match(beginning, head, re.DOTALL)
        and (not companions or any(map(has_companion, companions)))
        for name, beginning, companions in _SIGNS
    )


def list_named_files(settings: Any) -> Iterator[Path]:
    """Yield each path that nested settings or arguments may name, also within a spec such as ``own.py:Screen``."""
    if isinstance(settings, str):
        yield from (Path(os.path.expanduser(part)) for part in {settings, *re.split("[:,=()+]", settings)})
    elif isinstance(settings, Mapping | list | tuple):
        for part in settings.values() if isinstance(settings, Mapping) else settings:
            yield from list_named_files(part)


def list_run_files(folder: Path) -> Iterator[Path]:
    """Yield the files of a folder from which a run is read."""
    with suppress(OSError):
        yield from (path for path in folder.iterdir() if _RUN_FILE.fullmatch(path.name))
