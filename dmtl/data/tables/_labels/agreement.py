"""One codebook for each column of a run, from those of its files, and the names that it gives to levels."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec
import numpy as np
from msgspec.structs import replace

from dmtl._inputs.advice import advise
from dmtl._inputs.cells import NUMBERS, kind_of
from dmtl._inputs.text import folded, tidy, visible
from dmtl.data._disclosure import Gate, SharedError
from dmtl.data.tables._labels.codebook import Codebook, MissingCodes
from dmtl.data.tables._notes import list_names
from dmtl.data.tables.columns import Seen, as_names
from dmtl.data.tables.schema import Schema
from dmtl.data.tables.table import Reading, Table, shown

__all__ = [
    "Declarations",
    "declare",
    "describe_labels",
    "find_labelled_columns",
    "merge_codebooks",
    "name_categories",
    "name_classes",
]


class Declarations(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a table tells the others about its codes."""

    codebooks: dict[str, Codebook] = {}
    tasks: tuple[str, ...] = ()
    number: int = 0
    """The number of its file, which several processes may share."""
    source_name: str = ""
    labelled: tuple[str, ...] = ()
    """The columns in which every value has a label that is no number."""


def declare(table: Table, names: Sequence[str], source_name: str, gate: Gate, how: Reading) -> Declarations:
    """Return the codebooks of some columns. A label may be a patient's name, so it passes the gate as a cell does."""
    codebooks = {}
    for name in names:
        if book := table.codebooks.get(name):
            used = []
            if book.labels:
                column = table.text(name)
                frequent = gate.select_frequent(column.values, np.bincount(column.codes).tolist())
                used = [code for code in frequent if code in book.labels and code not in how.gaps]
            labels = {code: book.labels[code] for code in used} if gate.active else book.labels
            codebooks[name] = replace(book, labels=labels, levels=tuple(used))
    if how.task in table.columns and table.get_codebook(how.task).labels:
        codebooks[how.task] = table.codebooks[how.task]
    labelled = tuple(name for name in names if how.labelled == "categories" and _has_only_words(table, name, how))
    return Declarations(codebooks, tuple(table.sites(how).values), table.number, source_name, labelled)


def _has_only_words(table: Table, name: str, how: Reading) -> bool:
    """Return whether every value of a column has a label that is no number."""
    words = {code for code, label in table.get_codebook(name).labels.items() if kind_of(label) not in NUMBERS}
    return bool(words) and words.issuperset(filter(None, as_names(table, name, how).values))


def find_labelled_columns(
    answers: Sequence[Declarations], counts: Sequence[Mapping[str, Seen]], codebooks: Mapping[str, Codebook]
) -> list[str]:
    """Return the columns that hold categories by their labels; ``counts`` has the cells of each table that answers."""

    def is_labelled(name: str) -> bool:
        tables = zip(answers, counts, strict=True)
        votes = [name in answer.labelled for answer, cells in tables if not cells.get(name, Seen()).is_empty]
        return bool(votes) and all(votes)

    return [name for name, book in codebooks.items() if book.measure != "scale" and is_labelled(name)]


def merge_codebooks(answers: Sequence[Declarations], how: Reading, notes: list[str]) -> dict[str, Codebook]:
    """Return the codebooks of a run; raise ConfigError if its files give one label different codes."""
    files = {answer.number: answer for answer in answers}
    merged = {}
    for name in sorted({name for answer in answers for name in answer.codebooks}):
        books = [answer.codebooks.get(name, Codebook()) for answer in files.values()]
        if name == how.task:
            merged[name] = _merge_tasks(name, books, answers)
            continue
        _check_same_codes(name, answers)
        measure, votes = Counter(book.measure for book in books).most_common(1)[0]
        labels = _merge_labels(name, books, notes)
        missing = _merge_missing(name, answers, notes)
        merged[name] = Codebook(labels, missing, measure if 2 * votes > len(books) else "")
    return merged


def _count_labels(books: Sequence[Codebook]) -> dict[str, Counter[str]]:
    votes = defaultdict[str, Counter[str]](Counter)
    for book in books:
        for code, label in book.labels.items():
            if code and tidy(label):
                votes[visible(code)][tidy(label)] += 1
    return votes


def _merge_tasks(name: str, books: Sequence[Codebook], answers: Sequence[Declarations]) -> Codebook:
    """Return the names of the tasks whose code is theirs alone."""
    votes = _count_labels(books)
    unlabelled = {task for answer in answers if name not in answer.codebooks for task in answer.tasks}
    for code, names in votes.items():
        if (code in unlabelled or code in names) and names.keys() != {code}:
            raise SharedError(
                f"only some files label the code {shown(code)} of {name!r}, which would make two tasks of one. Give "
                "all files the same labels."
            )
    return Codebook({code: min(names) for code, names in votes.items() if len(names) == 1})


def _merge_labels(name: str, books: Sequence[Codebook], notes: list[str]) -> dict[str, str]:
    votes = _count_labels(books)
    if disputed := next((code for code, labels in votes.items() if len({*map(folded, labels)}) > 1), ""):
        notes.append(
            f"the files label the code {shown(disputed)} of {name!r} differently, and it is read as one value: "
            f"{list_names(votes[disputed], 3)}"
        )
    return {code: labels.most_common(1)[0][0] for code, labels in votes.items()}


