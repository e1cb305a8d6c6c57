"""The verdict and the closing lines say what the comparison with the twin includes."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.results.storage.files import read_config
from dmtl.results.verdict.defence import read_defence
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
RUN = "run --data synthetic:rows=20,features=3 --ranks 4 --topology complete --byzantine 1 --rounds 4 --force"


def print_run(options, folder):
    done = commands.dmtl(*RUN.split(), *options.split(), "--out", str(folder))
    assert done.code == 0, done.stderr
    return done.stderr


def draw_sites():
    """Return eight sites with one linear model, of which the last two have reversed their targets."""
    rng = np.random.default_rng(0)
    sites = [(x, x @ [1, 2, 3] + 0.3 * rng.normal(size=40)) for x in rng.normal(size=(8, 40, 3))]
    return sites[:6] + [(x, -y) for x, y in sites[6:]]


@pytest.mark.parametrize(
    ("options", "is_said"),
    [
        ("--set truthful_scales=false", True),
        ("", False),
        ("--set truthful_scales=false --standardise none", False),
        ("--set truthful_scales=false --poison label-flip", False),
        ("--set truthful_scales=false --set twin=silent", False),  # Its silent attackers claim the same scales.
    ],
)
def test_false_scales_are_named_if_only_the_attacked_run_has_them(options, is_said, tmp_path):
    printed = print_run(f"--algorithm diffusion {options}", tmp_path)
    assert ("dmtl: the comparison includes the attackers' false scales" in printed) is is_said
    assert ("false scales" in read_defence(tmp_path).sentence) is is_said
    assert "as given" not in printed


@pytest.mark.parametrize(
    ("options", "is_slower"),
    [
        ("laplacian:strength=1", True),
        ("laplacian:strength=1,solver=gradient", False),
        ("laplacian:strength=1 --screen median", False),
    ],
)
def test_a_run_names_the_solver_of_its_twin_if_an_honest_run_takes_a_faster_one(options, is_slower, tmp_path):
    first_output = print_run(f"--algorithm {options}", tmp_path / "attacked")
    resumed_output = commands.dmtl("run", "--resume", str(tmp_path / "attacked"), "--rounds", "6").stderr
    for printed in (first_output, resumed_output):
        assert ("dmtl: the run without attack keeps a slower solver" in printed) is is_slower
    print_run(f"--algorithm {options} --byzantine 0", tmp_path / "honest")
    assert (read_config(tmp_path / "honest")["algorithm"]["solver"] == "fast") is is_slower


@pytest.mark.parametrize("form", ["arrays", "objects", "frame"])
def test_sites_that_the_user_has_poisoned_are_judged_by_a_silent_twin(form):
    sites = draw_sites()
    table = pd.concat(pd.DataFrame(x, columns=[*"abc"]).assign(y=y, site=site) for site, (x, y) in enumerate(sites))
    rows = {
        "arrays": {"tasks": sites, "test": 0.3},
        "objects": {"tasks": [SquaredError(x, y) for x, y in sites], "algorithm": "diffusion:step_size=0.1"},
        "frame": {"data": table, "target": "y", "task": "site"},
    }[form]
    job = {"algorithm": "diffusion", "byzantine": [6, 7], "attack": "stale", "rounds": 30, **rows}
    honest, silent = (dmtl.simulate("complete", **job, **twin).defence for twin in ({}, {"twin": "silent"}))
    assert (honest.twin, honest.harm, silent.twin, silent.harm) == ("honest", "none", "silent", "harmful")
    assert honest.sentence.endswith('rows as given; if you poisoned them, set twin="silent"')
    assert "as given" not in silent.sentence


def test_arrays_take_false_scales_and_can_do_without_a_twin():
    job = {"tasks": draw_sites(), "algorithm": "diffusion", "byzantine": [7], "screen": "median", "rounds": 3}
    false_scales = dmtl.simulate("complete", **job, truthful_scales=False, twin=False)
    assert false_scales.defence.verdict == "unknown"
    assert not np.allclose(false_scales.models, dmtl.simulate("complete", **job).models)


class SquaredError:
    dim = 3

    def __init__(self, x, y):
        self.x = x
        self.y = y

    def loss(self, w, rng=None):
        return float(np.mean((self.x @ w - self.y) ** 2)) / 2

    def grad(self, w, rng=None):
        return self.x.T @ (self.x @ w - self.y) / len(self.y)

    def evaluate(self, w):
        return {}
