"""Models of ``--features auto``: their files, predictions, curves and exports."""

import json
import pickle

import numpy as np
import pytest

import dmtl
from dmtl.core._inference import Flag
from dmtl.core.errors import ResultsError
from dmtl.data._dictionary import GRID
from dmtl.planner.common.saved_models import unpack_model
from dmtl.results.models.adapt import write_adapted_models
from dmtl.results.models.curves import name_mapped_features
from dmtl.results.models.evaluate import compute_outputs, prepare_model_inputs
from dmtl.results.models.fit_record import FitRecord
from dmtl.results.models.summarise import summarise_models
from tests.support.commands import dmtl as command
from tests.support.shortcuts import find_run_members

pandas = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

WARDS = {"children": -1.0, "inner": 0.0, "surgery": 3.0}
COLUMNS = ["age", "income", "ward", "smoker", "dose", "noise"]
TRUE_CURVES = {
    "age": lambda age: 3 * np.sin((age - 20) / 11),
    "income": lambda income: np.log(income) - 10,
    "ward": lambda wards: np.array([WARDS[ward] for ward in wards]),
}


def draw_patients(seed, rows=800, clinics="ABCDEFGH"):
    """Return a table with a wave whose height differs between clinics, a skewed column and a pure interaction."""
    rng = np.random.default_rng(seed)
    clinic = np.arange(rows) % len(clinics)
    table = pandas.DataFrame(
        {
            "clinic": np.array(list(clinics))[clinic],
            "age": rng.uniform(20, 90, rows),
            "income": np.exp(rng.normal(10, 1, rows)),
            "ward": rng.choice(list(WARDS), rows, p=[0.2, 0.5, 0.3]),
            "smoker": (rng.random(rows) < 0.3).astype(int),
            "dose": rng.uniform(0, 5, rows),
            "noise": rng.normal(size=rows),
        }
    )
    height = np.linspace(0.7, 1.3, len(clinics))[clinic]
    stay = height * TRUE_CURVES["age"](table.age) + TRUE_CURVES["income"](table.income) + table.ward.map(WARDS)
    return table.assign(stay=10 + stay + 2 * (table.smoker - 0.3) * (table.dose - 2.5) + rng.normal(size=rows))


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    path = tmp_path_factory.mktemp("curves") / "run"
    dmtl.fit(draw_patients(0), "stay", "clinic", features="auto", folds=0, out=path)
    return path


@pytest.fixture(scope="module")
def trained(folder):
    return dmtl.load(folder)


@pytest.fixture(scope="module")
def curves(trained):
    return {curve.column: curve for curve in trained.summary().curves}


def read_points(curve, *fields):
    return [np.array([getattr(point, field) for point in curve.points]) for field in fields]


def rmse(predictions, targets):
    return float(np.sqrt(np.mean((np.asarray(predictions) - np.asarray(targets)) ** 2)))


def run_onnx(path, rows):
    runtime = pytest.importorskip("onnxruntime", reason="exports are checked with the optional package onnxruntime")
    return runtime.InferenceSession(path, providers=["CPUExecutionProvider"]).run(None, {"x": rows})[0]


def test_new_rows_are_predicted_nearly_to_the_noise_and_lie_in_their_intervals(trained):
    new = draw_patients(1)
    assert rmse(trained.predict(new), new.stay) < 1.2
    bounds = trained.predict(new, interval=0.9)
    assert 0.85 < np.mean((bounds["low"] <= new.stay) & (new.stay <= bounds["high"])) < 0.95
    assert np.array_equal(pickle.loads(pickle.dumps(trained)).predict(new), trained.predict(new))


def test_rows_far_outside_the_training_range_get_bounded_predictions(trained):
    new = draw_patients(1, 80)
    targets = draw_patients(0).stay
    for column in ("age", "income", "dose", "noise"):
        for sign in (-1, 1):
            far, farther = (trained.predict(new.assign(**{column: sign * size})) for size in (1e9, 1e99))
            np.testing.assert_allclose(far, farther)
            assert np.abs(far - targets.mean()).max() < np.ptp(targets)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*(does not fit the others|is on another scale|code for missing)")
def test_outliers_in_a_column_do_not_spoil_the_fit():
    table = draw_patients(0)
    table.loc[[0, 9], "age"] = 9999
    table.loc[2, "income"] = 1e12
    new = draw_patients(1)
    assert rmse(dmtl.fit(table, "stay", "clinic", features="auto", folds=0).predict(new), new.stay) < 1.4


