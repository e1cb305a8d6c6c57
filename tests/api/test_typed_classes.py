"""Predicted classes in the type of the target."""

import numpy as np
import pandas as pd
import pytest

import dmtl


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("form", ["columns", "categories", "formula"])
@pytest.mark.parametrize("labels", [(-1, 1), (False, True), ("no", "yes"), ("0", "1")])
def test_typed_classes_equal_the_targets_also_after_loading(labels, form, tmp_path):
    codes = np.arange(60) % 2
    rows = pd.DataFrame({"x": codes + np.linspace(0, 0.1, 60), "site": np.arange(60) % 3, "y": np.array(labels)[codes]})
    table = rows.astype({"y": "category"}) if form == "categories" else rows
    roles = {"formula": "y ~ x + (1 | site)"} if form == "formula" else {"target": "y", "task": "site"}
    model = dmtl.fit(table, **roles, loss="logistic", folds=0, out=tmp_path / "model")
    assert model.predict(table).dtype.kind == "U"
    for fitted in (model, dmtl.Trained(tmp_path / "model")):
        assert fitted.predict(table, typed=True).tolist() == rows.y.tolist()
        assert (fitted.predict(table, typed=True).dtype == bool) == (rows.y.dtype == bool)
    assert model.predict(table, interval=0.9, typed=True).y.tolist() == rows.y.tolist()
