"""Sites with one or two events hide their rows, and yet count in the effects and in the cross-validated error."""

import numpy as np
import pandas as pd
import pytest
from scipy.optimize import minimize
from scipy.special import bdtr, expit

import dmtl
from dmtl.algorithms.auto.mixed_model.records import encode_summaries
from dmtl.algorithms.auto.mixed_model.session import Session
from dmtl.disclosure.private_rows import SummedRows

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

EVENTS = [2, 0, 1, 4, 0, 4, 2, 1, 4, 1, 0, 2]


def draw_sites(events, rows=80):
    """The first rows of each site have its events, which are likelier where x is large."""
    rng = np.random.default_rng(0)
    targets = [1 * (np.arange(rows) < count) for count in events]
    return [pd.DataFrame({"x": rng.normal(0.5 * y), "y": y}) for y in targets]


def fit(tables, folder, **options):
    for site, table in enumerate(tables):
        table.to_csv(folder / f"{site:02}.csv", index=False)
    return dmtl.fit(f"{folder},min_count=3", "y", **{"folds": 0, "progress": False, **options})


def list_messages(tables, folder, monkeypatch, **options):
    """Return all summaries that site 0 sends, in all passes."""
    messages, issue_record = [], Session.issue_record

    def overhear(session, rank, summaries, pass_number):
        if rank == 0:
            messages.append(encode_summaries(summaries))
        return issue_record(session, rank, summaries, pass_number)

    with monkeypatch.context() as patch:
        patch.setattr(Session, "issue_record", overhear)
        fit(tables, folder, folds=2, **options)
    assert len(messages) == 3
    return messages


@pytest.mark.parametrize("loss", ["logistic", "negative-binomial", "softmax"])
def test_the_messages_are_the_same_whichever_rows_have_one_or_two_events(loss, tmp_path, monkeypatch):
    tables = draw_sites([0, 6, 8], rows=24)
    if loss == "softmax":
        tables = [table.assign(y=table.y.where(table.index < 16, 2)) for table in tables]

    def send(rows):
        site = tables[0].assign(y=tables[0].y + tables[0].index.isin(rows))
        return list_messages([site, *tables[1:]], tmp_path, monkeypatch, loss=loss)

    assert send([3]) == send([7, 12]) != send([])


def test_the_messages_do_not_depend_on_the_targets_of_private_rows(tmp_path, monkeypatch):
    tables = [table.assign(y=table.index % 4, odd=1 * (table.index < 8)) for table in draw_sites([0, 0, 0], rows=40)]
    site = tables[0].assign(odd=1 * (tables[0].index < 2))
    changed_site = site.assign(y=site.y.where(site.index > 1, 1 - site.y))
    first, second = (
        list_messages([table, *tables[1:]], tmp_path, monkeypatch, loss="poisson") for table in (site, changed_site)
    )
    assert first == second


@pytest.mark.parametrize("rare_class", [0, 1])
def test_fixed_effects_maximise_the_likelihood_of_what_the_sites_show(rare_class, tmp_path):
    tables = draw_sites(EVENTS)
    x, y = (np.array([table[name] for table in tables]) for name in "xy")
    is_hidden = np.isin(EVENTS, (1, 2))

    def compute_loss(effects):
        scores = effects[0] + effects[1] * x
        rates = expit(scores[is_hidden]).mean(axis=1)
        hidden_loss = -np.log(bdtr(2, 80, rates) - bdtr(0, 80, rates)).sum()
        return hidden_loss + (np.logaddexp(0, scores) - y * scores)[~is_hidden].sum()

    optimum = minimize(compute_loss, [-4.0, 0.0]).x
    steps = 1e-3 * np.eye(2)
    hessian = [
        [sum(s * t * compute_loss(optimum + s * a + t * b) for s in (-1, 1) for t in (-1, 1)) / 4e-6 for a in steps]
        for b in steps
    ]
    tables = [table.assign(y=1 * (table.y == rare_class)) for table in tables]
    effects = fit(tables, tmp_path, random=0, robust=False).effects
    assert effects.estimate.to_numpy() == pytest.approx(optimum * (2 * rare_class - 1), abs=0.04)
    assert effects.se.to_numpy() == pytest.approx(np.sqrt(np.diag(np.linalg.inv(hessian))), rel=0.07)


