"""Names for figures of the runs that the user has not named: the settings in which they differ."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from dmtl._inputs.text import visible
from dmtl.experiment.families import name_method
from dmtl.results.report.reader import Run, spec_text

__all__ = ["name_by_settings"]

_GENERATED = re.compile(r"(run|fit)-[0-9a-f]{8}\b")
_MAIN = ("data", "algorithm", "screen", "attack", "topology", "compressor")
"""The settings that are named wherever they differ. Others often follow from these, and are named only if needed."""
_IGNORED = ("name", "out", "overwrite", "format", "byzantine", "eval_every", "curve_rows", "rank_order")


def name_by_settings(runs: Sequence[Run], names: Sequence[str]) -> list[str]:
    """Return distinct names for runs with the distinct ``names``; those that the user has chosen stay."""
    settings = [_describe_settings(run) for run in runs]
    varied = [key for key in _MAIN if len({own[key] for own in settings}) > 1]
    parts = [[own[key] for key in varied if own[key]] for own in settings]
    for key in dict.fromkeys(key for own in settings for key in own):
        values = defaultdict[tuple[str, ...], set[str]](set)
        for words, own in zip(parts, settings, strict=True):
            values[*words].add(own.get(key, ""))
        for words, own in zip(parts, settings, strict=True):
            if len(values[*words]) > 1 and own.get(key):
                words.append(own[key])
    chosen = []
    for run, name, words in zip(runs, names, parts, strict=True):
        is_generated = _GENERATED.match(run.folder.name) and run.folder.name.startswith(name)
        chosen.append(
            visible(", ".join(words) or name_method(run.config.get("algorithm", {})) or name) if is_generated else name
        )
    counts = Counter(chosen)
    return [f"{new} ({old})" if counts[new] > 1 and new != old else new for new, old in zip(chosen, names, strict=True)]


def _describe_settings(run: Run) -> dict[str, str]:
    """Return the words for each setting of a run, with those first that a user is most likely to have varied."""
    config = run.config
    faults = [group[kind] for group in config.get("byzantine", ()) for kind in ("attack", "poison") if group.get(kind)]
    components: dict[str, Sequence[Mapping[str, Any]]] = {"screen": config.get("screen", ()), "attack": faults}
    components |= {key: [value] for key, value in config.items() if isinstance(value, Mapping)}
    words = dict.fromkeys(_MAIN, "")
    words |= {key: "+".join(str(spec.get("name", "")) for spec in specs) for key, specs in components.items()}
    words["attack"] = words["attack"] or "no attack"
    words["algorithm"] = name_method(config.get("algorithm", {}))
    words["ranks"] = f"{run.size} ranks"
    words["byzantine"] = f"{len(run.byzantine)} Byzantine"
    plain = {key: value for key, value in config.items() if key not in (*words, *_IGNORED)}
    texts = {key: "" if value == "" else f"{key} {value}" for key, value in plain.items()}
    words |= {key: texts.pop(key, "") for key in ("link", "stream", "tune", "test")}
    for key, specs in components.items():
        for spec in specs:
            for name, value in spec.items():
                words[f"{key}.{name}"] = f"{name}={spec_text(value) if isinstance(value, Mapping) else value}"
    return words | {"seed": ""} | texts
