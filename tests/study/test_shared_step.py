"""A study gives the plain average the step size of the screens beside it, and a single run keeps its own."""

import numpy as np
import pandas as pd
import pytest

import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


@pytest.fixture
def settings(tmp_path):
    rows = pd.DataFrame(np.random.default_rng(0).normal(size=(150, 2)), columns=[*"ab"])
    rows["site"] = np.arange(150) % 5
    rows.loc[rows.site == 0, "a"] *= 6  # This site's loss is far steeper than the others.
    rows["y"] = rows.a + rows.b
    rows.to_csv(tmp_path / "sites.csv", index=False)
    return {"data": str(tmp_path / "sites.csv"), "target": "y", "task": "site", "rounds": 3}


def test_the_average_equals_the_same_mean_as_a_function(settings, tmp_path):
    def measure_losses(folder, screens, **options):
        options |= {"topology": "complete", "seeds": 1, "jobs": 1, "out": tmp_path / folder}
        return dmtl.run_study(over={"screen": screens}, **settings, **options).runs.groupby("screen").loss.mean()

    (tmp_path / "mine.py").write_text("def mean(models): return models.mean(axis=0)")
    function = f"{tmp_path / 'mine.py'}:mean"
    losses = measure_losses("both", ["average", function])
    assert losses["average"] == pytest.approx(losses[function], rel=1e-9)
    single_loss = dmtl.simulate("complete", algorithm="diffusion", **settings).history["loss"][-1].mean()
    assert single_loss > 1.05 * losses["average"]
    assert measure_losses("both", ["average"])["average"] == pytest.approx(single_loss)
    assert measure_losses("former", ["average", function], format=18)["average"] == pytest.approx(single_loss)


def test_a_method_keeps_its_step_size_if_only_another_one_has_a_screen(settings):
    over = {"algorithm": ["diffusion", "laplacian/median"]}
    runs = dmtl.run_study(over=over, topology="complete", seeds=1, jobs=1, **settings).runs
    losses = runs.groupby("algorithm").loss.mean()
    assert np.isfinite(losses["laplacian/median"])
    single_loss = dmtl.simulate("complete", algorithm="diffusion", **settings).history["loss"][-1].mean()
    assert losses["diffusion"] == pytest.approx(single_loss)
