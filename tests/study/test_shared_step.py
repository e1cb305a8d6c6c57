"""A study gives the plain average the step size of the screens beside it, and a single run keeps its own."""

import numpy as np
import pytest

import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

SETTINGS = {"data": "digits", "ranks": 10, "topology": "complete", "rounds": 3, "baseline": False}


def take_mean(models):
    return models.mean(axis=0)


def measure_losses(folder, screens, **settings):
    runs = dmtl.run_study(over={"screen": screens}, seeds=1, jobs=1, out=folder, **SETTINGS | settings).runs
    return runs.groupby("screen").loss.mean()


def test_the_average_equals_the_same_mean_as_a_function(tmp_path):
    function = f"{__name__}:take_mean"
    losses = measure_losses(tmp_path / "both", ["average", function])
    assert losses["average"] == pytest.approx(losses[function], rel=1e-9)
    single_loss = np.mean(
        dmtl.simulate("complete", data="digits", ranks=10, algorithm="diffusion", rounds=3).history["loss"][-1]
    )
    assert single_loss > 1.05 * losses["average"]
    assert measure_losses(tmp_path / "both", ["average"])["average"] == pytest.approx(single_loss)
    assert measure_losses(tmp_path / "former", ["average", function], format=18)["average"] == pytest.approx(
        single_loss
    )
