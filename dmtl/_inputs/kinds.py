"""Tags for the warnings and errors on which code branches, so that their wording is free to change.

A sentence is the text of one warning or error.
"""

from __future__ import annotations

import enum
import re

__all__ = ["BEYOND_GUARANTEE", "Kind", "find_kind", "tag_sentence"]


class Kind(enum.StrEnum):
    """The kind of event that a sentence reports. The value is stored beside the sentence."""

    OTHER = ""
    DIVERGED = "diverged"
    NEEDS_FORCE = "needs-force"
    """The run is refused unless the user adds ``--force``."""
    FORCED = "forced"
    """The run takes place only because of ``--force``."""
    UNBOUNDED = "unbounded"
    """The run is beyond the guarantee of its defence."""
    VOID_BOUND = "void-bound"
    """The bound of the defence is so wide that it is vacuous."""
    POWERLESS = "powerless"
    """The attack cannot affect this method."""
    DEGENERATE = "degenerate"
    """A torus or a grid has become a ring or a path."""
    UNASKED = "unasked"
    """The method has never called its screen."""
    UNFINISHED = "unfinished"
    """The run ends before the rounds that its method has planned."""
    DIED = "died"
    """A rank has died."""
    LEFT = "left"
    """A rank has left the run."""
    SILENCE = "silence"
    """One end of an edge has timed out waiting for the other, which may well be alive."""


BEYOND_GUARANTEE = frozenset({Kind.FORCED, Kind.UNBOUNDED, Kind.VOID_BOUND, Kind.UNASKED})
"""The warnings by which a run says that its defence guarantees nothing."""

_RELEASED_PATTERNS = {
    Kind.DIVERGED: "diverged: ",
    Kind.FORCED: "forced: ",
    Kind.UNBOUNDED: "beyond the guarantee: ",
    Kind.VOID_BOUND: "the bound of |this run has no guarantee, ",
    Kind.POWERLESS: "the attack has no way to act",
    Kind.UNASKED: "the screen had no effect",
    Kind.NEEDS_FORCE: r".* To run it anyway, add --force\.$",
    Kind.UNFINISHED: r"\S+ is finished after \d+ rounds",
    Kind.DIED: "died$",
    Kind.LEFT: "has left",
    Kind.SILENCE: "did not answer|has given up the edge",
}
"""The patterns that recognise an untagged sentence, which an earlier release has stored or a job has printed."""


class _Marked(str):
    """A sentence that is tagged with its kind."""

    kind: Kind


def tag_sentence(kind: Kind, sentence: str) -> str:
    """Return a string that equals the sentence and is tagged with its kind."""
    tagged_sentence = _Marked(sentence)
    tagged_sentence.kind = kind
    return tagged_sentence


def find_kind(sentence: str) -> Kind:
    """Return the kind of a sentence, from its tag or else from its wording, or ``Kind.OTHER`` if neither tells it."""
    if isinstance(sentence, _Marked):
        return sentence.kind
    return next((kind for kind, pattern in _RELEASED_PATTERNS.items() if re.match(pattern, sentence)), Kind.OTHER)
