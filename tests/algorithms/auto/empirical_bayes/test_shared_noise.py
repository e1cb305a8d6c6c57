"""Several targets of the same rows, whose errors are correlated."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.settings.config import parse_config


def write_targets(folder, has_classes=False):
    rng = np.random.default_rng(3)
    x = rng.normal(size=(500, 35))
    slopes = rng.normal(size=(35, 1)) + 0.2 * rng.normal(size=(35, 6))
    y = x @ slopes / 35**0.5 + 0.9 * rng.normal(size=(500, 1)) + 0.4 * rng.normal(size=(500, 6))
    targets = pd.DataFrame((y > 0).astype(int) if has_classes else y).add_prefix("t")
    pd.DataFrame(x).add_prefix("x").join(targets).to_csv(folder / "table.csv", index=False)
    return f"{folder / 'table.csv'},target={'+'.join(targets)}"


@pytest.mark.parametrize(("has_classes", "metric"), [(False, "test_rmse"), (True, "test_loss")])
def test_common_noise_is_not_mistaken_for_signal(tmp_path, has_classes, metric):
    data = write_targets(tmp_path, has_classes)
    alone, *errors = (
        np.mean(dmtl.simulate("complete", data=data, test=0.9, algorithm=method).history[metric][-1])
        for method in ("local:best=true", "auto", "empirical-bayes")
    )
    assert max(errors) < 1.05 * alone


def test_the_default_does_not_lose_on_classes_with_common_noise(tmp_path):
    data = write_targets(tmp_path, has_classes=True)
    alone = dmtl.simulate(data=data, test=0.9, algorithm="local:best=true").history["test_loss"][-1]
    assert np.mean(dmtl.simulate(data=data, test=0.9).history["test_loss"][-1]) < np.mean(alone)


@pytest.mark.parametrize(
    "settings",
    [{"algorithm": "empirical-bayes:sealed=false"}, {"algorithm": "empirical-bayes", "compressor": "float32"}],
)
def test_a_run_without_seals_is_warned(tmp_path, settings):
    plan = dmtl.plan(parse_config({"data": write_targets(tmp_path), "topology": "complete", **settings}))
    assert not plan.config.algorithm["sealed"]
    assert any("common noise" in warning for warning in plan.warnings)


def test_a_setting_of_the_mixed_model_keeps_that_model(tmp_path):
    settings = {"data": write_targets(tmp_path), "topology": "complete", "algorithm": "auto:robust=false"}
    assert dmtl.plan(parse_config(settings)).config.algorithm["name"] == "mixed-model"
