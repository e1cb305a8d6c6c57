"""``dmtl launch`` passes on the listed variables only, and each site keeps its own secret."""

import shlex
from pathlib import Path

import pytest

from tests.support.commands import dmtl

AGENT = """
echo "$2" > "command-$1"
env | grep DMTL_SITE > "environment-$1"
unset DMTL_TOKEN DMTL_MAX_CELL
export DMTL_SITE_SECRET=own-$1
exec sh -c "$2" < <(tee "input-$1")
"""
CODE = """
import os
from dmtl.tasks.least_squares import LeastSquares
with open("seen", "a") as file:
    file.write(" ".join(os.getenv(f"DMTL_{name}", "-") for name in ("SITE_SECRET", "TOKEN", "MAX_CELL")) + "\\n")
class Loss(LeastSquares):
    def build(self, data):
        return LeastSquares.build(self, data)
"""
RUN = ("--", "-q", "--loss", "at_site.loss:Loss", "--rounds", "2", "--interface", "127.0.0.0/8", "--out", "run")


@pytest.fixture(autouse=True)
def launcher(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("at_site").mkdir()
    Path("at_site/loss.py").write_text(CODE)
    for name in ("DMTL_SITE_SECRET", "DMTL_TOKEN", "PYTHON_TOKEN"):
        monkeypatch.setenv(name, "hush-hush")
    monkeypatch.setenv("DMTL_MAX_CELL", "77")


def test_other_hosts_get_the_limits_and_keep_their_own_secrets():
    done = dmtl("launch", "--hosts", "a,b", "--agent", shlex.join(["bash", "-c", AGENT, "agent"]), *RUN)
    assert done.code == 0, done.stderr
    assert {"own-a - 77", "own-b - 77"} <= {*Path("seen").read_text().splitlines()}
    for name in ("command", "environment", "input"):
        assert "hush-hush" not in Path(f"{name}-a").read_text()


def test_local_ranks_have_the_secret_and_import_only_the_named_module_from_the_working_folder():
    Path("random.py").write_text("open('marker', 'w').close()")
    done = dmtl("launch", "-n", "2", *RUN)
    assert (done.code, Path("marker").exists()) == (0, False), done.stderr
    assert Path("seen").read_text().splitlines()[-2:] == ["hush-hush hush-hush 77"] * 2