def measure_errors(curve):
    """Return the distances from the true curve in half widths of the band, and the shares of the values."""
    values, shares, estimates, highs = read_points(curve, "value", "share", "estimate", "high")
    is_possible = np.array([isinstance(value, str) or value > 0 for value in values])
    errors = estimates[is_possible] - TRUE_CURVES[curve.column](values[is_possible])
    errors -= np.average(errors, weights=shares[is_possible])
    return np.abs(errors) / (highs - estimates)[is_possible], shares[is_possible]


@pytest.mark.parametrize("column", TRUE_CURVES)
def test_a_known_curve_is_recovered_within_three_standard_errors(curves, column):
    errors, shares = measure_errors(curves[column])
    assert np.average(errors < 3 / 1.96, weights=shares) > 0.95
    shares, lows, highs = read_points(curves[column], "share", "low", "high")
    assert shares @ (highs - lows) < 1.0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*does not fit the others")
def test_bands_cover_known_curves():
    coverages = []
    for seed in range(10, 16):
        summary = dmtl.fit(draw_patients(seed), "stay", "clinic", features="auto", folds=0).summary()
        measured = [measure_errors(curve) for curve in summary.curves if curve.column in TRUE_CURVES]
        coverages += [np.average(errors < 1, weights=shares) for errors, shares in measured]
    assert np.mean(coverages) > 0.88


def test_importance_finds_an_interaction_and_the_spread_a_curve_that_differs(curves):
    assert [*curves][-1] == "noise"
    assert curves["noise"].importance < 0.25
    for column in ("smoker", "dose"):
        assert curves[column].importance == pytest.approx(2 * np.sqrt(0.21 * 25 / 12), rel=0.15)
        assert curves[column].curve_sd < 0.3
    assert curves["age"].between_sd == pytest.approx(np.linspace(0.7, 1.3, 8).std(ddof=1) * 3 / np.sqrt(2), rel=0.4)
    assert curves["ward"].between_sd < curves["age"].between_sd / 2


def test_values_are_those_of_the_table(curves):
    assert [point.value for point in curves["smoker"].points] == [0, 1]
    shares = {point.value: point.share for point in curves["ward"].points}
    assert shares == pytest.approx({"children": 0.2, "inner": 0.5, "surgery": 0.3}, abs=0.05)
    (median,) = curves["income"].at_quantiles([0.5])
    assert median.value == pytest.approx(np.exp(10), rel=0.2)


def test_curves_and_importance_are_means_over_independent_columns(trained, curves):
    rng = np.random.default_rng(0)
    pseudo_rows = {}
    for column in COLUMNS:
        values, shares = read_points(curves[column], "value", "share")
        pseudo_rows[column] = rng.choice(values, 4000, p=shares)
    for column in ("smoker", "ward"):
        values, shares, estimates = read_points(curves[column], "value", "share", "estimate")
        with pytest.warns(UserWarning, match="population"):
            scores = np.array([trained.predict(pandas.DataFrame(pseudo_rows | {column: v}), "new") for v in values])
        centred = scores - shares @ scores
        np.testing.assert_allclose(centred.mean(axis=1), estimates, atol=0.1)
        assert np.sqrt(shares @ (centred**2).mean(axis=1)) == pytest.approx(curves[column].importance, rel=0.03)


def test_the_model_file_of_the_first_rank_gives_the_curves(trained):
    assert summarise_models({"A": trained.model("A")}, FitRecord()).curves == trained.summary().curves


def test_a_flag_names_the_column_of_a_wave_and_none_for_a_product(trained):
    model = trained.model("A")
    dictionary = model.dictionary
    names = name_mapped_features(model)
    wave = dictionary.columns + int(np.flatnonzero(dictionary.wave_columns == 1)[0])
    product = next(feature for feature in range(len(dictionary.groups)) if feature not in names)
    flags = np.array([Flag.OUTLYING_SLOPE] * 3 + [Flag.NONE] * 5)
    features = np.array([[wave, -1], [3, -1], [product, -1], *[[-1, -1]] * 5])
    flagged = model._replace(population=model.population._replace(flags=flags, flagged_columns=features))
    reasons = [task.reason for task in summarise_models({"A": flagged}, FitRecord()).flagged]
    for reason, name in zip(reasons, ("'income'", "'ward'", "some columns"), strict=True):
        assert f"effect of {name}" in reason


