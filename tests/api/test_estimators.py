"""The scikit-learn estimators: its own checks, its tools, and the models of a run."""

import pickle
import signal
import tempfile

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms import Laplacian
from dmtl.runtime.runner import Runner
from dmtl.screens import Median

WHY = "estimators need the optional package scikit-learn"
sklearn = pytest.importorskip("sklearn", reason=WHY)
selection = pytest.importorskip("sklearn.model_selection", reason=WHY)
pipeline = pytest.importorskip("sklearn.pipeline", reason=WHY)
preprocessing = pytest.importorskip("sklearn.preprocessing", reason=WHY)
exceptions = pytest.importorskip("sklearn.exceptions", reason=WHY)
checks = pytest.importorskip("sklearn.utils.estimator_checks", reason=WHY)
UNCONVERGED = pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")
"""for classes that a plane separates, whose weights grow for long"""


@checks.parametrize_with_checks([dmtl.MultiTaskRegressor(), dmtl.MultiTaskClassifier()])
def test_scikit_learn_accepts_them(estimator, check):
    check(estimator)


def schools(classes=0):
    """Six tasks with models that differ a little, and few rows each."""
    rng = np.random.default_rng(0)
    tasks = np.repeat([f"school {number}" for number in range(6)], 12)
    x = rng.standard_normal((72, 4))
    w = rng.standard_normal(4) + 0.1 * rng.standard_normal((6, 4))
    y = np.vecdot(x, w[np.repeat(range(6), 12)]) + 0.3 * rng.standard_normal(72)
    order = rng.permutation(72)
    y = np.array(["low", "high"])[(y > 0).astype(int)] if classes else y
    return x[order], y[order], tasks[order]


@UNCONVERGED
@pytest.mark.parametrize("kind", [0, 2])
def test_tasks_learn_from_each_other_and_each_has_its_own_model(kind):
    x, y, tasks = schools(kind)
    make = dmtl.MultiTaskClassifier if kind else dmtl.MultiTaskRegressor
    together = make(Laplacian(strength=1.0), screen=Median(), topology="complete", rounds=300).fit(x, y, tasks)
    alone = make("local").fit(x, y, tasks)
    assert list(together.tasks_) == [f"school {number}" for number in range(6)]
    new, target = schools(kind)[:2]
    assert together.score(new, target, tasks) > 0.7
    assert abs(together.network_.models.std()).sum() < abs(alone.network_.models.std()).sum()
    again = pickle.loads(pickle.dumps(together))
    assert again.predict(new, tasks).tolist() == together.predict(new, tasks).tolist()
    with pytest.raises(ValueError, match="there are 6 tasks"):
        together.predict(new)
    with pytest.raises(ValueError, match="'school 9'"):
        together.predict(new[:1], ["school 9"])


def test_tasks_reach_the_estimator_through_pipelines_and_searches():
    x, y, tasks = schools()
    with sklearn.config_context(enable_metadata_routing=True):
        network = dmtl.MultiTaskRegressor("laplacian:strength=1", topology="complete")
        for ask in (network.set_fit_request, network.set_predict_request, network.set_score_request):
            ask(tasks=True)
        whole = pipeline.make_pipeline(preprocessing.StandardScaler(), network)
        folds = selection.KFold(3, shuffle=True, random_state=0)
        scores = selection.cross_val_score(whole, x, y, cv=folds, params={"tasks": tasks})
        grid = {"multitaskregressor__algorithm": ["laplacian:strength=0.001", "laplacian:strength=1"]}
        search = selection.GridSearchCV(whole, grid, cv=folds).fit(x, y, tasks=tasks)
    assert scores.min() > 0.5
    assert search.best_params_["multitaskregressor__algorithm"].endswith("=1")


