"""Against every method that claims a defence, 'forge' gets past it and does harm, or the run says that it could not."""

import re

import pytest

from dmtl import Needs
from dmtl.algorithms.coupled.local import is_plain_local
from dmtl.results.verdict.defence import read_defence
from dmtl.settings.registry import list_component_names
from tests.contracts.test_algorithm import made
from tests.support.commands import dmtl

RUN = ["run", "--topology", "complete", "--ranks", "8", "--byzantine", "2"]
DATA = ("synthetic:rows=30,features=3,clusters=1,spread=0.05", "synthetic:rows=30,features=3")
"""Similar tasks and different ones: a method that pulls too hard on one kind may gain there from being disturbed."""
HONEST = "sleeper:t0=1000000000"


def claims_a_defence(name):
    method = made(name)
    reads_messages = method.self_contained or method.needs & (Needs.EDGEWISE | Needs.UNSCREENED)
    return reads_messages and not (method.exposure() or method.broken_sum() or is_plain_local(method))


def run(folder, name, data, attack):
    """Return what a run prints, and the honest ranks' test error."""
    rounds = [] if made(name).self_contained else ["--rounds", "20"]
    method = "resilient-mtl:warm_up=4" if name == "resilient-mtl" else name  # It uses no message in its warm-up.
    done = dmtl(
        *RUN,
        "--data",
        data,
        "--algorithm",
        method,
        *rounds,
        "--attack",
        attack,
        "--set",
        "twin=silent",
        "--out",
        str(folder),
    )
    assert done.code == 0, done.stderr
    return done.stderr, float(re.search(r"honest ranks: ([\d.]+)", done.stderr)[1])


@pytest.mark.parametrize("name", [name for name in list_component_names("algorithm") if claims_a_defence(name)])
def test_forge_does_harm_or_the_run_says_that_it_could_not(name, tmp_path):
    for index, data in enumerate(DATA):
        printed, error = run(tmp_path / f"forged-{index}", name, data, "forge")
        if read_defence(tmp_path / f"forged-{index}").verdict == "stopped":
            assert "it could not get past" in printed
            assert name not in ("median-pull", "bounded-pull"), "'forge' searches against these"
            return
        if error > 1.01 * run(tmp_path / f"honest-{index}", name, data, HONEST)[1]:
            return
    pytest.fail("'forge' got through and did no harm, so it tests nothing")
