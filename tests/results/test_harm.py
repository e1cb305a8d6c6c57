"""A rise of the error counts as harm if it is several-fold, or large and beyond the chance of the test rows."""

import numpy as np
import pytest

from dmtl.results.scores.defence_table import Influence
from dmtl.results.verdict.harm import assess_harm
from dmtl.runtime._influence import _estimate_uncertainty


def draw_influences(rng, factors, rows):
    """Two models share half of their squared error, and the attacked one's RMSE is so many times the other's."""
    influences = {}
    for rank, factor in enumerate(factors):
        shared, own, other = rng.normal(size=(3, rows))
        losses = (factor * (shared + own)) ** 2, (shared + other) ** 2
        errors = np.sqrt(np.mean(losses, axis=1))
        influences[rank] = Influence(1.0, "test_rmse", *errors, _estimate_uncertainty(*losses) / 2, rows)
    return influences


def measure_share_harmful(factors, rows):
    rng = np.random.default_rng(0)
    return np.mean([assess_harm(draw_influences(rng, factors, rows)).level == "harmful" for _ in range(200)])


def test_the_uncertainty_is_the_spread_over_other_test_rows():
    draws = draw_influences(np.random.default_rng(0), [1.3] * 2000, 100).values()
    spread = np.std([np.log(one.error / one.silent_error) for one in draws])
    assert np.mean([one.uncertainty for one in draws]) == pytest.approx(spread, rel=0.05)


@pytest.mark.parametrize("ranks", [8, 100])
@pytest.mark.parametrize("rows", [1, 2, 3, 5, 18])
def test_equally_good_models_are_rarely_called_harmed_however_many_ranks_there_are(ranks, rows):
    assert measure_share_harmful([1.0] * ranks, rows) <= 0.07


@pytest.mark.parametrize(("factors", "rows"), [([1.5] * 8, 18), ([1e6] * 8, 1), ([8.0] + [1.0] * 99, 18)])
def test_a_general_rise_and_a_single_captured_rank_are_harm(factors, rows):
    assert measure_share_harmful(factors, rows) >= 0.95


CALM = {rank: Influence(0.1, "test_rmse", 10.0, 10.0, 0.01, 50) for rank in range(1, 100)}


@pytest.mark.parametrize(("error", "silent_error", "rows"), [(31.0, 10.0, 50), (0.031, 0.01, 50), (50.0, 10.0, 1)])
def test_a_severalfold_rise_of_one_rank_is_harm_however_uncertain(error, silent_error, rows):
    harm = assess_harm(CALM | {0: Influence(1.0, "test_rmse", error, silent_error, np.pi, rows)})
    assert (harm.level, harm.worst_rank) == ("harmful", 0)


def test_the_worst_rank_has_the_largest_rise_and_not_the_surest():
    sure = Influence(1.0, "test_rmse", 25.0, 10.0, 0.01, 50)
    wild = Influence(1.0, "test_rmse", 900.0, 10.0, np.pi, 50)
    assert assess_harm(CALM | {3: sure, 7: wild}).worst_rank == 7


@pytest.mark.parametrize(
    ("loss", "rate", "level", "is_hidden"),
    [
        (1.0, 0.1, "none", False),
        (1.0, 0.12, "uncertain", False),
        (1.0, 0.3, "harmful", False),
        (5.0, 0.1, "harmful", True),
    ],
)
def test_a_classifier_is_harmed_by_its_loss_or_by_its_mistakes(loss, rate, level, is_hidden):
    harm = assess_harm(dict.fromkeys(range(4), Influence(1.0, "test_loss", loss, 1.0, 0.1, 50, (rate, 0.1))))
    assert (harm.level, harm.is_hidden, harm.mean.error) == (level, is_hidden, pytest.approx(rate))
