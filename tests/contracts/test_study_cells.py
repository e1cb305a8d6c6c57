"""A run and a study's cell with the same settings have the same screen, and reach the same models."""

import numpy as np
import pytest

import dmtl
from dmtl.planner.stages.network import build_network
from dmtl.runtime.runner import Runner
from dmtl.settings.families import FAMILIES
from dmtl.study._references import fill_screen_budgets

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

ATTACKED = {"topology": "complete", "ranks": 7, "byzantine": [1, 4], "rounds": 4}
METHODS = {
    "regularised": ["mocha", "empirical-bayes"],
    "coupled": ["laplacian", "network-lasso"],
    "one model": ["diffusion", "pdmm", "dadmm"],
    "local steps": ["fedavg-gossip"],
    "task weights": ["uncertainty-weighted"],
    "online": ["resilient-mtl"],
    "mixtures": ["ifca"],
}


@pytest.mark.parametrize("method", [method for family in FAMILIES["algorithm"] for method in METHODS[family.name]])
def test_a_run_has_the_models_of_a_cell(method, monkeypatch):
    models = []
    run = Runner.run

    def record_models(runner, *arguments, **options):
        outcome = run(runner, *arguments, **options)
        models.append([state.x for state in outcome.states])
        return outcome

    monkeypatch.setattr(Runner, "run", record_models)
    settings = ATTACKED | {"data": "synthetic:features=3,rows=20", "algorithm": method, "screen": "multi-krum"}
    settings |= {"twin": False, "baseline": False}
    dmtl.run_study({"attack": ["ipm"]}, seeds=1, **settings)
    dmtl.simulate(settings.pop("topology"), attack="ipm", **settings)
    cell_models, _, run_models = models  # The study also learns alone.
    np.testing.assert_array_equal(cell_models, run_models)


@pytest.mark.parametrize("screen", ["krum", "ios", "cs-plus", "trimmed-mean", "nnm+median", "arc+median"])
def test_a_primal_dual_run_has_the_budget_of_a_cell(screen):
    settings = ATTACKED | {"algorithm": "pdmm", "screen": screen, "byzantine": [{"ranks": [1, 4], "attack": "ipm"}]}
    config = dmtl.load(settings)
    cell = dmtl.load(fill_screen_budgets(settings, build_network(config, 7)))
    assert dmtl.plan(config).config.screen == dmtl.plan(cell).config.screen
