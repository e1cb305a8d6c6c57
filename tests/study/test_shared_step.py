"""The cells of a study have the step sizes of single runs, and a note says how to make these equal."""

import re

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


def find_advised_method(study):
    """Return the method that the printed table advises for equal steps, or None."""
    match = re.search(r"To make them equal, .*? --algorithm (\S+)\.(?: |$)", " ".join(study.table().split()))
    return match and match[1]


def test_the_average_keeps_its_step_size_and_a_note_says_how_to_equal_a_function(settings, tmp_path):
    (tmp_path / "mine.py").write_text("def mean(models): return models.mean(axis=0)")
    function = f"{tmp_path / 'mine.py'}:mean"

    def compare_screens(**options):
        options["equal_screens"] = False
        study = dmtl.run_study({"screen": ["average", function]}, topology="complete", seeds=1, **settings, **options)
        return study.runs.groupby("screen").loss.mean(), find_advised_method(study)

    losses, method = compare_screens()
    single_loss = dmtl.simulate("complete", algorithm="diffusion", **settings).history["loss"][-1].mean()
    assert losses["average"] == pytest.approx(single_loss)
    assert losses["average"] > 1.05 * losses[function]
    losses, method = compare_screens(algorithm=method)
    assert (losses["average"], method) == (pytest.approx(losses[function], rel=1e-9), None)


@pytest.mark.parametrize(("method", "setting"), [("pdmm", "rho"), ("dadmm", "rho"), ("network-lasso", "sigma")])
def test_a_note_says_how_to_give_all_cells_one_penalty_parameter(method, setting):
    options = {"data": "synthetic:rows=30,features=4", "ranks": 10, "topology": "complete", "rounds": 30, "seeds": 1}
    advised_method = find_advised_method(dmtl.run_study({"byzantine": [0, 1]}, algorithm=method, **options))
    assert advised_method.startswith(f"{method}:{setting}=")
    study = dmtl.run_study({"byzantine": [0, 1]}, algorithm=advised_method, **options)
    assert f"differ in {setting}" not in " ".join(study.notes)


def test_other_data_need_no_equal_step_size():
    over = {"data": ["synthetic:features=2", "synthetic:features=9"]}
    study = dmtl.run_study(over, algorithm="diffusion", topology="ring", ranks=4, rounds=3, seeds=1)
    assert "differ in step_size" in " ".join(study.notes)
    assert "make them equal" not in " ".join(study.notes)


def test_a_method_keeps_its_step_size_if_only_another_one_has_a_screen(settings):
    over = {"algorithm": ["diffusion", "laplacian/median"]}
    runs = dmtl.run_study(over=over, topology="complete", seeds=1, **settings).runs
    losses = runs.groupby("algorithm").loss.mean()
    assert np.isfinite(losses["laplacian/median"])
    single_loss = dmtl.simulate("complete", algorithm="diffusion", **settings).history["loss"][-1].mean()
    assert losses["diffusion"] == pytest.approx(single_loss)


def test_the_advised_step_size_is_safe_in_the_steepest_column(settings):
    rows = pd.read_csv(settings["data"])
    rows.loc[:25:5, "b"] *= 100
    rows.to_csv(settings["data"], index=False)
    options = settings | {"topology": "complete", "rounds": 20}
    method = find_advised_method(dmtl.run_study({"screen": ["average", "median"]}, seeds=1, **options))
    losses = dmtl.simulate(options.pop("topology"), algorithm=method, **options).history["loss"]
    assert losses[-1].mean() <= losses[0].mean()
