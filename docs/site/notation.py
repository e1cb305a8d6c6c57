"""The plain-text mathematics of docstrings, typeset: x_k+ = x_k - mu grad f_k(x_k) with subscripts and Greek letters.

Docstrings are read in terminals too, so they mark no formulas. ``blocks`` finds their paragraphs. ``inline`` finds
code, names of components and formulas in a paragraph and returns reStructuredText. ``html`` typesets a part of a
formula. What is not recognised stays as it was written.
"""

from __future__ import annotations

import html as markup
import re
import unicodedata
from collections.abc import Callable, Iterator

from dmtl.cli._docstrings import SOURCE_LINE_WIDTH

__all__ = ["blocks", "html", "inline", "is_reference", "link"]

_SMALL = "alpha beta gamma delta epsilon zeta eta theta kappa lambda mu nu xi pi rho sigma tau phi chi psi omega"
_CAPITAL = "Gamma Delta Theta Lambda Sigma Phi Psi Omega"
GREEK = {
    **{name: unicodedata.lookup(f"GREEK SMALL LETTER {name}".replace("lambda", "lamda")) for name in _SMALL.split()},
    **dict(zip(_CAPITAL.split(), "ΓΔΘΛΣΦΨΩ", strict=True)),
    "Om": "Ω",
    "eps": "ε",
    "lam": "λ",
}
SYMBOLS = {"sum": "∑", "grad": "∇", "sqrt": "√"}
OPERATORS = {sign: sign for sign in "=+/<>*|~"}
OPERATORS |= {"<=": "≤", ">=": "≥", "!=": "≠", "->": "→", "<-": "←", "..": "…", "-": "−", "+-": "±", "-=": "−="}
FUNCTIONS = ("sum", "min", "max", "mean", "argmin", "argmax", "value", "score", "mix", "deg")
"""words that may have an index; others with an underscore are names of settings"""
UPRIGHT = {*GREEK, "max", "min", "mix", "deg", "new", "own", "old", "log"}
"""short words that are no sequence of indices"""

_NAME = rf"(?:{'|'.join(sorted(GREEK, key=len, reverse=True))}|[A-Za-z](?:bar)?)"
_SCRIPT = r"[_^](?:\{[^}]*\}|\([^()]*\)|-?[A-Za-z0-9]+|[*+])"
_CHUNK = re.compile(rf"(?:[(\[|{{⟨-]?(?:grad|sum)\s+(?=[A-Za-z(]+[_(]|[A-Z]\b))?(?:{_SCRIPT}|\S)+")
"""a word, or a part of a formula without spaces"""
_CODE = re.compile(
    r"``(?P<code>.+?)``"
    r"|(?<![\w)\]'])'(?P<quoted>[a-z0-9][\w-]*(?:[:=][^'\s]*)?)'(?!\w)"
    r"|(?<!\S)(?P<option>--[a-z][\w-]*(?: [a-z]\w*[:=][\w:=.%/()-]*[\w%)])?)"
    r"|(?<![\w'.])(?P<setting>[a-z]\w+=(?:\([^)]*\)|[\w.,=+-]*\w))"
    rf"|(?<![\w'|.])(?P<name>(?!(?:{'|'.join(FUNCTIONS)})_)[a-z]{{2,}}(?:_[a-z]{{2,}})+)(?![\w(])"
)
_FORMULA = re.compile(
    rf"(?<![A-Za-z])(?:{_NAME}|[a-z]{{2,6}})'?{_SCRIPT}"  # an index or a power
    rf"|(?<![A-Za-z]){_NAME}[+*'](?!s\b|\w{{2}})"  # x+, x', x*
    rf"|(?<![A-Za-z])(?:{'|'.join(GREEK)})(?![A-Za-z])"
    rf"|(?<![A-Za-z]){_NAME}\("  # f(x)
    rf"|[|(/⟨\[]{_NAME}(?![A-Za-z])|(?<![A-Za-z])(?<![A-Za-z]-){_NAME}[|)/⟩\]]"
    r"|[|)\]][_^]|\w\^|sqrt\(|∑|∇"
)
_ADJECTIVE = re.compile(rf"(\W*{_NAME}(?:{_SCRIPT})?[)\]]*)((?:-[a-z]{{2,}}|'s)\W*)")
"""mu-strongly, k's"""
_LABEL = re.compile(
    r"(?:Problem|Update|Model|Message|Convergence|Limit|Guarantee|Byzantine ranks|References?|Lifted form|Step size"
    r"|Relations|Graph|Models|Forms|Guards|Warm-up|Metrics|Memory|Cost|Differences? from the papers?)"
    r"(?::|(?=[ ,][^:.]{1,80}: ))"
)
"""what a paragraph is about"""
_PARTS = re.compile(r"(?P<word>[A-Za-z]+)|(?P<number>\d[\d.]*(?:e-?\d+)?)|<=|>=|->|<-|\.\.|.", re.DOTALL)


