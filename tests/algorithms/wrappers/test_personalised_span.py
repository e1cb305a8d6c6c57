"""With far fewer rows than features, personalising works in their span and finds the models of the dense way."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest
from scipy import sparse

import dmtl
from dmtl.algorithms._alone import LocalFit
from dmtl.algorithms.wrappers._personalised.nearest_step import personalise_by_groups
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core._decision import Notice
from dmtl.planner.checked_run import get_decision_log
from dmtl.settings.specs import make_from_spec
from dmtl.stats.linear.spectrum import CentredRows
from tests.support.mixed import LOSSES, build, draw_rows


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("kind", ["dense", "sparse", "without bias"])
def test_the_last_step_in_the_span_has_the_model_of_the_dense_one(loss, kind, monkeypatch):
    (data,) = draw_rows(1, rows=12, features=4, loss=loss)
    rng = np.random.default_rng(0)
    x = np.hstack((data.x, rng.normal(size=(12, 30)), np.full((12, 2), 0.3)))
    x = sparse.csr_array(x) if kind == "sparse" else x
    task = make_from_spec("task", {"name": loss, "bias": kind != "without bias"}).build(
        replace(data, x=x, held_x=x[:0], test_x=x[:0], test_y=data.y[:0])
    )
    local = LocalFit(task.alone()[0])
    first_models, last_models = local.model / 2 + rng.normal(0, 0.05, (2, 4, task.dim))
    model = personalise_by_groups(task, local, first_models, last_models, 5)
    assert not np.allclose(model, local.model)
    monkeypatch.setattr(CentredRows, "_is_wide", False)
    np.testing.assert_allclose(personalise_by_groups(task, local, first_models, last_models, 5), model, atol=1e-7)


@pytest.mark.parametrize("loss", ["least-squares", "logistic"])
def test_no_matrix_of_all_pairs_of_features_is_formed(loss):
    (task,) = build(draw_rows(1, rows=10, features=2000, loss=loss), loss)
    local = LocalFit(task.alone()[0])
    tracemalloc.start()
    OwnRows(task, local)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak_bytes < 8 * 2000**2 / 4


def plan_gossip(features, **settings):
    data = f"synthetic:rows=6,features={features}"
    settings |= {"data": data, "ranks": 4, "topology": "complete", "algorithm": "laplacian", "screen": "auto"}
    return dmtl.plan(dmtl.load(settings))


@pytest.mark.parametrize("features", [1024, 4096])
def test_screen_auto_personalises_embeddings(features):
    config = plan_gossip(features).config
    assert config.personalise
    assert config.algorithm["name"] == "adaptive-gossip"


@pytest.mark.parametrize("max_entries", [1000, 10**6])
def test_sparse_rows_that_fit_no_array_keep_their_former_plan(max_entries, monkeypatch, tmp_path):
    monkeypatch.setattr("dmtl.planner.choices.personalising.MAX_DENSE_ENTRIES", max_entries)
    lines = (f"{row % 7 / 3} qid:{row % 4} {row + 1}:1 1100:{row % 3}" for row in range(40))
    (tmp_path / "rows.svm").write_text("\n".join(lines))
    settings = {"data": str(tmp_path / "rows.svm"), "topology": "complete", "algorithm": "laplacian", "screen": "auto"}
    assert bool(dmtl.plan(dmtl.load(settings), ranks=4).config.personalise) == (max_entries > 1000)


def test_a_run_that_is_too_wide_says_what_it_loses():
    (decision,) = (one for one in get_decision_log(plan_gossip(4300)).decisions if one.setting == "personalise")
    assert decision.notice is Notice.LOG
    assert "there are 4,300. Without it a task may do worse than alone" in decision.reason
