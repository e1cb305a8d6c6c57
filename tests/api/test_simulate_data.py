"""``simulate`` on a data set or a frame is ``dmtl run``, and every result can be shown."""

import pickle
import tempfile
from dataclasses import replace

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.cli._commands.runs import run
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

GRAPH = nx.random_regular_graph(6, 10, seed=0)
STATES = {"data": "produc", "tasks": "0-9", "test": 0.7, "algorithm": "laplacian", "rounds": 30}
STATES |= {"byzantine": "20%", "attack": "sign-flip", "screen": "auto"}


def run_command(capsys, **options):
    """Return what the command has printed before it names its folder, as one line."""
    capsys.readouterr()
    assert run.main([f"--{name}={value}" for name, value in options.items()], standalone_mode=False) == 0
    return " ".join(capsys.readouterr().err.replace("dmtl: ", "").partition("results are in")[0].split())


def assert_equal_models(result, folder):
    stored = dmtl.load(folder)
    expected = stored.models.loc[result.summary().index, [*stored.features, "intercept"]]
    np.testing.assert_array_equal(result.models, expected)


@pytest.fixture(scope="module")
def states():
    return dmtl.simulate(GRAPH, **STATES)


@pytest.fixture
def shops():
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"shop": np.repeat([*"dbca"], 30), "price": rng.normal(size=120), "note": rng.random(120)})
    frame["colour"] = rng.choice(["red", "blue"], 120)
    frame["sales"] = 2 * frame.price + (frame.colour == "red") + rng.normal(size=120)
    frame.loc[::17, "price"] = np.nan
    return frame


def test_a_data_set_gives_the_models_and_the_last_lines_of_the_command(states, tmp_path, capsys):
    nx.write_edgelist(GRAPH, tmp_path / "graph.txt", data=False)
    printed = run_command(capsys, **STATES, topology=f"file:{tmp_path / 'graph.txt'}", out=tmp_path / "run")
    assert_equal_models(states, tmp_path / "run")
    attackers, *closing_lines = repr(states).splitlines()
    assert f"; {attackers} " in printed
    assert printed[printed.index("mean test") :] == " ".join(" ".join(closing_lines).split())
    assert states.defence == dmtl.load(tmp_path / "run").defence


@pytest.mark.parametrize("algorithm", ["auto", "pdmm"])
def test_a_frame_is_read_like_its_file(algorithm, shops, tmp_path, capsys):
    shops.to_csv(tmp_path / "shops.csv", index=False)
    options = {"algorithm": algorithm, "target": "sales", "task": "shop", "drop": "note"}
    printed = run_command(capsys, data=tmp_path / "shops.csv", out=tmp_path / "run", topology="ring", **options)
    result = dmtl.simulate("ring", shops, **options)
    assert_equal_models(result, tmp_path / "run")
    assert printed.endswith(" ".join(repr(result).split()))
    expected = dmtl.load(tmp_path / "run").predict(shops.drop(columns="shop"), "c")
    for rank in ("c", 2):
        np.testing.assert_array_equal(result.predict(shops, rank), expected)


def test_table_and_figure_have_the_errors_of_the_run_also_after_pickling(states):
    result = pickle.loads(pickle.dumps(states))
    table = result.summary()
    np.testing.assert_allclose(table.test_rmse, states.history["test_rmse"][-1])
    honest = table[~table.byzantine]
    assert f"of 8 honest ranks: {honest.test_rmse.mean():.2f}" in repr(result)
    assert f"learning alone: {honest.alone.mean():.2f}" in repr(result)
    figure = result.plot()
    np.testing.assert_array_equal(figure.axes[0].containers[0].datavalues, honest.test_rmse)
    assert figure._repr_png_().startswith(b"\x89PNG")
    assert len(result.plot("trust").axes[0].patches) == 2 * len(GRAPH.edges)