def blocks(text: str) -> Iterator[tuple[str, str]]:
    """Yield the paragraphs of a docstring, each with its label or term: "Problem:", the term of a list, or nothing.

    A docstring has fewer empty lines than paragraphs: a sentence that ends a line although the next word would have
    fitted ends a paragraph as well. Formulas on lines of their own have the label "formula".
    """
    term, lines = "", list[str]()
    for line in [*text.splitlines(), ""]:
        item = re.match(r"(\S+) {2,}(?=\S)", line)
        indented = line[:1] == " "
        goes_on = bool(lines) and (
            (indented and term not in ("", "formula"))  # the rest of an entry of a list
            or not (indented or item or term or not line or _begins(line, lines[-1]))
        )
        if lines and not goes_on:
            label = None if term else _LABEL.match(" ".join(lines))
            yield label.group() if label else term, " ".join(lines)[label.end() if label else 0 :].strip()
            lines = []
        if not goes_on:
            term = item[1] if item else "formula" if indented else ""
        if line:
            lines.append(line[item.end() if item else 0 :].strip())


def _begins(line: str, before: str) -> bool:
    """Whether a line begins a paragraph: with its label, or because the last sentence ended where there was room."""
    room = len(before) + 1 + len(line.split()[0]) <= SOURCE_LINE_WIDTH
    return before.endswith((".", ":", ";", ".)")) and bool(room or _LABEL.match(line))


def is_reference(text: str) -> bool:
    """Whether a paragraph is a list of sources: it begins with names and has a year."""
    author = r"(?:[A-Z]\. |El |Di )?[A-Z][\w'-]+(?: [A-Z][\w-]+)?"
    names = re.match(rf"{author}(?:, | and | et al)(?:{author}|\")", text)
    return bool(names and re.search(r"\b(?:19|20)\d\d\b", text))


def inline(text: str, link: Callable[[str], str] = lambda name: "", formulas: bool = True) -> str:
    """Return a paragraph as reStructuredText; ``link`` gives the label of a component's page, or an empty text."""
    parts, end = [], 0
    for code in _CODE.finditer(text):
        parts.append(_plain(text[end : code.start()], formulas))
        name = next(each for each in code.groups() if each)
        label = link(name.partition(":")[0]) if code["quoted"] else ""
        parts.append(rf"\ :ref:`{name} <{label}>`\ " if label else rf"\ :code:`{_escaped(name)}`\ ")
        end = code.end()
    return re.sub(r"(^| )\\ |\\ ( |$)", r"\1\2", "".join([*parts, _plain(text[end:], formulas)]))


def link(text: str, url: str) -> str:
    """Return a link to another site as reStructuredText."""
    return f"`{_escaped(text)} <{url}>`__"


def _plain(text: str, formulas: bool) -> str:
    """Return text without code as reStructuredText, the parts of formulas in the role ``formula``."""
    if not formulas:
        return _escaped(text)
    text = re.sub(r"<(?=[^\s=-])([^<>]{1,80}?)(?<=[^\s-])>", r"⟨\1⟩", text)
    text = re.sub(r"(?<!\S)\.\.(?=[\s,;)\]])", "…", text)
    chunks = list(_CHUNK.finditer(text))
    words = ["", *(chunk.group() for chunk in chunks), ""]
    parts, end = [], 0
    for chunk, before, word, after in zip(chunks, words, words[1:], words[2:], strict=False):
        parts += [text[end : chunk.start()], _word(word, before, after)]
        end = chunk.end()
    return "".join([*parts, text[end:]])


