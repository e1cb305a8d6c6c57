"""Settings of a script from its command line and its environment."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import dmtl
from tests.support.waiting import TIMEOUT

SCRIPT = """
import argparse, dmtl
parser = argparse.ArgumentParser()
parser.add_argument("--epochs")
print(parser.parse_args().epochs, dmtl.join(out="given").folder)
"""


def python(folder, *arguments, **variables):
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2]), **variables}
    command = [sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, cwd=folder, env=environment)


@pytest.mark.parametrize("start", [("train.py",), ("-m", "train")], ids=len)
def test_a_plain_parser_does_not_see_the_options_of_the_network(tmp_path, start):
    (tmp_path / "train.py").write_text(SCRIPT)
    done = python(tmp_path, *start, "--epochs", "3", "--dmtl", "--out", "typed", DMTL_OPTIONS="--out variable")
    assert done.stdout == "3 typed\n", done.stderr


def test_the_commands_of_dmtl_keep_the_mark(tmp_path):
    assert "--dmtl" in python(tmp_path, "-m", "dmtl", "list", "--dmtl").stderr


def test_the_environment_overrides_the_arguments_of_join_and_the_method_too(monkeypatch):
    def train():
        with dmtl.join(topology="ring") as peer:
            return len(peer.neighbours), peer.average(np.array([float(peer.rank)]))[0]

    monkeypatch.setenv("DMTL_OPTIONS", "--topology 'complete'")
    assert dmtl.spawn(train, ranks=4) == [(3, 1.5)] * 4
    for text, said in (
        ("--method=nids", "method is 'nids'"),
        ("--scren x", "DMTL_OPTIONS.*--scren"),
        ("'", "quotation"),
    ):
        monkeypatch.setenv("DMTL_OPTIONS", text)
        with pytest.raises(dmtl.ConfigError, match=said):
            dmtl.join()
