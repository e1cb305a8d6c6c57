"""What the text of one cell can be, whatever the other cells are."""

from __future__ import annotations

import re
from enum import IntEnum

__all__ = ["GAPS", "MARKED", "NUMBERS", "Kind", "is_date", "is_quantity", "kind_of", "plain"]


class Kind(IntEnum):
    """The readings that a cell allows."""

    EMPTY = 0
    GAP = 1
    """no value, such as N/A"""
    GAP_OR_NAME = 2
    """no value among numbers, and a name among texts: Namibia is NA, and a symptom may be None"""
    WHOLE = 3
    PADDED = 4
    """a whole number with zeros before it, as codes have"""
    POINT = 5
    """a number only if the decimal mark is a point"""
    COMMA = 6
    """a number only if it is a comma"""
    EITHER = 7
    """another number with each mark: 1,234"""
    NUMBER = 8
    """any other number: 1e3, 1 234, inf"""
    TRUTH = 9
    TEXT = 10
    ERROR = 11
    """what a spreadsheet shows for a formula that has failed"""


GAPS = (Kind.EMPTY, Kind.GAP, Kind.GAP_OR_NAME)
MARKED = (Kind.POINT, Kind.COMMA, Kind.EITHER)
NUMBERS = (Kind.WHOLE, Kind.PADDED, *MARKED, Kind.NUMBER)

_NO_VALUE = ("#N/A", "#N/A N/A", "#NA", "#NV", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN", "<NA>")
_WORDS = {
    "": Kind.EMPTY,
    **dict.fromkeys((*_NO_VALUE, "N/A", "NULL", "NaN", "n/a", "nan", "null", "\\N"), Kind.GAP),
    **dict.fromkeys(("NA", "None", "NAN", "?", ".", "-", "--", "\u2013", "\u2014"), Kind.GAP_OR_NAME),
    **dict.fromkeys(("true", "True", "TRUE", "false", "False", "FALSE"), Kind.TRUTH),
}
_ASCII = {0xFF01 + offset: 0x21 + offset for offset in range(0x19)} | {0x2212: "-", 0x2013: "-", 0x2019: "'"}
"""digits and signs of full width, and those of typesetters"""


def _pattern(decimal: str, thousands: str) -> re.Pattern[str]:
    groups = rf"[1-9]\d{{0,2}}(?:[{thousands}]\d{{3}})+|[1-9]\d?(?:[{thousands}]\d\d)+[{thousands}]\d{{3}}"
    whole = rf"\d+|{groups}|[1-9]\d{{0,2}}(?:[ ']\d{{3}})+"
    return re.compile(rf"[+-]?(?:(?:{whole})(?:[{decimal}]\d*)?|[{decimal}]\d+)(?:[eE][+-]?\d+)?", re.ASCII)


_POINT, _COMMA = _pattern(".", ","), _pattern(",", ".")
_INFINITE = re.compile(r"[+-]?inf(inity)?", re.IGNORECASE)
_NEGATIVE = re.compile(r"\((\d[\d ']*[.,][\d.,]+)\)|(\d[\d ']*[.,][\d.,]+)-")
_ERROR = re.compile(r"#[A-Z][A-Z/0_]+[!?]|#{3,}|Err:\d+")
_QUANTITY = re.compile(r"[(<>=~≤≥+-]*[$€£¥₹]? ?[+-]?\d[\d.,' ]*([^\d\s]{0,5}|[/:-]\d.*|[A-Za-z]{3,9} \d{2,4})")


def _usual(text: str) -> str:
    """Return a number with the usual digits, and its sign in front."""
    text = text if text.isascii() else text.translate(_ASCII)
    negative = _NEGATIVE.fullmatch(text) if text[-1:] in ")-" else None
    return f"-{negative[1] or negative[2]}" if negative else text


def kind_of(text: str) -> Kind:
    """Return the readings that a cell allows; it has no blanks around it."""
    if text in _WORDS:
        return _WORDS[text]
    text = _usual(text)
    if text.isascii() and text[text[0] in "+-" :].isdigit():
        return Kind.PADDED if text[0] == "0" and text[1:] else Kind.WHOLE
    point, comma = _POINT.fullmatch(text), _COMMA.fullmatch(text)
    if point and comma:
        marked = "." in text or "," in text
        return Kind.NUMBER if not marked else Kind.POINT if "e" in text.lower() and "." in text else Kind.EITHER
    if point or comma:
        return Kind.POINT if point else Kind.COMMA
    return Kind.NUMBER if _INFINITE.fullmatch(text) else Kind.ERROR if _ERROR.fullmatch(text) else Kind.TEXT


def plain(text: str, kind: int, mark: str) -> str:
    """Return a cell as programs write numbers, nan if it is none; ``mark`` is the decimal mark of ``Kind.EITHER``."""
    if kind == Kind.TRUTH:
        return "1" if text.lower() == "true" else "0"
    if kind not in NUMBERS:
        return "nan"
    text = _usual(text).replace(" ", "").replace("'", "")
    if kind == Kind.COMMA or (kind == Kind.EITHER and mark == ","):
        return text.replace(".", "").replace(",", ".")
    return text.replace(",", "")


def is_date(text: str) -> bool:
    """Return whether a cell names a day, week, month or quarter of some year, perhaps with a time."""
    month = r"(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.?"
    forms = (
        r"(1[6-9]|2[01])\d\d([-/.]\d\d?[-/.]\d\d?|[-/]\d\d|[- ]?[QWM]\d\d?|\d{4}(?=T))",
        r"\d\d?[-/.] ?\d\d?[-/.] ?(\d\d){1,2}|\d\d?/(19|20)\d\d",
        rf"(\d\d?[-. ]*)?{month}[- ]?(\d\d?,? )?(\d\d){{1,2}}",
    )
    return bool(re.fullmatch(rf"({'|'.join(forms)})([T ,]+\d.*)?", text, re.IGNORECASE))


def is_quantity(text: str) -> bool:
    """Return whether a cell is a number, perhaps with a unit or a bound, or a date or time."""
    return bool(_QUANTITY.fullmatch(text))
