"""``screen="auto"`` has no unit of its own, and lets a site with a short optimum follow its honest neighbours."""

import numpy as np
import pytest

import dmtl
from tests.support.honest_loops import train_regressions

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

SIX_SITES = [2, 1000, 2000, 1000, 1500, 1000]


def approach_optima(optima, rates=0.5, rounds=25, kind="model", **options):
    """Return the first parameter of five, for each site."""

    def train():
        model = np.zeros(5)
        with dmtl.join() as peer:
            for _ in range(rounds):
                model -= np.broadcast_to(rates, len(optima))[peer.rank] * (model - optima[peer.rank])
                peer.average(model, kind=kind)
        return model[0]

    return np.array(dmtl.spawn(train, ranks=len(optima), **{"topology": "complete", "screen": "auto"} | options))


@pytest.mark.parametrize("kind", [None, "model"])
@pytest.mark.parametrize("optima", [[0.002, 1, 2], [0, 0, 1, 2], [0.1, 0.1, 1, 1, 2]], ids=str)
def test_other_units_give_the_same_bits(optima, kind):
    small, large = (approach_optima(unit * np.array(optima), rounds=12, kind=kind) / unit for unit in (2**-10, 2**10))
    np.testing.assert_array_equal(small, large)


@pytest.mark.parametrize(
    ("optima", "options"),
    [
        ([2, 1000, 2000], {"kind": None}),
        ([0.1, 1, 2], {}),
        ([1e-9, 1, 2], {}),
        ([2, 1000, 2000], {"rates": 0.05, "rounds": 60}),
        ([20, 1000], {}),
        (SIX_SITES, {"topology": "ring"}),
        (SIX_SITES, {"time_varying": "matching"}),
    ],
    ids=str,
)
def test_a_site_with_a_short_optimum_ends_near_the_plain_average(optima, options):
    plain_result = approach_optima(optima, screen="average", **options)[0]
    assert approach_optima(optima, **options)[0] == pytest.approx(plain_result, rel=0.25)


@pytest.mark.parametrize("attack", ["alie", "constant:value=1e9", "silent"])
def test_it_follows_beside_an_attacker(attack):
    assert 700 < approach_optima(SIX_SITES, byzantine=[5], attack=attack)[0] < 1500


@pytest.mark.parametrize("attack", ["alie", "sign-flip", "sign-flip:1000", "constant:value=1e9", "drag"])
def test_one_honest_neighbour_keeps_it_within_the_honest_norms(attack):
    assert np.abs(approach_optima(SIX_SITES, byzantine=[2, 3, 4, 5], attack=attack)[:2]).max() < 2000


@pytest.mark.parametrize(("topology", "byzantine"), [("ring", [1, 5]), ("star", [0])])
def test_few_neighbours_cannot_vouch_for_huge_models(topology, byzantine):
    results = approach_optima([1] * 6, topology=topology, byzantine=byzantine, attack="constant:value=1e6")
    np.testing.assert_allclose(np.delete(results, byzantine), 1, rtol=1e-3)


def test_attackers_who_creep_outwards_take_no_site_along():
    def train():
        model = np.zeros(5)
        with dmtl.join() as peer:
            for round in range(60):
                model = np.full(5, 1.2**round) if peer.rank > 4 else 0.5 * (model + SIX_SITES[peer.rank] / 1000)
                model = peer.average(model, kind="model")
        return model[0]

    assert max(dmtl.spawn(train, ranks=7, topology="complete", screen="auto")[:5]) < 2


def test_half_of_the_sites_may_be_empty():
    assert train_regressions([60, 60, 60, 0, 0, 0], 1) < 0.43


@pytest.mark.parametrize("seed", [11, 13, 22])
def test_half_of_the_sites_may_be_tiny(seed):
    assert train_regressions([60, 60, 60, 3, 3, 3], seed, unit=1.0) < 0.44


@pytest.mark.parametrize("seed", [0, 2, 4])
def test_half_of_the_sites_may_have_one_row(seed):
    assert train_regressions([60, 60, 60, 1, 1, 1], seed) < 0.44


def test_sites_whose_rows_contradict_a_false_half_do_not_follow_it():
    def train():
        rng = np.random.default_rng(0)
        model = np.zeros(10)
        with dmtl.join() as peer:
            optimum = 1 + rng.normal(0, 0.02, size=(6, 10))[peer.rank]
            for _ in range(30):
                model = peer.average(model + 0.4 * (optimum - model), kind="model")
        return np.abs(model - 1).max()

    options = {"topology": "complete", "screen": "auto", "byzantine": [3, 4, 5], "attack": "constant:value=10"}
    assert max(dmtl.spawn(train, ranks=6, **options)[:3]) < 0.1


@pytest.mark.parametrize(
    ("attack", "decay"), [("gaussian:sigma=300", 0), ("gaussian:sigma=300", 2), ("constant:value=-100", 0)]
)
def test_a_classifier_between_two_attackers_keeps_its_model(attack, decay):
    def train():
        x = np.random.default_rng(0).normal(0.5, 1, size=(40, 100))
        model = np.zeros(100)
        with dmtl.join() as peer:
            for _ in range(50):
                model += 0.05 * (x.T @ (1 / (1 + np.exp(x @ model))) / len(x) - decay * model)
                peer.average(model, kind="model")
        return np.linalg.norm(model)

    assert dmtl.spawn(train, ranks=5, topology="ring", screen="auto", byzantine=[1, 4], attack=attack, seed=2)[0] < 10


def test_short_updates_get_the_plain_average_in_any_unit():
    def sum_updates():
        with dmtl.join() as peer:
            updates = np.random.default_rng(peer.rank).normal(0, [10, 10, 300, 300, 300, 300][peer.rank], (8, 30))
            return sum(peer.average(update.copy()) for update in updates)

    sums = dmtl.spawn(sum_updates, ranks=6, topology="complete", screen="auto")
    np.testing.assert_allclose(sums[0], sums[5])


def test_a_false_hub_does_not_set_the_start_of_models_that_begin_at_zero():
    def share_start():
        with dmtl.join() as peer:
            return peer.average(np.zeros(5))

    options = {"topology": "star", "screen": "auto", "byzantine": [0], "attack": "constant:value=1e6"}
    assert not np.any(dmtl.spawn(share_start, ranks=4, **options)[1:])
