"""Numbers whose squares overflow are refused where they are read."""

import re

import numpy as np
import pandas as pd
import pytest
from scipy import sparse

import dmtl
from dmtl.core.errors import ConfigError


def draw_table():
    rng = np.random.default_rng(0)
    return pd.DataFrame({"task": np.arange(40) // 10, "x": rng.normal(size=40), "y": rng.normal(size=40), "w": 1.0})


@pytest.mark.parametrize(("column", "value"), [("x", 1e200), ("x", -1e200), ("y", 1e200), ("w", 1e200)])
def test_a_huge_cell_is_refused_with_its_place(tmp_path, column, value):
    table = draw_table()
    table.loc[5, column] = value
    table.to_csv(tmp_path / "t.csv", index=False)
    with pytest.raises(ConfigError, match=rf"column '{column}', row 6 is .* 1e\+100"):
        dmtl.simulate(data=f"{tmp_path / 't.csv'},row_weights=w")


def test_a_formula_that_makes_a_huge_value_is_refused():
    with pytest.raises(ConfigError, match=r"exp\(x\) exceeds 1e\+100"):
        dmtl.fit(draw_table().assign(x=np.arange(40) * 10.0), formula="y ~ exp(x) + (1 | task)")


@pytest.mark.parametrize("index", [0, 1])
def test_the_arrays_of_a_task_are_held_to_the_same_limit(index):
    arrays = [np.ones((9, 2)), np.arange(9) / 7]
    arrays[index][4] = 1e200
    with pytest.raises(ConfigError, match=rf"tasks\[0\]: {'Xy'[index]} has the value 1e\+200"):
        dmtl.simulate(tasks=[tuple(arrays)] * 2)


@pytest.mark.parametrize(
    ("column", "convert", "place"),
    [
        ("x", lambda x, y: (x, y), "'X', column 'x'"),
        ("x", lambda x, y: (x.assign(kind=["a", "b"] * 20), y), "'X', column 'x'"),
        ("x", lambda x, y: (x.to_numpy(), y), "'X', column 1"),
        ("x", lambda x, y: (sparse.csc_array(x.to_numpy()), y > 0), "'X', column 1"),
        ("y", lambda x, y: (x, y), "'y'"),
        ("y", lambda x, y: (x, pd.DataFrame({"first": x.x, "second": y})), "'y', column 'second'"),
    ],
)
def test_the_estimators_name_a_huge_cell(column, convert, place):
    pytest.importorskip("sklearn")
    table = draw_table()
    table.loc[5, column] = 1e200
    x, y = convert(table[["w", "x"]], table.y)
    estimator = dmtl.MultiTaskClassifier() if y.to_numpy().dtype == bool else dmtl.MultiTaskRegressor()
    with pytest.raises(ConfigError, match=rf"^{re.escape(place)}, row 6 is 1e\+200\. Correct it .* 1e\+100"):
        estimator.fit(x, y)
