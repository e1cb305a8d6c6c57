"""What the process of a command does not load."""

import subprocess
import sys

PROGRAM = """
import sys
from dmtl.cli.main import cli
cli("run --quiet --data synthetic:rows=20,features=2 --ranks 5 --algorithm auto".split(), standalone_mode=False)
assert "scipy.special" in sys.modules
assert not {"numpy.f2py", "numpy.testing", "scipy.stats"} & sys.modules.keys()

import numpy
from numpy import testing
testing.assert_equal(1, 1)
assert numpy.testing is sys.modules["numpy.testing"]
"""


def test_a_run_loads_the_tools_of_numpy_only_if_the_users_code_calls_them(tmp_path):
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
