"""Classify and parse the text of one cell of a table, independently of the other cells."""

from __future__ import annotations

import re
from enum import IntEnum


class Kind(IntEnum):
    """The kind of value that the text of a cell can stand for."""

    EMPTY = 0
    GAP = 1
    """A missing value, such as N/A."""
    GAP_OR_NAME = 2
    """A missing value in a column of numbers, but a name in a column of text: NA is Namibia, and None a symptom."""
    WHOLE = 3
    PADDED = 4
    """An integer with leading zeros, as is common in codes."""
    POINT = 5
    """A number only if the decimal mark is a point."""
    COMMA = 6
    """A number only if the decimal mark is a comma."""
    EITHER = 7
    """A number whose value depends on the decimal mark, such as 1,234."""
    NUMBER = 8
    """Any other number, such as 1e3, 1 234 or inf."""
    TRUTH = 9
    TEXT = 10
    ERROR = 11
    """The error code that a spreadsheet shows for a failed formula."""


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
"""The translation of full-width digits and signs, and of typographic signs, into ASCII."""


def _compile_number_pattern(decimal: str, thousands: str) -> re.Pattern[str]:
    """Return the regular expression for a number with this decimal mark and this thousands separator."""
    digit_groups = rf"[1-9]\d{{0,2}}(?:[{thousands}]\d{{3}})+|[1-9]\d?(?:[{thousands}]\d\d)+[{thousands}]\d{{3}}"
    integer_part = rf"\d+|{digit_groups}|[1-9]\d{{0,2}}(?:[ ']\d{{3}})+"
    return re.compile(rf"[+-]?(?:(?:{integer_part})(?:[{decimal}]\d*)?|[{decimal}]\d+)(?:[eE][+-]?\d+)?", re.ASCII)


_POINT, _COMMA = _compile_number_pattern(".", ","), _compile_number_pattern(",", ".")
_INFINITE = re.compile(r"[+-]?inf(inity)?", re.IGNORECASE)
_NEGATIVE = re.compile(r"\((\d[\d ']*[.,][\d.,]+)\)|(\d[\d ']*[.,][\d.,]+)-")
_ERROR = re.compile(r"#[A-Z][A-Z/0_]+[!?]|#{3,}|Err:\d+")
_QUANTITY = re.compile(r"[(<>=~≤≥+-]*[$€£¥₹]? ?[+-]?\d[\d.,' ]*([^\d\s]{0,5}|[/:-]\d.*|[A-Za-z]{3,9} \d{2,4})")


def _normalise_number(text: str) -> str:
    """Return the text of a number with ASCII digits, and with a minus sign in front for ``(1.5)`` or ``1.5-``."""
    text = text if text.isascii() else text.translate(_ASCII)
    negative_match = _NEGATIVE.fullmatch(text) if text[-1:] in ")-" else None
    return f"-{negative_match[1] or negative_match[2]}" if negative_match else text


def classify_cell(text: str) -> Kind:
    """Return the kind of a cell, whose text must have no surrounding blanks."""
    if text in _WORDS:
        return _WORDS[text]
    text = _normalise_number(text)
    if text.isascii() and text[text[0] in "+-" :].isdigit():
        return Kind.PADDED if text[0] == "0" and text[1:] else Kind.WHOLE
    point_match, comma_match = _POINT.fullmatch(text), _COMMA.fullmatch(text)
    if point_match and comma_match:
        has_mark = "." in text or "," in text
        return Kind.NUMBER if not has_mark else Kind.POINT if "e" in text.lower() and "." in text else Kind.EITHER
    if point_match or comma_match:
        return Kind.POINT if point_match else Kind.COMMA
    return Kind.NUMBER if _INFINITE.fullmatch(text) else Kind.ERROR if _ERROR.fullmatch(text) else Kind.TEXT


def to_float_text(text: str, kind: int, decimal_mark: str) -> str:
    """Return a cell as text that ``float`` can parse, which is 'nan' if the cell is no number or truth value.

    ``decimal_mark`` decides how a cell of ``Kind.EITHER`` is read.
    """
    if kind == Kind.TRUTH:
        return "1" if text.lower() == "true" else "0"
    if kind not in NUMBERS:
        return "nan"
    text = _normalise_number(text).replace(" ", "").replace("'", "")
    if kind == Kind.COMMA or (kind == Kind.EITHER and decimal_mark == ","):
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
