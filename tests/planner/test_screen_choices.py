"""``--screen auto`` makes its stored choice for every method, and each method runs behind that screen."""

import json

import pytest

from dmtl.study.runs import run_once
from tests.support.screen_choices import KINDS, METHODS, TABLE, describe_choice, make_settings

CHOICES = json.loads(TABLE.read_text("utf-8"))


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
@pytest.mark.parametrize("method", METHODS)
def test_a_method_gets_its_stored_screens_and_runs_behind_them(method):
    assert method in CHOICES, "Run 'python -m tests.support.screen_choices'."
    assert {kind: describe_choice(method, kind) for kind in KINDS} == CHOICES[method]
    for kind, choice in CHOICES[method].items():
        if "step-clipping" in choice or (choice != "refused" and KINDS[kind]["data"] != "digits"):
            assert len(run_once("", make_settings(method, kind)).rows) == 6, kind
