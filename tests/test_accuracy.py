"""The recommended methods keep their stored errors. CONTRIBUTING.md says when to rewrite the table."""

import pytest

from tests.support.accuracy import EXPERIMENTS, measure_error, read_errors

MAX_RATIO = 1.01
MAX_RATIO_OF_ERROR_RATES = 1.05
"""Another processor rounds otherwise, which can turn the class of a test row."""


def test_the_table_has_a_row_for_each_experiment():
    assert set(read_errors()) == set(EXPERIMENTS)


@pytest.mark.long
@pytest.mark.every_case
@pytest.mark.parametrize("name", EXPERIMENTS)
def test_an_error_has_not_risen(name):
    is_error_rate = not {"classes", "neural"}.isdisjoint(name.split())
    assert measure_error(name) <= (MAX_RATIO_OF_ERROR_RATES if is_error_rate else MAX_RATIO) * read_errors()[name]