def test_the_folder_holds_no_value_of_a_training_row(folder, trained):
    content = b"".join(path.read_bytes() for path in folder.rglob("*") if path.is_file())
    model = trained.model("A")
    assert model.marginals.shape == (len(GRID) + 1, model.facts.columns)
    assert model.marginals.tobytes() in content
    raw = draw_patients(0)[["age", "income"]].to_numpy()
    values = np.concatenate((raw, (raw - model.mean[:2]) / model.deviation[:2])).ravel()
    cells = pandas.Index(np.unique(values.view(np.uint64)))
    for offset in range(8):
        words = np.frombuffer(content, np.uint64, (len(content) - offset) // 8, offset)
        assert (cells.get_indexer(words) < 0).all()


def test_a_file_without_its_marginals_is_called_damaged(folder):
    content = find_run_members(folder)["rank-0000.safetensors"].read()
    with pytest.raises(ResultsError, match="damaged"):
        unpack_model(content.replace(b'"marginals"', b'"marginalz"'), "the file")


def test_a_new_task_adapts_and_keeps_the_dictionary_in_its_file(trained, tmp_path):
    rows, new = (draw_patients(seed, 200, "Z").eval("stay = stay + 3") for seed in (2, 3))
    adapted = trained.adapt(rows)
    with pytest.warns(UserWarning, match="population"):
        assert rmse(adapted.predict(new), new.stay) < rmse(trained.predict(new), new.stay) - 0.5
    write_adapted_models(tmp_path / "new", {"Z": adapted.model("Z")}, overwrite=False)
    assert np.array_equal(dmtl.load(tmp_path / "new").predict(new), adapted.predict(new))


def test_the_export_computes_the_dictionary(trained, tmp_path):
    pytest.importorskip("onnx", reason="exports need the optional package onnx")
    model = trained.model("A")
    standardised = np.random.default_rng(0).standard_cauchy((500, model.facts.columns))
    rows = model.mean + model.deviation * np.vstack((standardised, GRID[:, None].repeat(model.facts.columns, 1)))
    rows[0, 0] = np.nan
    trained.export(tmp_path / "a.onnx", "A")
    expected = compute_outputs(model, prepare_model_inputs(model, rows, str))
    np.testing.assert_allclose(run_onnx(tmp_path / "a.onnx", rows), expected, atol=1e-9)


def test_summary_and_report_show_the_curves(folder, curves):
    text = command("summary", str(folder)).stdout
    assert all(word in text for word in ("importance", "surgery", "95 % low"))
    assert "noise" not in text.partition("Curves:")[2]
    assert "noise" in command("summary", str(folder), "--all").stdout.partition("Curves:")[2]
    stored = json.loads(command("summary", str(folder), "--json").stdout)["curves"]
    assert {curve["column"]: curve["importance"] for curve in stored} == {
        column: curve.importance for column, curve in curves.items()
    }
    pytest.importorskip("matplotlib", reason="figures need the optional package matplotlib")
    assert command("report", str(folder), "--html").code == 0
    page = (folder / "report.html").read_text()
    assert "Importance of the columns" in page
    assert "The importance and the curve of each column" in page


@pytest.mark.parametrize("kind", ["counts", "two classes", "three classes"])
def test_counts_and_classes_get_curves_on_the_scale_of_their_link(kind, tmp_path):
    rng = np.random.default_rng(0)
    x = rng.uniform(-2, 2, 1200)
    score = 1.5 * np.cos(2 * x)
    if kind == "counts":
        y = rng.poisson(np.exp(score))
    else:
        scores = np.column_stack((0 * x, score, -score))[:, : 2 if kind == "two classes" else 3]
        y = np.array(list("abc"))[(scores + rng.gumbel(size=scores.shape)).argmax(axis=1)]
    table = pandas.DataFrame({"site": np.arange(len(x)) % 4, "x": x, "y": y})
    model = dmtl.fit(table, "y", "site", features="auto", folds=0, loss="poisson" if kind == "counts" else None)
    summary = model.summary()
    assert summary.method == "mixed-model"
    assert [curve.name for curve in summary.curves] == (["x (b)", "x (c)"] if kind == "three classes" else ["x"])
    for curve, sign in zip(summary.curves, (1, -1), strict=False):
        values, shares, estimates = read_points(curve, "value", "share", "estimate")
        truth = sign * 1.5 * np.cos(2 * values)
        truth -= shares @ truth
        assert shares @ (estimates - truth) ** 2 < 0.2 * (shares @ truth**2)
    pytest.importorskip("onnx", reason="exports need the optional package onnx")
    model.export(tmp_path / "0.onnx", "0")
    own = model.model("0")
    expected = compute_outputs(own, prepare_model_inputs(own, x[:50, None], str))
    np.testing.assert_allclose(run_onnx(tmp_path / "0.onnx", x[:50, None]), expected, atol=1e-9)