@UNCONVERGED
@pytest.mark.parametrize("kind", [0, 2])
def test_a_fit_has_the_bits_of_a_run_on_the_same_rows_without_files_or_handlers(kind, tmp_path, monkeypatch):
    x, y, tasks = schools(kind)
    np.savez(tmp_path / "rows.npz", x=x, y=y, task=tasks)
    plan = dmtl.plan(
        dmtl.load({"data": tmp_path / "rows.npz", "algorithm": "laplacian", "test": 0, "rounds": 10 * kind})
    )
    expected = Runner(plan).run()
    monkeypatch.chdir(tmp_path)
    with monkeypatch.context() as patch:
        for module, name in ((signal, "signal"), (tempfile, "mkdtemp")):
            patch.setattr(module, name, None)
        make = dmtl.MultiTaskClassifier if kind else dmtl.MultiTaskRegressor
        model = make("laplacian", rounds=10 * kind).fit(x, y, tasks)
    assert [file.name for file in tmp_path.iterdir()] == ["rows.npz"]
    fitted = [model.network_.model(task).models[0] for task in model.tasks_]
    np.testing.assert_array_equal(fitted, [state.x for state in expected.states])
    assert model.n_iter_ == expected.round == model.history_["round"][-1]
    history = pickle.loads(pickle.dumps(model)).network_.history
    assert history[history["task"] == "school 2"]["loss"].tolist() == model.history_["loss"][:, 2].tolist()


@UNCONVERGED
def test_coefficients_give_the_predictions():
    x, y, tasks = schools()
    x, row = 100 * x + 7, np.searchsorted(np.unique(tasks), tasks)
    model = dmtl.MultiTaskRegressor("laplacian").fit(x, 50 * y - 3, tasks)
    assert np.vecdot(x, model.coef_[row]) + model.intercept_[row] == pytest.approx(model.predict(x, tasks))
    model = dmtl.MultiTaskClassifier("laplacian", rounds=20).fit(x, np.digitize(y, [-1, 1]), tasks)
    scores = np.exp(np.vecdot(x[:, None], model.coef_[row]) + model.intercept_[row])
    assert scores / scores.sum(axis=1, keepdims=True) == pytest.approx(model.predict_proba(x, tasks))
    assert not hasattr(dmtl.MultiTaskRegressor("diffusion:0.001", loss="mlp", rounds=2).fit(x, y, tasks), "coef_")


@pytest.mark.parametrize(
    ("method", "rounds", "settings", "message"),
    [
        ("laplacian", 1, {}, "not converged after 1 round"),
        ("diffusion:0.001", 30, {"stop": "settled=0.1%"}, "did not terminate within 30"),
        ("empirical-bayes", 3, {}, "ends after 3"),
    ],
)
def test_too_few_rounds_give_one_convergence_warning(method, rounds, settings, message):
    with pytest.warns(exceptions.ConvergenceWarning, match=message) as issued:
        model = dmtl.MultiTaskRegressor(method, rounds=rounds, settings=settings).fit(*schools())
    assert (len(issued), issued[0].filename, model.n_iter_) == (1, __file__, rounds)


def test_tasks_go_to_the_nodes_of_their_names():
    names = [f"school {number}" for number in (4, 0, 5, 1, 3, 2)]
    x, y, tasks = schools()
    named = dmtl.MultiTaskRegressor("laplacian", topology=nx.path_graph(names)).fit(x, y, tasks)
    numbered = dmtl.MultiTaskRegressor("laplacian", topology="path").fit(x, y, [names.index(task) for task in tasks])
    assert named.tasks_.tolist() == names
    assert named.coef_ == pytest.approx(numbered.coef_)
    with pytest.raises(ValueError, match="graph and data name different tasks"):
        dmtl.MultiTaskRegressor("laplacian", topology=nx.path_graph("abcdef")).fit(x, y, tasks)


def test_settings_are_followed_or_refused(tmp_path):
    x, y, tasks = schools()
    model = dmtl.MultiTaskRegressor("laplacian", settings={"out": tmp_path / "run"}).fit(x, y, tasks)
    assert dmtl.load(tmp_path / "run").predict(x, "school 1").tolist() == model.predict(x, ["school 1"] * 72).tolist()
    for settings, message in (({"data": "digits"}, "'data'"), ({"trace": True}, "--trace")):
        with pytest.raises(ValueError, match=message):
            dmtl.MultiTaskRegressor(settings=settings).fit(x, y, tasks)
    with pytest.raises(ValueError, match="unknown algorithm"):
        dmtl.MultiTaskRegressor("laplace").fit(x, y)
