"""The kinds of the sentences on which code decides, so that their words are free to change."""

from __future__ import annotations

import enum
import re

__all__ = ["BEYOND_GUARANTEE", "Kind", "find_kind", "mark"]


class Kind(enum.StrEnum):
    """What a sentence reports. The values are stored beside it."""

    OTHER = ""
    DIVERGED = "diverged"
    NEEDS_FORCE = "needs-force"
    FORCED = "forced"
    UNBOUNDED = "unbounded"
    VOID_BOUND = "void-bound"
    POWERLESS = "powerless"
    DEGENERATE = "degenerate"
    """A torus or a grid has become a ring or a path."""
    UNASKED = "unasked"
    """The method has never called its screen."""
    UNFINISHED = "unfinished"
    """The run ends before the rounds that its method has planned."""
    DIED = "died"
    LEFT = "left"
    SILENCE = "silence"
    """One end of an edge has waited in vain for the other, which may well be alive."""


BEYOND_GUARANTEE = frozenset({Kind.FORCED, Kind.UNBOUNDED, Kind.VOID_BOUND, Kind.UNASKED})
"""The warnings by which a run says that its defence guarantees nothing."""

_RELEASED_WORDS = {
    Kind.DIVERGED: "diverged: ",
    Kind.FORCED: "forced: ",
    Kind.UNBOUNDED: "beyond the guarantee: ",
    Kind.VOID_BOUND: "the bound of ",
    Kind.POWERLESS: "the attack has no way to act",
    Kind.UNASKED: "the screen had no effect",
    Kind.NEEDS_FORCE: r".* To run it anyway, add --force\.$",
    Kind.UNFINISHED: r"\S+ is finished after \d+ rounds",
    Kind.DIED: "died$",
    Kind.LEFT: "has left",
    Kind.SILENCE: "did not answer|has given up the edge",
}
"""How to recognise a sentence that an earlier release has stored, or that a job has printed."""


class _Marked(str):
    kind: Kind


def mark(kind: Kind, sentence: str) -> str:
    """Return the sentence with its kind."""
    marked = _Marked(sentence)
    marked.kind = kind
    return marked


def find_kind(sentence: str) -> Kind:
    """Return the kind of a sentence."""
    if isinstance(sentence, _Marked):
        return sentence.kind
    return next((kind for kind, words in _RELEASED_WORDS.items() if re.match(words, sentence)), Kind.OTHER)
