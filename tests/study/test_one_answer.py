"""One experiment has one answer, whether it runs by itself, in a study, in two parts, or with idle attackers."""

import random

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.planner.plan import plan_for_runner
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.metrics import compare_runs
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

RANKS = 8
ATTACKER = 2
METHODS = {
    "diffusion": "",
    "laplacian:strength=1": ",solver=gradient",
    "pdmm": ":rho=0.5",
    "network-lasso:guard=1": ",sigma=0.2",
    "fedavg-gossip": "",
    "empirical-bayes": "",
    "laplacian:strength=auto": "",
    "mocha": "",
}
"""The methods, each with the settings that remove its exceptions without a screen. docs/details.md lists these."""


def write_table(path, kind, seed):
    """Write related sites whose columns are not centred. The first site's loss is far steeper than the others."""
    rng = np.random.default_rng(seed)
    sites = np.arange(30 * RANKS) % RANKS
    features = rng.normal(size=(len(sites), 3)) * np.where(sites, 1, 6)[:, None]
    scores = (features * rng.normal([1, -1, 0.5], 0.3, (RANKS, 3))[sites]).sum(axis=1) + rng.normal(size=len(sites))
    targets = scores if kind == "numbers" else np.where(scores > 0, "yes", "no")
    features += [0, 5, -20]
    pd.DataFrame(features, columns=[*"abc"]).assign(y=targets, site=sites).to_csv(path, index=False)
    return f"{path},target=y,task=site"


def select_errors(ranks):
    errors = ranks["test_rmse" if "test_rmse" in ranks else "test_error"].to_numpy(float)
    return np.delete(errors, ATTACKER)


def measure_single_run(topology, **settings):
    return select_errors(dmtl.simulate(topology, twin=False, baseline=False, **settings).summary())


def measure_cell(screen, byzantine=0, **settings):
    """Return the errors of a cell that stands beside another screen, and beside cells without its attacker."""
    over = {
        "screen": {"drawn": screen, "other": "median" if screen == "average" else "average"},
        "byzantine": {"drawn": byzantine} | ({"other": 0} if byzantine else {}),
    }
    runs = dmtl.run_study(over, seeds=1, **settings).runs
    return select_errors(runs[(runs.screen == "drawn") & (runs.byzantine == "drawn")].sort_values("rank"))


def measure_resumed_run(folder, attack, byzantine=(), **settings):
    groups = [{"ranks": byzantine, "attack": attack}] if byzantine else []
    plan = plan_for_runner(dmtl.Config(**settings, byzantine=groups, out=str(folder), checkpoint_every=5))
    with Runner(plan, files=RunFiles(plan), progress=False) as runner:
        runner.open()
        runner.advance(5)
    done = commands.dmtl("run", "--resume", str(folder))
    assert (done.code, "round 5" in done.stderr) == (0, True), done.stderr
    (summary,), _ = compare_runs([read_run(str(folder))])
    return [outcome.error for outcome in summary.outcomes if outcome.rank != ATTACKER]


@pytest.mark.quick
@pytest.mark.parametrize("seed", range(12))
def test_a_drawn_experiment_has_the_same_errors_however_it_is_run(seed, tmp_path):
    draw = random.Random(seed).choice
    method = [*METHODS][seed % len(METHODS)]
    screen = draw(["median", "trimmed-mean:b=1", "krum:f=1"]) if seed < len(METHODS) else "average"
    settings = {
        "data": write_table(tmp_path / "sites.csv", draw(["numbers", "numbers", "classes"]), seed),
        "topology": draw(["random-regular:d=5", "complete", "random-regular:d=6"]),
        "algorithm": method + METHODS[method] * (screen == "average"),
        "screen": screen,
        "rounds": draw([8, 12]),
    }
    threat = {"attack": draw(["sign-flip", "alie:z=1.5"])} | draw([{}, {"byzantine": [ATTACKER]}])
    honest_errors = measure_single_run(**settings)
    errors = measure_single_run(**settings, **threat) if "byzantine" in threat else honest_errors
    assert np.isfinite(errors).all()
    assert measure_cell(**settings, **threat) == pytest.approx(errors, rel=1e-9)
    assert measure_resumed_run(tmp_path / "run", **settings, **threat) == pytest.approx(errors, rel=1e-9)
    idle_errors = measure_single_run(**settings, byzantine=[ATTACKER], attack="sleeper:t0=1000000")
    assert idle_errors == pytest.approx(honest_errors, rel=1e-9)
