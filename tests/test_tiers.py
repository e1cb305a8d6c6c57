"""The division of the tests between 'make test', 'make test-long' and 'make test-release'."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.tiers import choose_long_tests, keep_stored_seconds, read_long_tests, write_long_tests
from tests.support.waiting import TIMEOUT


def test_every_file_keeps_its_quickest_test_unless_that_is_very_long():
    seconds = {"a::one": 0.01, "a::two": 0.1, "a::three": 2.0, "b::one": 3.0, "b::two": 2.0, "c::one": 60.0}
    assert choose_long_tests(seconds) == {"a::three", "b::one", "c::one"}


def test_the_list_keeps_the_seconds_of_long_tests(tmp_path):
    (tmp_path / "tests").mkdir()
    write_long_tests(tmp_path, {"a::one": 0.01, "a::two[x 1]": 2.34})
    assert read_long_tests(tmp_path) == {"a::two[x 1]": 2.3}


def test_a_stored_time_stays_unless_it_has_doubled_or_halved():
    stored = {"noisy": 0.2, "doubled": 1.0, "halved": 1.0, "deleted": 1.0}
    measured = {"noisy": 0.39, "doubled": 2.0, "halved": 0.5, "short": 0.19, "new": 0.3}
    expected = {"noisy": 0.2, "doubled": 2.0, "halved": 0.5, "short": 0.1, "new": 0.3}
    assert keep_stored_seconds(stored, measured) == expected


def test_two_halves_run_every_file_once_and_take_equally_long(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n long\n quick\n release\n every_case\n")
    for seconds in (1, 2, 3, 6):
        (tmp_path / "tests" / f"test_{seconds}.py").write_text(f"def test_{seconds}(): pass")
        with (tmp_path / "tests" / "long.txt").open("a") as file:
            file.write(f"tests/test_{seconds}.py::test_{seconds}\t{seconds}\n")
    assert [list_tests(tmp_path, "long", f"--half={half}") for half in (1, 2)] == [["6"], ["3", "2", "1"]]


def test_the_two_targets_run_every_test_once_and_begin_with_the_longest_file(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n long\n quick\n release\n every_case\n")
    listed = "tests/test_it.py::test_1\t1.0\ntests/test_it.py::test_2\ntests/test_more.py::test_3\t9.0\n"
    (tmp_path / "tests" / "long.txt").write_text(listed)
    (tmp_path / "tests" / "test_more.py").write_text("def test_3(): pass\ndef test_4(): pass\n")
    source = "import pytest\ndef test_0(): pass\ndef test_1(): pass\n@pytest.mark.quick\ndef test_2(): pass\n"
    (tmp_path / "tests" / "test_it.py").write_text(source)
    assert (list_tests(tmp_path, "not long"), list_tests(tmp_path, "long")) == (["0", "2", "4"], ["3", "1"])


def test_only_further_costly_cases_wait_for_a_release(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n long\n quick\n release\n every_case\n")
    seconds = {"cheap": 0.2, "further": 3.0, "quickest": 2.0, "README.md": 9.0}
    lines = []
    for name, heading in {"plain": "", "marked": "@pytest.mark.every_case", "killing": "# SIGKILL"}.items():
        source = (
            f"import pytest\n{heading}\n@pytest.mark.parametrize('case', {[*seconds]})\ndef test_{name}(case): pass"
        )
        (tmp_path / "tests" / f"test_{name}.py").write_text(source)
        lines += [f"tests/test_{name}.py::test_{name}[{case}]\t{seconds[case]}\n" for case in seconds]
    (tmp_path / "tests" / "long.txt").write_text("".join(lines))
    assert list_tests(tmp_path, "release") == ["plain[further]"]


def test_a_second_run_takes_the_longer_tests_and_all_that_the_first_has_skipped(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\npythonpath = .\nmarkers =\n long\n quick\n release\n every_case\n")
    (tmp_path / "tests" / "long.txt").write_text("tests/test_it.py::test_long\t1.0\n")
    skip = "pytest.importorskip('framework')"
    source = f"import pytest\ndef test_plain(): pass\ndef test_long(): pass\ndef test_skipped(): {skip}\n"
    (tmp_path / "tests" / "test_it.py").write_text(source)
    (tmp_path / "tests" / "test_module.py").write_text(f"import pytest\n{skip}\ndef test_module(): pass\n")
    assert list_tests(tmp_path, "not long", "--passed=passed.txt") == ["plain"]
    (tmp_path / "framework.py").touch()
    assert list_tests(tmp_path, "not release", "--passed=passed.txt") == ["long", "skipped", "module"]


def list_tests(folder, markers, *options):
    variables = {"PYTHONPATH": str(Path(__file__).parent / "support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "tiers", "--verbose", "-m", markers, *options]
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, timeout=TIMEOUT)
    return re.findall(r"::test_(\S+) PASSED", done.stdout.decode())
