"""The summary gives the figures of generalised least squares in the user's names and units."""

import msgspec
import numpy as np
import pytest
from safetensors.numpy import load as load_arrays
from safetensors.numpy import save

import dmtl
from dmtl.algorithms.auto.mixed_model import session
from dmtl.core._inference import Flag, Inference
from dmtl.planner.common.saved_models import read_models, unpack_model
from dmtl.planner.common.stored_inference import OwnPosterior, compress_posterior, pack_posterior, read_posterior
from dmtl.results.models.model_file import pack_predictors
from dmtl.settings.config import parse_config

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

SITES, ROWS = 6, 12
BETWEEN_SD, NOISE_SD = 3.0, 2.0


@pytest.fixture
def frame():
    rng = np.random.default_rng(0)
    site = np.arange(SITES).repeat(ROWS)
    age = rng.normal(60, 10, len(site)).round(1)
    ward = rng.choice(["a", "b", "c"], len(site))
    y = (
        100
        + 0.5 * age
        + 4 * (ward == "b")
        + rng.normal(0, BETWEEN_SD, SITES)[site]
        + rng.normal(0, NOISE_SD, len(site))
    )
    return pandas.DataFrame({"site": [f"s{number}" for number in site], "age": age, "ward": ward, "dose": y.round(2)})


def least_squares(designs, targets, between, noise, ridge=0.0):
    """Return the effects of a model with random intercepts of known variance, and their covariance."""
    precisions = [np.linalg.inv(between + noise * np.eye(len(y))) for y in targets]
    information = sum(x.T @ precision @ x for x, precision in zip(designs, precisions, strict=True))
    covariance = np.linalg.inv(information + ridge * np.eye(len(information)))
    return covariance @ sum(x.T @ p @ y for x, p, y in zip(designs, precisions, targets, strict=True)), covariance


def model_files(frame, tmp_path, **changes):
    """Return the file of each site, with an inference that is computed here from the standardised rows."""
    frame.to_csv(tmp_path / "t.csv", index=False)
    data = f"{tmp_path / 't.csv'},task=site,target=dose,categories=onehot"
    plan = dmtl.plan(parse_config({"data": data, "test": 0.0, "algorithm": "local", "standardise": "common"}))
    nodes = [plan.node(rank) for rank in range(SITES)]
    rows = [node.task._get_observations() for node in nodes]
    between, noise = (np.array([BETWEEN_SD, NOISE_SD]) / plan.units(0)[1]) ** 2
    effects, covariance = least_squares([own.x for own in rows], [own.y for own in rows], between, noise, 1e-7)
    size = len(effects)
    random = np.diag([0.0] * (size - 1) + [between])
    inference = Inference(
        *(effects, covariance, np.full(size, 5.0), effects, covariance, random, noise, np.inf),
        *(random / ROWS, noise, 60.0, np.arange(SITES), np.full(SITES, ROWS)),
        *(np.tile(effects, (SITES, 1)).astype("f4"), np.full((SITES, size), 0.1, "f4"), np.ones(SITES, "f4")),
        *(np.zeros(SITES, np.int64), np.full((SITES, 2), -1)),
    )._replace(**changes)
    return [pack_predictors(plan, node, effects[None], np.ones(1), inference) for node in nodes]


def trained(files):
    models = [unpack_model(content, "a file") for content in files]
    return dmtl.Trained.in_memory({model.facts.label: model for model in models}, [])


