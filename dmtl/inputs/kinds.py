"""Tags for the warnings and errors on which code branches, so that their wording is free to change.

A sentence is the text of one warning or error. Joining it to another string drops its tags, so that it is printed
whole.
"""

from __future__ import annotations

import enum
import re
from typing import NamedTuple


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


class Change(enum.IntEnum):
    """What a remedy changes. An attacked run prints one remedy, the first in this order."""

    ATTACK = enum.auto()
    DEFENCE = enum.auto()
    BUDGET = enum.auto()
    METHOD = enum.auto()
    GRAPH = enum.auto()
    OTHER = enum.auto()


class Remedy(NamedTuple):
    """The advice with which a sentence ends."""

    change: Change
    text: str


class _Marked(str):
    """A sentence that is tagged with its kind, and perhaps with its remedy, its brief form or a reason."""

    kind: Kind
    remedy: Remedy | None = None
    brief: str | None = None
    choice_reason: str = ""


def tag_sentence(kind: Kind, sentence: str, remedy: Remedy | None = None) -> str:
    """Return a string that equals the sentence, and is tagged with its kind and the remedy with which it ends."""
    tagged_sentence = _Marked(sentence)
    tagged_sentence.kind = kind
    tagged_sentence.remedy = remedy
    return tagged_sentence


def add_remedy(finding: str, change: Change, advice: str, kind: Kind = Kind.OTHER) -> str:
    """Return a tagged sentence in which the advice, if there is any, follows the finding."""
    return tag_sentence(kind, f"{finding} {advice}", Remedy(change, advice)) if advice else tag_sentence(kind, finding)


def add_brief(note: str, brief: str) -> str:
    """Return a note that is tagged with the form in which an attacked run prints it.

    That form is empty if the first line or the verdict of such a run says the same.
    """
    tagged_note = _Marked(note)
    tagged_note.kind = Kind.OTHER
    tagged_note.brief = brief
    return tagged_note


def add_reason(finding: str, reason: str) -> str:
    """Return a note with a finding and its reason, which an attacked run leaves to ``dmtl check``."""
    return add_brief(f"{finding}, because {reason}.", f"{finding}.")


def describe_choice(method: str, reason: str) -> str:
    """Return the note on the method that dmtl has chosen. It is tagged with the reason, which opens a run's output."""
    tagged_note = _Marked(f"the chosen method is {method!r}, because {reason}.")
    tagged_note.kind = Kind.OTHER
    tagged_note.choice_reason = reason
    return tagged_note


def get_choice_reason(note: str) -> str:
    """Return the reason in a note of ``describe_choice``, and an empty string for any other note."""
    return note.choice_reason if isinstance(note, _Marked) else ""


def get_brief(note: str) -> str:
    """Return the brief form with which a note is tagged, or else the note."""
    return note.brief if isinstance(note, _Marked) and note.brief is not None else note


def get_remedy(sentence: str) -> Remedy | None:
    """Return the remedy with which a sentence is tagged, or None."""
    return sentence.remedy if isinstance(sentence, _Marked) else None


def drop_remedy(sentence: str) -> str:
    """Return a sentence without the remedy with which it is tagged."""
    remedy = get_remedy(sentence)
    return sentence.removesuffix(remedy.text).rstrip(" .;") + "." if remedy else sentence


def find_kind(sentence: str) -> Kind:
    """Return the kind of a sentence, from its tag or else from its wording, or ``Kind.OTHER`` if neither tells it."""
    if isinstance(sentence, _Marked):
        return sentence.kind
    return next((kind for kind, pattern in _RELEASED_PATTERNS.items() if re.match(pattern, sentence)), Kind.OTHER)
