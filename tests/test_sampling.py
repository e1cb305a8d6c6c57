"""The sample of slow tests that CI runs."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path


def run_sample(folder: Path, *options: str) -> tuple[int, list[str]]:
    """Return the exit code of pytest and the tests that it ran, in their order."""
    environment = {
        **os.environ,
        "PYTHONPATH": str(Path(__file__).parent / "support"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-p", "sampling", "--verbose", *options]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=120)
    return done.returncode, re.findall(r"::(test_\d) (?:PASSED|FAILED)", done.stdout)


def test_the_seed_chooses_the_order_and_the_budget_cuts_it_off_without_hiding_a_failure(tmp_path):
    tests = tmp_path / "test_eight.py"
    tests.write_text("".join(f"def test_{number}(): pass\n" for number in range(8)))
    code, order = run_sample(tmp_path, "--shuffle", "a", "--time-budget", "1000")
    assert (code, sorted(order)) == (0, [f"test_{number}" for number in range(8)])
    assert run_sample(tmp_path, "--shuffle", "b")[1] != order
    assert run_sample(tmp_path, "--shuffle", "a", "--time-budget", "0") == (0, order[:1])
    tests.write_text(tests.read_text().replace("pass", "assert False"))
    assert run_sample(tmp_path, "--shuffle", "a", "--time-budget", "0") == (1, order[:1])
