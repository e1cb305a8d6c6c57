"""The limit that a personalised run prints as its guarantee, and the first messages that the last step judges."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_alone_with_cache
from dmtl.algorithms.wrappers._personalised.last_step import personalise
from dmtl.algorithms.wrappers._personalised.nearest_step import personalise_by_groups
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.data import Dataset
from dmtl.runtime.runner import Runner
from dmtl.tasks import LeastSquares

pytestmark = [pytest.mark.quick, pytest.mark.filterwarnings("ignore::UserWarning")]

RANKS = 20


def make_lure(count):
    """Return a rank's rows, and first and last models that are right on them but wrong in a direction they lack."""
    rng = np.random.default_rng(0)
    basis = np.linalg.qr(rng.normal(size=(12, 12)))[0]
    features = rng.normal(size=(40, 11)) @ basis[:-1]
    slopes = 3 * basis[0]
    targets = rng.normal(features @ slopes, 0.3)
    task = LeastSquares(bias=False).build(Dataset(features, targets, *(features[:0], targets[:0]) * 2))
    last = np.tile(slopes + 4 * basis[-1], (count, 1))
    return OwnRows(task, *fit_alone_with_cache([task], {})), rng.normal(last, 0.2), last


def measure_share(own, model):
    """Return the estimated squared change of predictions over the estimated squared error of learning alone."""
    return own.geometry.measure(model - own.local.model) / own.error


@pytest.mark.parametrize("count", [1, 2, 6, 12])
def test_a_lure_moves_the_step_without_first_models_exactly_to_its_limit(count):
    own, _, last = make_lure(count)
    leverage = 12 / (40 * min(RANKS, 1 + count**2))
    limit = min((count / 6) ** 2.5, 2) / (1 + (2 * leverage) ** 3)
    assert measure_share(own, personalise(own.task, own.local, last, RANKS)) == pytest.approx(limit)


@pytest.mark.parametrize("count", [2, 6, 12])
def test_a_lure_moves_the_step_by_groups_exactly_to_its_limit(count):
    own, first, last = make_lure(count)
    model = personalise_by_groups(own.task, own.local, first, last, RANKS)
    assert measure_share(own, model) == pytest.approx(count / (count + 1))


@pytest.mark.parametrize("settings", [{}, {"link": "drop=0.5"}])
def test_the_first_message_of_each_neighbour_is_kept(settings):
    common = {"data": "synthetic:rows=16,features=4", "ranks": 8, "topology": "complete", "algorithm": "laplacian:1"}
    first_messages = {}
    for rounds in range(1, 6):
        plan = dmtl.plan(
            dmtl.load(common | settings | {"screen": "anchored-median", "personalise": True, "rounds": rounds})
        )
        state = Runner(plan, progress=False).run(judge=False).states[0]
        for index in np.flatnonzero(state.inbox.valid):
            first_messages.setdefault(index, state.inbox.messages[index, 0].copy())
    np.testing.assert_array_equal(state.model.first_models[[*first_messages]], [*first_messages.values()])
    assert not np.allclose(state.model.first_models, state.model.models)
