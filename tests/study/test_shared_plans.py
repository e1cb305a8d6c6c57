"""A study of neural networks plans few of its cells, and has the runs that it would have if it planned them all."""

import numpy as np
import pytest

import dmtl
from dmtl.study import _planning
from dmtl.study._api import _build_study, _read_options

OVER = {
    "screen": ["median", "auto"],
    "topology": ["complete", "ring"],
    "attack": ["alie", "ipm", "drag", "label-flip"],
}


@pytest.fixture
def plan_study(tmp_path, monkeypatch):
    """A function that returns the runs and baselines of a study, and the number of its plans."""
    np.savez(tmp_path / "x.npz", x=np.random.default_rng(0).integers(0, 256, (90, 8, 8), np.uint8), y=np.arange(90) % 3)
    common = {"data": str(tmp_path / "x.npz"), "loss": "mlp:hidden=2", "ranks": 5, "byzantine": 1}
    plans = []
    try_plan = _planning.try_plan
    monkeypatch.setattr(_planning, "try_plan", lambda *arguments: plans.append(1) or try_plan(*arguments))

    def count_plans(options, over=OVER, **mode):
        plans.clear()
        grid = _planning.plan_study(_build_study(over, 1, common | options), _read_options, **mode).grid
        return (list(grid.settings), grid.references), len(plans)

    return count_plans


@pytest.mark.parametrize(
    ("options", "whole_plans", "part_plans"),
    [
        ({"algorithm": "diffusion:step_size=0.1", "rounds": 5}, 7, 1),
        ({"algorithm": "auto", "rounds": 5}, 7, 4),
        ({"algorithm": "local-gossip:step_size=0.1", "rounds": 5}, 7, 4),
        ({"algorithm": "diffusion:step_size=0.1"}, 10, 8),
        ({"algorithm": "diffusion:step_size=0.1", "rounds": 5, "truthful_scales": False}, 16, 16),
    ],
)
def test_few_plans_give_the_runs_and_baselines_of_all_plans(plan_study, options, whole_plans, part_plans):
    runs, count = plan_study(options, is_dry=True)
    assert count == 16
    assert plan_study(options) == (runs, whole_plans)
    assert plan_study(options, is_part=True) == (runs, part_plans)


def test_a_part_keeps_the_baselines_of_graphs_with_different_sizes(plan_study):
    over = {"screen": ["median", "auto"], "topology": ["torus:shape=3x3", "torus:shape=3x4"]}
    options = {"algorithm": "diffusion:step_size=0.1", "rounds": 5, "ranks": None}
    runs, _ = plan_study(options, over, is_dry=True)
    assert len(set(runs[1].values())) == 2
    assert plan_study(options, over, is_part=True)[0] == runs


def test_a_wrong_setting_of_the_last_attack_is_refused_before_any_run(plan_study):
    over = OVER | {"attack": ["alie", "rewind:reach=-1"]}
    with pytest.raises(dmtl.ConfigError, match="reach"):
        plan_study({"algorithm": "diffusion:step_size=0.1", "rounds": 5}, over)
