"""The public API is documented in numpydoc's format, and its examples run."""

from __future__ import annotations

import doctest
import enum
import inspect
from collections.abc import Iterator
from typing import Any

import pytest
from numpydoc.docscrape import get_doc_object
from numpydoc.validate import validate

import dmtl
from dmtl.core import task, types

API = {name: getattr(dmtl, name) for name in dmtl.__all__}
BASE_CLASSES = {
    **{name: getattr(types, name) for name in ("Compressor", "Mix", "ProtocolAttack", "TimeVarying")},
    **{name: getattr(task, name) for name in task.__all__ if name not in ("Layer", "PlainTask", "Task", "as_task")},
}
"""Further classes that users extend or receive. They need no example of their own."""

OPTIONAL = {"GL01", "ES01", "SA01", "EX01"}
"""The summary follows the opening quotes. An extended summary, "See Also" and examples of methods are optional."""


def documented_objects(name: str, public: Any) -> Iterator[tuple[str, Any]]:
    """Yield a function or class, and the public methods that the class has from dmtl."""
    yield name, public
    if inspect.isclass(public):
        for member in dir(public):
            method = inspect.getattr_static(public, member)
            is_public = member == "__call__" or not member.startswith("_")
            module = inspect.unwrap(method).__module__ if inspect.isfunction(method) else ""
            is_ours = module.startswith("dmtl")
            # scikit-learn generates set_fit_request and its like.
            if is_public and is_ours and not member.endswith("_request"):
                yield f"{name}.{member}", method


@pytest.mark.parametrize("name", [*API, *BASE_CLASSES])
def test_docstrings_pass_numpydoc_validation(name):
    problems = []
    for path, documented in documented_objects(name, (API | BASE_CLASSES)[name]):
        ignored = OPTIONAL | {"PR01"} if isinstance(documented, enum.EnumMeta) else OPTIONAL
        errors = validate(get_doc_object(documented))["errors"]
        problems += [f"{path}: {code} {text}" for code, text in errors if code not in ignored]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("name", API)
@pytest.mark.study_figure
def test_examples_run_and_print_what_they_show(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE)
    report: list[str] = []
    for path, documented in documented_objects(name, API[name]):
        text = inspect.getdoc(documented) or ""
        if "import torch" in text:
            pytest.importorskip("torch")
        test = doctest.DocTestParser().get_doctest(text, {"__name__": "__main__"}, path, None, None)
        outcome = runner.run(test, out=report.append)
        assert outcome.attempted or path != name, f"{name} has no example that runs"
    assert not report, "".join(report)
