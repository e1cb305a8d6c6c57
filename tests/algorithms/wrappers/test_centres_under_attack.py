"""Each safeguard of the centres of the last step by groups stops an attack that succeeds without it."""

import numpy as np

from dmtl.algorithms._alone import fit_alone_with_cache
from dmtl.algorithms.wrappers._personalised.nearest_step import personalise_by_groups
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares

NEIGHBOURS = 9
FEATURES = 10


def compare_with_alone(draw_messages):
    """Return the mean error of a small site's slopes over that of learning alone, given first and last models."""
    rng = np.random.default_rng(0)
    ratios = []
    for _ in range(40):
        slopes = rng.normal(size=FEATURES)
        features = rng.normal(size=(12, FEATURES))
        targets = rng.normal(features @ slopes)
        task = LeastSquares(bias=False).build(Dataset(features, targets, *(features[:0], targets[:0]) * 2))
        (local,) = fit_alone_with_cache([task], {})
        model = personalise_by_groups(task, local, *draw_messages(slopes, rng), 15)
        ratios.append(np.linalg.norm(model - slopes) / np.linalg.norm(local.model - slopes))
    return np.mean(ratios)


def test_clipping_keeps_distant_last_models_from_moving_the_centre():
    """The attackers' first models are independent, so that they are not left out as copies of each other."""

    def draw_messages(slopes, rng):
        first_models = rng.normal(size=(NEIGHBOURS, FEATURES))
        last_models = rng.normal(slopes, 0.2, first_models.shape)
        last_models[:3] = 3 * rng.normal(size=FEATURES)
        return first_models, last_models

    assert compare_with_alone(draw_messages) < 0.6


def test_one_honest_round_earns_no_weight_for_the_last_model():
    """The attackers' first models are the only ones that resemble the task, and their last ones oppose it."""

    def draw_messages(slopes, rng):
        first_models = rng.normal(size=(NEIGHBOURS, FEATURES))
        last_models = rng.normal(slopes, 0.2, first_models.shape)
        first_models[:2] = rng.normal(slopes, 0.7, (2, FEATURES))
        last_models[:2] = -slopes
        return first_models, last_models

    assert compare_with_alone(draw_messages) < 0.55