@pytest.mark.parametrize("loss", ["logistic", "poisson"])
def test_the_default_fit_has_the_rate_of_all_sites(loss, tmp_path):
    model = fit(draw_sites(EVENTS), tmp_path, loss=loss)
    intercept, slope = model.effects.estimate
    summary = model.summary()
    assert intercept + (slope**2 + summary.between.level_sd**2) / 2 == pytest.approx(np.log(21 / 960), abs=0.15)
    assert not summary.flagged


def test_sites_that_show_no_event_claim_no_information_on_a_slope(tmp_path):
    summary = fit(draw_sites([1, 0, 2, 0, 1, 0, 0, 1]), tmp_path).summary()
    assert [effect.estimate is None for effect in summary.effects] == [False, True]
    assert any(note.startswith("The data do not determine x") for note in summary.notes)


@pytest.mark.parametrize("options", [{"loss": "least-squares"}, {"loss": "logistic", "row_weights": "w"}])
def test_a_rare_target_that_cannot_be_hidden_is_refused(options, tmp_path):
    tables = [table.assign(w=1 + table.index % 3) for table in draw_sites([9, 1, 9, 9])]
    with pytest.raises(dmtl.CompatibilityError, match="leaving it out would bias the effects"):
        fit(tables, tmp_path, algorithm="mixed-model", **options)


def test_incomplete_rows_are_not_chosen_by_their_own_outcome():
    x, index = np.random.default_rng(0).normal(size=(100, 1)), np.arange(100)
    for events in range(5):
        targets = np.eye(2)[1 * ((index < 8) | (index >= 100 - events))]
        rows = SummedRows(x, targets, None, 3, np.ones(100, np.bool_), index >= 80)
        assert np.array_equal(rows.leave_out_exposed(x, x[:, :0], 6, index).is_shared, index < 80)


def test_the_cross_validated_error_of_a_rare_treatment_is_near_the_noise(tmp_path):
    rng = np.random.default_rng(0)
    treated = 1 * (np.arange(60) < 2)
    tables = [pd.DataFrame({"treated": treated, "x": rng.normal(size=60)}) for _ in range(6)]
    tables = [table.assign(y=table.x + 8 * treated + rng.normal(size=60)) for table in tables]
    validation = fit(tables, tmp_path, folds=5).summary().validation
    assert validation.rows == 360
    assert 0.95 < validation.scores[0].model < 1.35  # Without the treatment it is 1.77.


def test_sites_with_too_few_shared_rows_for_their_folds_are_scored_on_all_rows(tmp_path):
    rng = np.random.default_rng(0)
    tables = [pd.DataFrame(rng.normal(size=(28, 2)), columns=["x", "y"]) for _ in range(4)]
    tables = [table.assign(treated=1 * (table.index < 2)) for table in tables]
    assert fit(tables, tmp_path, folds=5).summary().validation.rows == 4 * 28


@pytest.mark.parametrize("seed", [2, 30, 138, 152])
def test_honest_clinics_are_not_accused_where_few_show_events(seed, tmp_path):
    """Two or three of ten clinics show events. These draws lack a rare stage, or have most events at one clinic."""
    rng, tables = np.random.default_rng(seed), []
    for _ in range(10):
        rows = int(np.clip(rng.lognormal(4.8, 0.8), 50, 900))
        age, sex = rng.normal(60 + 5 * rng.normal(), 12, rows), rng.choice(["f", "m"], rows)
        stage = rng.choice([*"ABCD"], rows, p=[0.55, 0.3, 0.12, 0.03])
        table = pd.DataFrame({"age": age, "sex": sex, "stage": stage, "bmi": rng.normal(27, 4, rows)})
        level = (-4.6 if seed < 100 else -4.0) + 0.4 * rng.normal()
        scores = level + 0.05 * (age - 60) + table.stage.map({"A": 0, "B": 0.4, "C": 1, "D": 1.5})
        table["y"] = 1 * (rng.random(rows) < expit(scores))
        table.loc[rng.random(rows) < 0.08, "bmi"] = np.nan
        tables.append(table.round(4))
    result = fit(tables, tmp_path)
    assert not result.summary().flagged
    assert not [note for note in result.summary().notes if "separated" in note]
    assert result.effects.estimate["age"] == pytest.approx(0.05, abs=3 * result.effects.se["age"])
