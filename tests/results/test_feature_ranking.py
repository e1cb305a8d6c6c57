"""The shared and own features in the summary of wide tasks."""

from __future__ import annotations

import json

import numpy as np
import pytest

import dmtl
from dmtl.results.models.contrasts import build_effect_contrasts, compute_effects
from tests.support.commands import dmtl as command

pd = pytest.importorskip("pandas")


def test_text_json_and_report_name_the_true_features_in_few_lines(tmp_path):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(6, 50, 450))
    weights = np.zeros((6, 450))
    weights[:, 300:303] = rng.choice([-1.0, 1.0], (6, 3))
    weights[2, 77] = 1.5
    y = np.einsum("tnp,tp->tn", x, weights) + 0.5 * rng.normal(size=(6, 50))
    table = pd.DataFrame(x.reshape(-1, 450)).add_prefix("x").assign(y=y.ravel(), task=np.repeat(list("abcdef"), 50))
    model = dmtl.fit(table, "y", "task", folds=0, out=tmp_path / "run")
    summary = model.summary()
    assert {(one.name, one.tasks) for one in summary.shared_features[:3]} == {("x300", 6), ("x301", 6), ("x302", 6)}
    assert {task.name: task.own_features for task in summary.tasks if task.own_features} == {"c": ("x77",)}
    assert "c: x77" in str(summary)
    assert len(str(summary).splitlines()) < 60
    assert model.task_effects.shape == (6, 451)

    printed = json.loads(command("summary", str(tmp_path / "run"), "--json").stdout)
    assert {"intercept", "x77", "x300"} <= {effect["name"] for effect in printed["tasks"][2]["effects"]}
    assert max(len(task["effects"]) for task in printed["tasks"]) <= 22
    command("report", str(tmp_path / "run"), "--html", "--out", str(tmp_path / "report"))
    assert '<td class="text">x77</td>' in next((tmp_path / "report").glob("*.html")).read_text()


@pytest.mark.parametrize("classes", [0, 3])
def test_effects_without_a_matrix_are_those_of_the_contrasts(classes):
    rng = np.random.default_rng(0)
    y = rng.choice(list("uvw"), 90) if classes else rng.normal(5, 3, 90)
    table = pd.DataFrame({"x": rng.normal(9, 2, 90), "kind": rng.choice(list("pqr"), 90), "y": y, "t": [0, 1, 2] * 30})
    model = dmtl.fit(table, "y", "t", folds=0).model("0")
    contrasts = build_effect_contrasts(model)
    names, effects = compute_effects(model)
    assert names == contrasts.names
    np.testing.assert_allclose(effects, contrasts.matrix @ (model.shares @ model.models) + contrasts.offsets)
