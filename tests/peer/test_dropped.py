"""A loop says once that its screen keeps dropping a neighbour."""

import warnings

import numpy as np
import pytest

import dmtl


@pytest.mark.parametrize(
    ("screen", "steps", "settings", "is_dropped"),
    [
        ("gate+cs-plus:b=2", 30, {}, True),
        ("gate+median", 30, {"link": "drop=0.1"}, True),
        ("gate+cs-plus:b=2", 30, {"byzantine": [0], "attack": "gaussian:200"}, False),
        ("krum:f=1", 30, {}, False),
        *((screen, 1, {}, False) for screen in ("auto", "median", "krum:f=1", "ios:f=1", "nna:f=2")),
    ],
    ids=str,
)
def test_only_a_distant_honest_neighbour_is_named(screen, steps, settings, is_dropped):
    def train():
        model = np.zeros(50)
        with dmtl.join(topology="complete") as peer:
            target = np.random.default_rng(peer.rank).normal(size=50)
            for _ in range(40):
                for _ in range(1 if peer.rank else steps):
                    model -= 0.01 * (model - target)
                peer.average(model)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        dmtl.spawn(train, 7, screen=screen, **settings)
    texts = [str(warning.message) for warning in caught if "unequal numbers of steps" in str(warning.message)]
    assert ["models of rank 0." in text for text in texts] == [True] * 6 * is_dropped