def test_effects_are_those_of_the_raw_columns_against_the_first_level(frame, tmp_path):
    summary = trained(model_files(frame, tmp_path)).summary()
    sites = [own for _, own in frame.groupby("site")]
    designs = [np.column_stack([np.ones(ROWS), own.age, own.ward == "b", own.ward == "c"]) for own in sites]
    effects, covariance = least_squares(designs, [own.dose.to_numpy() for own in sites], BETWEEN_SD**2, NOISE_SD**2)
    errors = np.sqrt(np.diag(covariance))
    assert [effect.name for effect in summary.effects] == ["intercept", "age", "ward=b", "ward=c"]
    assert [effect.estimate for effect in summary.effects] == pytest.approx(effects, rel=1e-4)
    assert [effect.se for effect in summary.effects] == pytest.approx(errors, rel=1e-4)
    assert [effect.high for effect in summary.effects] == pytest.approx(effects + 2.570582 * errors, rel=1e-4)
    assert summary.references == {"ward": "a"}
    assert summary.between.sd == pytest.approx({"intercept": BETWEEN_SD, "age": 0, "ward=b": 0, "ward=c": 0})
    assert summary.between.residual_sd == pytest.approx(NOISE_SD)
    assert summary.between.icc == pytest.approx(9 / 13)


def test_columns_that_follow_from_each_other_are_not_determined(frame, tmp_path):
    summary = trained(model_files(frame.assign(months=12 * frame.age), tmp_path)).summary()
    assert [effect.name for effect in summary.effects if effect.estimate is None] == ["age", "months"]
    assert "do not determine age, months" in summary.notes[0]


def test_one_site_alone_names_the_tasks_that_do_not_fit(frame, tmp_path):
    flags = np.array([0, Flag.FEATURE_UNITS, 0, Flag.SWAPPED_COLUMNS, Flag.TARGET_UNITS, 0])
    columns = np.array([[-1, -1], [0, -1], [-1, -1], [0, 2], [-1, -1], [-1, -1]])
    summary = trained(model_files(frame, tmp_path, flags=flags, flagged_columns=columns)[2:3]).summary()
    reasons = {task.name: task.reason for task in summary.flagged}
    assert list(reasons) == ["s1", "s3", "s4"]
    assert "'age'" in reasons["s1"]
    assert "'age' and 'ward' were swapped" in reasons["s3"]
    assert "'dose'" in reasons["s4"]
    assert [task["rows"] for task in summary.to_dict()["tasks"]] == [ROWS] * SITES


def test_a_large_run_stores_the_population_with_one_rank_only(frame, tmp_path, monkeypatch):
    monkeypatch.setattr(session, "MAX_POPULATION_BYTES", 1000)
    dmtl.fit(frame, "dose", "site", folds=0, out=tmp_path)
    models = read_models(tmp_path).values()
    assert [model.population is not None for model in models] == [True] + [False] * 5
    assert all(model.own for model in models)


def test_the_covariance_of_a_large_model_is_stored_in_a_quarter_of_its_bytes():
    rng = np.random.default_rng(0)
    root = rng.normal(size=(100, 60)) * np.geomspace(1e-4, 1e4, 100)[:, None]
    arrays = pack_posterior(compress_posterior(OwnPosterior(root @ root.T, 1.0, 5.0)))
    assert sum(array.nbytes for array in arrays.values()) < 0.26 * 8 * 100**2
    rows = rng.normal(size=(20, 100))
    variances = np.vecdot(rows @ read_posterior(arrays, 100).covariance, rows)
    np.testing.assert_allclose(variances, np.square(rows @ root).sum(axis=1), rtol=1e-5)


@pytest.mark.parametrize(
    "damage",
    [
        {"population.between": np.zeros((2, 2))},
        {"population.flags": np.full(SITES, 99)},
        {"population.effects": np.full(5, np.nan)},
        {"own.noise": np.array([-1.0])},
    ],
)
def test_a_damaged_inference_gets_one_sentence(damage, frame, tmp_path):
    content = model_files(frame, tmp_path)[0]
    header = msgspec.json.decode(content[8 : 8 + int.from_bytes(content[:8], "little")])
    with pytest.raises(dmtl.ResultsError, match="holds no model of dmtl, or a damaged one: its "):
        unpack_model(save(load_arrays(content) | damage, header["__metadata__"]), "the file")
