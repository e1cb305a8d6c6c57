"""Cells of a study share a run only if they plan the same one."""

from dmtl.study.runs import compute_run_key


def test_a_stated_average_on_a_stream_is_not_the_default_median():
    settings = {"algorithm": "auto", "stream": 1}
    assert compute_run_key(settings | {"screen": "average"}) != compute_run_key(settings)
