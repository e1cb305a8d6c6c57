"""Tables with several visits of each patient, which ``group=`` names, through the entry points."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config

PATIENTS = 15


def draw_visits(seed, has_classes=False, correlation=0.99, sites=6, columns=8):
    """Return ten near copies of each training patient, and one row of each of 100 test patients at a site."""
    rng = np.random.default_rng(seed)
    slopes = rng.normal(size=columns) / columns**0.5
    patient = np.r_[np.repeat(np.arange(PATIENTS), 10), np.arange(PATIENTS, PATIENTS + 100)]
    frames = []
    for site in range(sites):
        x = rng.normal(size=(PATIENTS + 100, columns))[patient]
        y = x @ slopes + correlation**0.5 * rng.normal(size=PATIENTS + 100)[patient]
        y += (1 - correlation) ** 0.5 * rng.normal(size=len(y))
        frame = pd.DataFrame(x + 0.05 * rng.normal(size=x.shape)).add_prefix("x")
        frame["y"] = 1 * (y > 0) if has_classes else y
        frames.append(frame.assign(site=site, patient=patient + 1000 * site, test=1 * (patient >= PATIENTS)))
    return pd.concat(frames).round(4)


def simulate(table, path, grouping, **options):
    table.to_csv(path, index=False)
    return dmtl.simulate(data=f"{path},target=y,task=site,{grouping}=patient", **options)


def measure(table, path, grouping, entry):
    """Return the mean squared error, or the log loss, on the test patients."""
    has_classes = table.y.dtype.kind == "i"
    if entry != "fit":
        history = simulate(table, path, grouping, **({"algorithm": entry} if entry else {})).history
        return np.mean(history["test_loss"][-1] if has_classes else np.square(history["test_rmse"][-1]))
    table[table.test == 0].drop(columns="test").to_csv(path, index=False)
    model, new = dmtl.fit(f"{path},{grouping}=patient", target="y", task="site", folds=0), table[table.test == 1]
    if has_classes:
        return -np.mean(np.log(np.asarray(model.probabilities(new))[np.arange(len(new)), new.y]))
    return np.mean(np.square(np.ravel(model.predict(new)) - new.y))


@pytest.mark.parametrize("has_classes", [False, True])
@pytest.mark.parametrize("entry", ["", "gossip", "fit"])
def test_all_visits_predict_about_as_well_as_the_first(tmp_path, entry, has_classes):
    table, path = draw_visits(7, has_classes), tmp_path / "visits.csv"
    first_error = measure(table.drop_duplicates("patient"), path, "drop", entry)
    assert measure(table, path, "group", entry) <= 1.25 * first_error


@pytest.mark.parametrize("entry", ["", "gossip", "fit"])
def test_independent_rows_lose_nothing_by_having_groups(tmp_path, entry):
    table, path = draw_visits(8, correlation=0.0), tmp_path / "visits.csv"
    assert measure(table, path, "group", entry) <= 1.01 * measure(table, path, "drop", entry)


def test_a_stated_strength_keeps_its_meaning(tmp_path):
    table, options = draw_visits(9), {"algorithm": "laplacian:strength=0.5", "rounds": 5}
    grouped, plain = (simulate(table, tmp_path / "visits.csv", grouping, **options) for grouping in ("group", "drop"))
    assert np.array_equal(grouped.models, plain.models)


def test_a_fit_reports_the_noise_of_a_new_patient_and_the_errors_of_its_patients(tmp_path):
    table, path = draw_visits(10, columns=3), tmp_path / "visits.csv"
    table[table.test == 0].drop(columns="test").to_csv(path, index=False)
    summary = dmtl.fit(f"{path},group=patient", target="y", task="site", random="1", robust=False).summary()
    assert summary.between.residual_sd == pytest.approx(1, abs=0.2)
    assert [effect.se for effect in summary.effects[1:]] == pytest.approx([(6 * PATIENTS) ** -0.5] * 3, rel=0.3)
    assert summary.validation.scores[0].model == pytest.approx(1.05, abs=0.2)


@pytest.mark.parametrize("min_count", [1, 3])
def test_sums_single_out_no_patient_by_the_number_of_visits_under_a_minimum_count(tmp_path, min_count):
    table = draw_visits(11, columns=2, sites=2).assign(test=0)
    for site, rows in table[(table.patient % 1000 == 0) | ~table.patient.duplicated()].groupby("site"):
        rows.drop(columns=["site", "test"]).to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},group=patient,min_count={min_count}"
    run = plan(parse_config({"data": data, "test": 0, "algorithm": "mixed-model"}))
    weights = run.task.build(run.dataset(0)).parts.train.weights
    assert weights.min() < 0.7
    assert len({*weights}) == (2 if min_count == 1 else 1)


@pytest.mark.parametrize(("sites", "options"), [(1, {}), (4, {"random": "1", "robust": False})])
def test_effects_of_patients_and_of_visits_each_have_the_error_of_generalised_least_squares(tmp_path, sites, options):
    rng, patient = np.random.default_rng(0), np.arange(200).repeat(6)
    table = pd.DataFrame(rng.normal(size=(1200, 4))).add_prefix("x").assign(arm=rng.integers(2, size=200)[patient])
    y = table.x0 + rng.normal(size=200)[patient] + 0.6 * rng.normal(size=1200)
    table.assign(y=y, site=patient % sites, patient=patient).to_csv(tmp_path / "visits.csv", index=False)
    model = dmtl.fit(f"{tmp_path / 'visits.csv'},group=patient", "y", task="site", folds=0, **options)
    x = table.assign(one=1.0).to_numpy()
    expected = np.sqrt(np.diagonal(np.linalg.inv(x.T @ np.kron(np.eye(200), np.linalg.inv(1 + 0.36 * np.eye(6))) @ x)))
    assert model.effects.se[1:].to_numpy() == pytest.approx(expected[:5], rel=0.15)