def test_only_a_named_folder_stays(shops, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    options = {"tasks": ["a", "c", "d"], "algorithm": "pdmm", "target": "sales", "task": "shop"}
    result = dmtl.simulate("ring", data=shops, rounds=5, **options)
    assert [*result.summary().index] == ["a", "c", "d"]
    assert not [*tmp_path.iterdir()]
    dmtl.simulate("ring", data=shops, rounds=5, out="kept", **options)
    assert_equal_models(result, "kept")


def test_a_stream_is_not_repeated_for_its_regret(monkeypatch):
    monkeypatch.setattr(
        "dmtl.results.scores.stream.compute_hindsight_losses", lambda *_: pytest.fail("it has read the rows again")
    )
    assert "mean test" in repr(dmtl.simulate("ring", "synthetic", "diffusion", stream=2, step_size=0.1, rounds=3))


def test_a_result_predicts_a_table_as_its_folder_does(tmp_path):
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"site": np.repeat(list("ABCD"), 20), "x": rng.normal(size=80)})
    table["y"] = 2 * table["x"] + np.repeat([0, 10, 20, 30], 20) + rng.normal(0, 0.1, 80)
    result = dmtl.simulate("complete", data=table, target="y", task="site", algorithm="auto", out=tmp_path / "run")
    rows = table.sample(frac=1, random_state=0)
    np.testing.assert_allclose(result.predict(rows[["x", "site"]]), rows["y"], atol=0.5)
    np.testing.assert_array_equal(result.predict(rows), dmtl.load(tmp_path / "run").predict(rows))
    with pytest.raises(dmtl.ConfigError, match="site"):
        result.predict(rows[["x"]])


def test_models_of_shifted_features_do_not_predict():
    result = dmtl.simulate("ring", "synthetic", "laplacian", shift="noise", transport="simulated-async", rounds=3)
    with pytest.raises(dmtl.ConfigError, match="without a shift"):
        result.predict([[0.0]], 0)


def test_a_result_of_arrays_shows_the_errors_of_its_honest_ranks():
    arrays = [(rows, rows @ [2, -1] + 5) for rows in np.random.default_rng(0).normal(size=(5, 30, 2))]
    result = dmtl.simulate("complete", arrays, "laplacian:strength=1", byzantine=[4], test=0.3, rounds=5)
    errors = result.history["test_rmse"]
    printed = repr(result).partition("mean test RMSE of 4 honest ranks: ")[2].split()[0]
    assert float(printed) == pytest.approx(errors[-1, :4].mean(), rel=0.005)
    np.testing.assert_array_equal(result.summary().test_rmse, errors[-1])
    np.testing.assert_allclose(result.plot("curves").axes[1].lines[0].get_ydata(), errors[:, :4].mean(axis=1))
    assert repr(replace(result)) == "<Result with the models of 5 ranks>"


@pytest.mark.parametrize("rows", ["synthetic", [(np.eye(3) + shift, [0.5, 1.5, shift]) for shift in (0.1, 0.2, 0.3)]])
def test_the_default_method_is_that_of_the_command_and_is_announced(rows, caplog):
    named = dmtl.simulate("ring", rows, "empirical-bayes")
    assert "the chosen method" not in caplog.text
    np.testing.assert_array_equal(dmtl.simulate("ring", rows).models, named.models)
    assert "the chosen method is 'empirical-bayes'" in caplog.text


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"data": np.ones((3, 3))}, "of type ndarray"),
        ({"data": None, "tasks": None}, "has no rows"),
        ({"data": None, "tasks": [([[1]], [1])], "tune": True}, "no argument 'tune'"),
        ({"tasks": 10}, "chooses among"),
        ({"tasks": ["1", "2"]}, "read as a position"),
        ({"target": "gsp"}, "names a column of a table"),
        ({"topology": "ring"}, "only graph"),
        ({"transport": "sync"}, "needs MPI"),
        ({"states": ()}, "give more rounds"),
        ({"partiton": "iid"}, "partition"),
    ],
)
def test_a_wrong_argument_is_explained(change, message):
    with pytest.raises(dmtl.ConfigError, match=message):
        dmtl.simulate(GRAPH, **STATES | change)


def test_the_experiment_of_the_manual_beats_learning_alone():
    page = (ROOT / "docs/python.md").read_text("utf-8")
    scope = {}
    exec(next(block.text for block in blocks(page) if 'data="produc"' in block.text), scope)
    assert scope["result"].summary().gain.mean() > 0


def test_the_function_run_points_to_simulate():
    with pytest.raises(TypeError, match=r"dmtl\.simulate\(graph, data="):
        dmtl.run(topology=GRAPH, **STATES)


def test_rounding_of_a_sites_constant_is_not_taken_for_another_unit():
    rng = np.random.default_rng(0)
    site = np.repeat(range(5), 30)
    x = rng.normal(size=150)
    level = np.array([0.1, 0.7, 1.3, 2.9, 2.2])[site]
    rounded = np.where(x > 0, level.astype(np.float32), level)
    table = pd.DataFrame({"site": site, "x": x, "level": rounded, "y": x + rng.normal(size=150)})
    result = dmtl.simulate("ring", data=table, target="y", task="site", algorithm="laplacian", rounds=5)
    assert not [warning for warning in result.warnings if "another scale" in warning]
