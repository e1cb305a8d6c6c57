"""A study of streams shows the online error beside that of learning alone."""

import pytest

import dmtl
from dmtl.results.scores.formatting import format_number
from dmtl.study._api import _build_study, _read_options
from dmtl.study._outputs import advise_on_study
from dmtl.study._planning import plan_study
from dmtl.study._results import Result
from dmtl.study.statistics import Layout, summarise_results

STREAM = {"data": "exam", "tasks": "0-3", "stream": 8}


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_the_online_error_stands_beside_that_of_the_streamed_baseline():
    study = dmtl.run_study({"algorithm": ["auto"]}, seeds=2, **STREAM)
    alone = dmtl.run_study({"algorithm": ["local:best=true"]}, seeds=2, **STREAM)
    cell = study.summary().iloc[0]
    assert cell["metric"] == "test_rmse"
    assert cell["online_error"] == pytest.approx(study.runs["online_error"].mean())
    assert cell["alone_online_error"] == pytest.approx(alone.runs["online_error"].mean())
    assert f"Online error (MSE): auto (hedged-stream) {format_number(cell['online_error'])} (alone " in study.table()


@pytest.mark.parametrize(("options", "is_best"), [({}, True), ({"features": "rbf:count=1200"}, False)])
def test_wide_streams_keep_the_steps_of_their_method(options, is_best):
    study = _build_study({"screen": ["average"]}, 1, STREAM | options | {"algorithm": "diffusion:step_size=0.01"})
    grid = plan_study(study, _read_options).grid
    (key,) = grid.references.values()
    assert grid.settings[key]["algorithm"] == {"name": "local"} | ({"best": True} if is_best else {"step_size": 0.01})


@pytest.mark.parametrize("rows", [5, 9])
def test_online_errors_are_compared_on_equal_rows_only(rows):
    metrics = {"test_rmse": 1.0, "online_error": 1.0, "online_rows": 9}
    results = [Result({"link": "a"}, 0, {0: metrics | {"online_error": 2.0, "online_rows": rows}}, {0: metrics}, 0.0)]
    cell = summarise_results(results, {"link": "a"}, Layout(("link",))).cells[("a",), ""]
    assert (cell.online[1] == 1) == bool(advise_on_study(results)) == (rows == 9)
