"""Tables of differences equal a computation with pandas from results.csv, and their figures show zero."""

import random
from itertools import permutations

import pandas as pd
import pytest
from scipy import stats

import dmtl

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

OVER = {"screen": ["average", "median"], "byzantine": ["0", "1", "2"], "attack": ["none", "sign-flip", "gaussian:99"]}
BASELINES = [
    {"byzantine": "0"},
    {"byzantine": "2"},
    {"attack": "none"},
    {"attack": "sign-flip"},
    {"screen": "average"},
    {"screen": "average", "byzantine": "0"},
    {"algorithm": "alone"},
]
FILTERS = [{name: values[start:end]} for name, values in OVER.items() for start, end in ((0, 1), (0, 2), (1, 3))]
LAYOUTS = [
    *({"rows": [row], "columns": column} for row, column in permutations(OVER, 2)),
    *({"rows": [row], "columns": column, "worst": third} for row, column, third in permutations(OVER)),
    *({"rows": [row, third], "columns": column} for row, column, third in permutations(OVER) if row < third),
]


@pytest.fixture(scope="module")
def study(tmp_path_factory):
    folder = tmp_path_factory.mktemp("study")
    options = {"data": "synthetic:rows=20,features=3", "ranks": 6, "topology": "complete", "rounds": 4, "seeds": 2}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dmtl.study._outputs.write_table_figure", lambda *_, **__: None)
        result = dmtl.run_study(OVER, algorithm="laplacian:strength=1", out=folder, **options)
    return result, pd.read_csv(folder / "results.csv", dtype=dict.fromkeys(OVER, str))


def compute_expected_cells(runs, against, where, rows, columns, worst=""):
    """Return the mean and half the interval of each cell, by its row and column."""
    shown = runs[runs[[*where]].isin(where).all(axis=1)] if where else runs
    if against == {"algorithm": "alone"}:
        pairs = shown.assign(test_rmse_partner=shown.alone_test_rmse, is_byzantine_partner=False)
    else:
        partners = runs[(runs[[*against]] == pd.Series(against)).all(axis=1)]
        pairs = shown.merge(partners, on=["seed", "rank", *OVER.keys() - against], suffixes=("", "_partner"))
    pairs = pairs.assign(difference=pairs.test_rmse - pairs.test_rmse_partner)
    informative = pairs[pairs.difference.abs() > 0]
    for name in OVER.keys() - {*rows, columns}:
        if values := {*informative[name]} - {against.get(name)}:
            pairs = pairs[pairs[name].isin(values)]
    is_attacked = (
        (pairs.is_byzantine | pairs.is_byzantine_partner).groupby([pairs.seed, pairs["rank"]]).transform("any")
    )
    by_run = pairs[~is_attacked].groupby([*OVER, "seed"]).difference.mean()
    labels = [*rows, columns, *filter(None, [worst])]
    cells = by_run.groupby([*labels, "seed"]).mean().groupby(labels).agg(["mean", "sem"])
    cells = cells.sort_values("mean").reset_index().groupby([*rows, columns]).last()
    return {key: (cell["mean"], cell["sem"] * stats.t.ppf(0.975, 1)) for key, cell in cells.iterrows()}


@pytest.mark.every_case
@pytest.mark.parametrize("against", BASELINES, ids=lambda against: ",".join(map("=".join, against.items())))
def test_every_layout_of_differences_equals_pandas(study, against):
    result, runs = study
    draw = random.Random(str(against)).choice
    for layout in LAYOUTS:
        where = draw([{}, draw(FILTERS)])
        cells = result.summary(against=against, where=where, **layout).set_index([*layout["rows"], layout["columns"]])
        expected = compute_expected_cells(runs, against, where, **layout)
        assert {*cells.index} == expected.keys(), (layout, where)
        for key, cell in cells.iterrows():
            assert (cell["mean"], cell.spread) == pytest.approx(expected[key], abs=1e-9), (layout, where, key)


def test_the_damage_by_an_attack_is_not_averaged_with_the_runs_without_it(study):
    layout = {"rows": "screen", "columns": "attack", "against": {"byzantine": 0}}
    damage = study[0].summary(**layout, where={"byzantine": [0, 2]})
    assert damage["mean"].tolist() == study[0].summary(**layout, where={"byzantine": 2})["mean"].tolist()
    assert "Only byzantine=2." in damage.attrs["notes"]


def test_an_axis_of_differences_is_linear_and_shows_zero(study):
    pytest.importorskip("matplotlib")
    layout = {"rows": "attack", "against": {"byzantine": 0}}
    layout["where"] = {"byzantine": 2, "screen": "average", "attack": OVER["attack"][1:]}
    means = study[0].summary(**layout)["mean"]
    assert 0 < 5 * means.min() < means.max()  # Errors that differ so much would get a logarithmic axis.
    (axes,) = study[0].plot(**layout).axes
    assert (axes.get_xscale(), axes.get_xlim()[0] < 0) == ("linear", True)
    assert [0, 0] in [list(line.get_xdata()) for line in axes.lines]