def _word(word: str, before: str, after: str) -> str:
    """Return a word, or a part of a formula, as reStructuredText; its neighbours tell an article from a variable."""
    bare = word.strip("()[]|,.;:⟨⟩")
    in_formula = before in OPERATORS or after in OPERATORS
    if word in OPERATORS or word == "sqrt":
        return _escaped({**OPERATORS, **SYMBOLS}[word])
    if parts := _ADJECTIVE.fullmatch(word):
        return rf":formula:`{parts[1]}`\ {_escaped(parts[2])}"
    if word == "x" and _is_size(before) and _is_size(after):
        return "×"
    if bare in ("a", "A") and not in_formula:
        return word
    if bare == "I" and before == "Part":
        return word
    number = re.fullmatch(r"\d[\d.]*e-?\d+", bare)
    if number or re.fullmatch("[A-Za-z](?:bar)?", bare) or _FORMULA.search(word):
        return f":formula:`{word}`"
    return _escaped(word)


def _is_size(word: str) -> bool:
    return bool(re.fullmatch(r"\(?(?:\d+|[A-Za-z]\d?)\)?[,.;]?", word))


def _escaped(text: str) -> str:
    return re.sub(r"([\\*`|_]|(?<=file):)", r"\\\1", text)


def html(formula: str) -> str:
    """Return a formula in plain text as HTML: variables in italics, indices below, powers above."""
    parts: list[str] = []
    position = 0
    while position < len(formula):
        rest = formula[position:]
        after_name = position > 0 and bool(re.match(r"[\w)\]|*'⟩]", formula[position - 1]))
        if after_name and (script := re.match(_SCRIPT, rest)):
            tag = "sub" if rest[0] == "_" else "sup"
            parts.append(f"<{tag}>{_script(script.group()[1:])}</{tag}>")
            position += script.end()
        elif after_name and (mark := re.match(r"\+{1,2}(?![\w(|])|\*(?! )", rest)):  # x+, x*
            parts.append(f"<sup>{mark.group()}</sup>")
            position += mark.end()
        else:
            part = _PARTS.match(rest)
            assert part is not None
            parts.append(_part(part))
            position += part.end()
    return re.sub(r"∇\s+", "∇", "".join(parts))


def _part(part: re.Match[str]) -> str:
    """Return a name, a number or a sign as HTML."""
    text = part.group()
    if part["number"] and "e" in text:  # 1e-6 as a power of ten
        digits, _, power = text.partition("e")
        return ("" if digits == "1" else f"{digits}·") + f"10<sup>{power.replace('-', '−')}</sup>"
    if part["word"]:
        return _name(text)
    return markup.escape(OPERATORS.get(text, "′" if text == "'" else text))


def _name(word: str) -> str:
    """Return a variable in italics, and the name of a function as it is."""
    if word in SYMBOLS:
        return SYMBOLS[word]
    if word in GREEK:
        return f"<i>{GREEK[word]}</i>" if word.islower() else GREEK[word]
    if re.fullmatch("[A-Za-z]bar", word):
        return f"<i>{word[0]}\N{COMBINING MACRON}</i>"
    return f"<i>{word}</i>" if len(word) == 1 else word


def _script(text: str) -> str:
    """Return an index or a power as HTML; a short word is several indices."""
    if text[0] in "{(":
        text = text[1:-1]
    words = re.split(r"([A-Za-z]+)", text)
    for index, word in enumerate(words):
        if index % 2 and len(word) <= 3 and word not in UPRIGHT:
            words[index] = "".join(f"<i>{letter}</i>" for letter in word)
        else:
            words[index] = _name(word) if index % 2 else markup.escape(word.replace("-", "−").replace("'", "′"))
    return "".join(words)
