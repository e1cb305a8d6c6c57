"""The division of the tests between 'make test' and 'make test-long'."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.tiers import choose_long_tests, read_long_tests, write_long_tests
from tests.support.waiting import TIMEOUT


def test_every_file_keeps_its_quickest_test_unless_that_is_very_long():
    seconds = {"a::one": 0.01, "a::two": 0.1, "a::three": 2.0, "b::one": 3.0, "b::two": 2.0, "c::one": 60.0}
    assert choose_long_tests(seconds) == {"a::three", "b::one", "c::one"}


def test_the_list_keeps_the_seconds_of_long_tests(tmp_path):
    (tmp_path / "tests").mkdir()
    write_long_tests(tmp_path, {"a::one": 0.01, "a::two[x 1]": 2.34})
    assert read_long_tests(tmp_path) == {"a::two[x 1]": 2.3}


def test_the_two_targets_run_every_test_once_and_begin_with_the_longest_file(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n long\n quick\n")
    listed = "tests/test_it.py::test_1\t1.0\ntests/test_it.py::test_2\ntests/test_more.py::test_3\t9.0\n"
    (tmp_path / "tests" / "long.txt").write_text(listed)
    (tmp_path / "tests" / "test_more.py").write_text("def test_3(): pass\ndef test_4(): pass\n")
    source = "import pytest\ndef test_0(): pass\ndef test_1(): pass\n@pytest.mark.quick\ndef test_2(): pass\n"
    (tmp_path / "tests" / "test_it.py").write_text(source)
    variables = {"PYTHONPATH": str(Path(__file__).parent / "support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def list_tests(markers):
        command = [sys.executable, "-m", "pytest", "-p", "tiers", "--verbose", "-m", markers]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, timeout=TIMEOUT)
        return re.findall(r"::test_(\d) PASSED", done.stdout.decode())

    assert (list_tests("not long"), list_tests("long")) == (["0", "2", "4"], ["3", "1"])