def _check_same_codes(name: str, answers: Sequence[Declarations]) -> None:
    """Raise ConfigError if files have numbered their labels separately, as Stata's encode does."""
    first_uses: dict[str, tuple[str, Declarations]] = {}
    for answer in answers:
        book = answer.codebooks.get(name, Codebook())
        for code in filter(book.labels.__contains__, book.levels):
            label = book.labels[code]
            other_code, other = first_uses.setdefault(label, (code, answer))
            if label not in (book.labels.get(other_code), other.codebooks[name].labels.get(code)):
                fault = f"has the code {other_code} in {other.source_name} and {code} in {answer.source_name}"
                raise _explain_other_codes(name, label, visible(fault))


def _explain_other_codes(name: str, label: str, fault: str) -> SharedError:
    advice = advise("data.by_codes", "false", ", or read the labels as texts with {}")
    return SharedError(f"the label {shown(label)} of {name!r} {fault}. Give all files the same codes" + advice + ".")


def _merge_missing(name: str, answers: Sequence[Declarations], notes: list[str]) -> tuple[MissingCodes, ...]:
    """Return the missing codes of all files. No file decides on the rows of another."""
    declaring = defaultdict[MissingCodes, set[int]](set)
    for answer in answers:
        for missing in answer.codebooks.get(name, Codebook()).missing:
            if all(isinstance(end, str) or np.isfinite(end) for end in (missing.low, missing.high)):
                declaring[MissingCodes(missing.low, missing.high)].add(answer.number)
    merged = []
    for missing, files in declaring.items():
        others = [answer for answer in answers if answer.number not in files]
        tasks = {task for answer in answers if answer.number in files for task in answer.tasks}
        tasks.difference_update(task for answer in others for task in answer.tasks)
        if tasks or not others:
            merged.append(replace(missing, tasks=tuple(sorted(tasks))) if others else missing)
    if any(len(files) < len({answer.number for answer in answers}) for files in declaring.values()):
        advice = advise("data.gaps", None, "; {} names codes for all files")
        notes.append(f"the files have different missing codes for {name!r}, and each follows its own" + advice)
    return tuple(merged)


def name_categories(schema: Schema) -> Schema:
    """Return a schema whose categories are named by their labels. Their codes go into the codebooks."""
    categories = dict(schema.categories)
    codebooks = dict(schema.codebooks)
    for name, codes in schema.categories.items():
        if schema.get_codebook(name).labels:
            categories[name] = _name_levels(name, codes, codebooks[name])
            codebooks[name] = replace(codebooks[name], levels=codes)
    return replace(schema, categories=categories, codebooks=codebooks)


def name_classes(schema: Schema, targets: Sequence[str], codes: tuple[str, ...]) -> tuple[Schema, tuple[str, ...]]:
    """Return the schema with the codes of the classes, and their names if all targets agree on these."""
    names, *others = {_name_levels(target, codes, schema.get_codebook(target)) for target in targets}
    if others or names == codes:
        return schema, codes
    codebooks = {target: replace(schema.codebooks[target], levels=codes) for target in targets}
    return replace(schema, codebooks=schema.codebooks | codebooks, has_text_classes=True), names


def _name_levels(name: str, codes: Sequence[str], book: Codebook) -> tuple[str, ...]:
    texts = {code for code in codes if kind_of(code) not in NUMBERS}
    for code in codes:
        if code not in texts and book.labels.get(code) in texts:
            raise _explain_other_codes(name, book.labels[code], "is a text in some files and a code in others")
    return tuple(book.name_codes(codes).values())


def describe_labels(schema: Schema, labelled: Collection[str], has_classes: bool, how: Reading) -> Iterator[str]:
    """Yield notes on how columns with labels are read; those that are ``labelled`` have one for every value."""
    books = schema.codebooks
    declared = {*how.text, *(how.formula.declared if how.formula else ())}
    declared.update(name for name, book in books.items() if book.measure)
    if inferred := [name for name in schema.categories if name in labelled and name not in declared]:
        as_numbers = advise("data.labelled", "numbers", "; {} reads their codes as numbers")
        yield f"columns whose values all have labels are read as categories: {list_names(inferred)}" + as_numbers
    features = [name for name in schema.columns if name in books]
    numeric = [name for name in features if name not in schema.categories and books[name].labels]
    if numeric:
        undeclared = [name for name in numeric if books[name].measure != "scale" and len(books[name].labels) > 1]
        as_categories = (
            advise("data.text", (*how.text, *undeclared[:10]), "; {} makes categories") if undeclared else ""
        )
        as_gaps = advise("data.gaps", None, "; name labels that mean no value in {}")
        yield f"columns with value labels are read as numbers: {list_names(numeric)}" + as_categories + as_gaps
    for name in () if has_classes or how.loss else how.targets:
        if schema.get_codebook(name).labels:
            as_classes = advise("loss", "softmax", "; {} takes them as classes")
            yield f"the target {name!r} has value labels, and its codes are read as numbers" + as_classes
