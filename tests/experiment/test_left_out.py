"""The word that the help gives as a default can be written."""

import pytest

from dmtl.experiment.config import load
from dmtl.experiment.settings import combine


@pytest.mark.parametrize(
    ("setting", "value"),
    [("features", "auto"), ("compressor", "bfloat16"), ("private", "head"), ("byzantine", {1: "alie"})],
)
def test_none_leaves_out_a_setting_even_if_a_file_has_it(setting, value):
    assert load(combine({setting: value}, {setting: "none"})) == load({}) != load({setting: value})
