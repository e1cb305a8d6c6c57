"""The recommended methods keep their stored errors. CONTRIBUTING.md says when to rewrite the table."""

import pytest

from tests.support.accuracy import EXPERIMENTS, measure_error, read_errors

MAX_RATIO = 1.05
"""Another processor rounds otherwise, which can turn a vote or the class of a test row."""


def test_the_table_has_a_row_for_each_experiment():
    assert set(read_errors()) == set(EXPERIMENTS)


@pytest.mark.long
@pytest.mark.parametrize("name", EXPERIMENTS)
def test_an_error_has_not_risen(name):
    assert measure_error(name) <= MAX_RATIO * read_errors()[name]
