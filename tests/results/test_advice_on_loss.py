"""A run that has lost to learning alone is pointed to 'empirical-bayes' only where that can take its place."""

import pytest

from dmtl.results._advice import advise_on_loss

STORED = {"algorithm": {"name": "laplacian"}, "task": {"name": "logistic"}, "personalise": True}


@pytest.mark.parametrize("is_attacked", [False, True])
def test_linear_tasks_are_advised_empirical_bayes_with_its_cost(is_attacked):
    assert "--algorithm empirical-bayes, which sends 36 models" in advise_on_loss(STORED, is_attacked, True)
    assert "empirical-bayes" not in advise_on_loss(STORED, is_attacked, True, is_directed=True)


@pytest.mark.parametrize(
    "change",
    [
        {"task": {"name": "hinge"}},
        {"topology": {"name": "pull"}},
        {"tune": "auto"},
        {"algorithm": {"name": "private-coordinate-descent", "epsilon": 1.0}},
        {"algorithm": {"name": "empirical-bayes"}},
    ],
)
def test_other_runs_are_not(change):
    assert "empirical-bayes" not in advise_on_loss(STORED | change, True, True)
