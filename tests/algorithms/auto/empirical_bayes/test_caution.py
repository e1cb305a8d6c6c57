"""What wide tasks take from a majority, and what their summary says about it."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.algorithms._relay.seal import Author
from dmtl.algorithms.auto.empirical_bayes.judging import Judge
from dmtl.algorithms.auto.empirical_bayes.records import encode_payload, encode_record
from dmtl.data import Dataset
from dmtl.study.kept import build_linear_task
from tests.support.commands import dmtl as command

WIDE = "auto:summaries=false"


def draw_trial(sites, features):
    """Return a table in which only the even sites treat anybody, with the effect 5."""
    rng = np.random.default_rng(2)
    table = pd.DataFrame(rng.normal(size=(60 * sites, features))).add_prefix("x")
    table["site"] = table.index // 60
    table["treated"] = (table.index % 2) * (table.site % 2 == 0)
    return table.assign(y=5 * table.treated + table.x0 + rng.normal(size=len(table)))


def test_wide_sites_with_one_arm_take_the_whole_effect_unless_they_trust_no_majority():
    table = draw_trial(10, 130)
    rows = table[table.site % 2 == 1]
    trusting, cautious = (
        dmtl.fit(table, "y", "site", folds=0, algorithm=method) for method in (WIDE, f"{WIDE},trust_majority=false")
    )
    np.testing.assert_allclose(trusting.predict(rows.assign(treated=1)) - trusting.predict(rows), 5, atol=0.5)
    assert np.mean(cautious.predict(rows.assign(treated=1)) - cautious.predict(rows)) < 1
    assert "trusts the majority about columns" in trusting.summary().caution
    assert cautious.summary().caution.endswith("trust_majority is false")


@pytest.mark.parametrize("classes", [0, 2, 3])
@pytest.mark.parametrize(
    ("weights", "adopted"),
    [([5] * 8, 5), ([1e6] * 4, 0), ([5] * 8 + [1e6] * 4, 5), ([5] * 12 + [-1e6] * 4, 3.75), ([5] * 9 + [-5] * 7, 0)],
)
def test_a_fifth_of_the_records_can_neither_dictate_nor_erase_an_effect(weights, adopted, classes):
    x = np.c_[np.ones(12), np.arange(12.0)]
    y = np.arange(12.0) % (classes or 5)
    task = build_linear_task(Dataset(x, y, x[:0], y[:0], x, y, classes))
    judge = Judge(task, np.zeros(task.dim))
    payloads = [encode_payload(task, [weight], [abs(weight)]) for weight in np.pad(weights, (0, 19 - len(weights)))]
    records = np.array([encode_record(Author(0, b"", b"").write(payload, 0)) for payload in payloads])
    model = judge.adopt_unseen_effects(np.zeros(task.dim), records, records).reshape(3, -1)
    np.testing.assert_allclose(model, np.outer([adopted, 0, -adopted], judge.rows.to_scores[0]), atol=1e-12)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (f"{WIDE} --byzantine 0,1 --attack silent", "models are missing or invalid"),
        (WIDE, "this method cannot tell which tasks do not fit"),
        ("empirical-bayes", "Caution: none, because nothing was sealed"),
    ],
)
def test_both_commands_name_the_caution(tmp_path, monkeypatch, options, reason):
    monkeypatch.chdir(tmp_path)
    draw_trial(5, 2).to_csv("trial.csv", index=False)
    fitted = command(*f"fit trial.csv --target y --task site --folds 0 --out model --algorithm {options}".split())
    for output in (fitted, command("summary", "model")):
        assert reason in " ".join(output.stdout.split())
