"""The division of the tests between 'make test' and 'make test-long'."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.tiers import choose_long_tests
from tests.support.waiting import TIMEOUT


def test_every_file_keeps_its_quickest_test_unless_that_is_very_long():
    seconds = {"a::one": 0.01, "a::two": 0.1, "a::three": 2.0, "b::one": 3.0, "b::two": 2.0, "c::one": 60.0}
    assert choose_long_tests(seconds) == {"a::three", "b::one", "c::one"}


def test_the_two_targets_run_every_test_once(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n long\n quick\n")
    (tmp_path / "tests" / "long.txt").write_text("tests/test_it.py::test_1\ntests/test_it.py::test_2\n")
    source = "import pytest\ndef test_0(): pass\ndef test_1(): pass\n@pytest.mark.quick\ndef test_2(): pass\n"
    (tmp_path / "tests" / "test_it.py").write_text(source)
    variables = {"PYTHONPATH": str(Path(__file__).parent / "support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def list_tests(markers):
        command = [sys.executable, "-m", "pytest", "-p", "tiers", "--verbose", "-m", markers]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, timeout=TIMEOUT)
        return re.findall(r"::test_(\d) PASSED", done.stdout.decode())

    assert (list_tests("not long"), list_tests("long")) == (["0", "2"], ["1"])
