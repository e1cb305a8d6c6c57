"""The word that the help gives as a default can be written."""

import pytest

from dmtl.settings.config import parse_config
from dmtl.settings.settings import combine_settings


@pytest.mark.parametrize(
    ("setting", "value"),
    [("features", "auto"), ("compressor", "bfloat16"), ("private", "head"), ("byzantine", {1: "alie"})],
)
def test_none_leaves_out_a_setting_even_if_a_file_has_it(setting, value):
    assert (
        parse_config(combine_settings({setting: value}, {setting: "none"}))
        == parse_config({})
        != parse_config({setting: value})
    )
