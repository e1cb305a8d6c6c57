"""Methods that keep a model for each site, in a loop of one's own."""

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.core.errors import ConfigError
from dmtl.settings.registry import find_component, list_component_names
from tests.peer.test_own_loop import regression, tasks_of_loop

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee. 'auto' has a defence")
METHODS = ("auto", "laplacian", "network-lasso", "ditto", "pfedme", "apfl", "fedala")


@pytest.mark.parametrize(
    ("method", "settings"),
    [
        ("laplacian:strength=0.7", {}),
        ("laplacian:strength=0.7", {"screen": "median", "byzantine": {2: "sign-flip"}}),
        ("network-lasso:strength=0.2,sigma=0.3", {}),
    ],
)
@pytest.mark.filterwarnings("ignore:beyond the guarantee")
def test_with_plain_gradient_steps_a_method_makes_the_models_of_a_run(method, settings):
    def train():
        w = torch.zeros(3, dtype=torch.float64, requires_grad=True)
        with dmtl.join(topology="complete", method=method, **settings) as peer:
            own = peer.optimizer(torch.optim.SGD([w], lr=0.05), every=1)
            x, y = (torch.from_numpy(part).double() for part in regression(peer.rank))
            for _ in range(12):
                w.grad = x.T @ (x @ w.detach() - y) / len(y)
                own.step()
        return w.tolist()

    rounds = 12 - method.startswith("network")  # which takes a step before round 0
    run = dmtl.simulate(nx.complete_graph(4), tasks_of_loop(), f"{method},step_size=0.05", rounds=rounds, **settings)
    np.testing.assert_allclose(dmtl.spawn(train, ranks=4), run.models, rtol=1e-9)


def sites(method, scale=1.0, rounds=25, judged=False, stop=None, **settings):
    """Return the squared errors of five sites that have too few rows for their similar models, and their states."""

    def train():
        with dmtl.join(topology="complete", method=method or "average", **settings) as peer:
            rng = np.random.default_rng(peer.rank)
            truth = np.ones(12) + 0.25 * rng.standard_normal(12)
            x, held_out, w = rng.standard_normal((7, 12)), rng.standard_normal((20, 12)), np.zeros(12)
            if stop:
                w[:] = stop[peer.rank][1]
                peer.load_state_dict(stop[peer.rank][2])
            judge = (lambda: (held_out @ (w / scale - truth)) ** 2) if judged else None
            for _ in range(rounds):
                for _ in range(5):
                    w -= 0.1 * x.T @ (x @ (w - scale * truth)) / 7
                if method:
                    peer.average(w, judge=judge)
            return float(np.square(w / scale - truth).sum()), w.copy(), peer.state_dict()

    return dmtl.spawn(train, ranks=5)


def error(outcomes):
    return np.mean([one[0] for one in outcomes[:4]])


@pytest.mark.parametrize("method", METHODS)
def test_the_defaults_gain_and_do_not_depend_on_the_scale(method):
    shared = error(sites(method))
    assert shared < 0.6 * error(sites(None))
    assert error(sites(method, scale=2.0**-20)) == pytest.approx(shared, rel=1e-6)


@pytest.mark.parametrize(("former", "actual"), [("empirical-bayes", "bounded-pull"), ("mean-regularised", "ditto")])
def test_a_name_that_stands_for_another_method_in_a_loop_says_so(former, actual):
    with pytest.warns(UserWarning, match=f"method='{former}' runs '{actual}'"):
        substituted = error(sites(former, rounds=4))
    assert substituted == error(sites(actual, rounds=4))


@pytest.mark.parametrize(("method", "same"), [("bounded-pull", "bounded-pull"), ("median-pull", "auto")])
def test_a_pull_in_a_loop_has_the_models_of_a_run(method, same):
    def train(method):
        w = np.zeros(3)
        with dmtl.join(topology="complete", method=method) as peer:
            peer.average(w)  # so that the first updates are measured from the start
            x, y = (part.astype(float) for part in regression(peer.rank))
            for _ in range(6):
                for _ in range(5):
                    w -= 0.05 * x.T @ (x @ w - y) / len(y)
                peer.average(w)
        return w.tolist()

    models = dmtl.spawn(lambda: train(method), ranks=4)
    assert models == dmtl.spawn(lambda: train(same), ranks=4)
    run = dmtl.simulate(nx.complete_graph(4), tasks_of_loop(), f"{method}:steps=5,step_size=0.05", rounds=6)
    np.testing.assert_allclose(models, run.models, rtol=1e-9)


def test_resilient_mtl_gains_by_a_judge_and_says_that_it_needs_one():
    assert error(sites("resilient-mtl", judged=True)) < 0.9 * error(sites(None))
    with pytest.warns(UserWarning, match="Give judge="):
        sites("resilient-mtl", rounds=2)


@pytest.mark.parametrize("attack", ["sign-flip", "gaussian", "alie", "nan"])
def test_auto_keeps_most_of_its_gain_beside_a_byzantine_site(attack):
    alone, honest = error(sites(None)), error(sites("auto"))
    assert alone - error(sites("auto", byzantine="4,", attack=attack)) > 0.7 * (alone - honest)


def test_a_site_that_uses_no_neighbour_says_so():
    with pytest.warns(UserWarning, match="used no neighbour in 10 exchanges"):
        sites("auto", rounds=12, byzantine="1,2,3,4", attack="nan")


def test_no_messages_move_the_bounded_pull_farther_than_its_own_updates_allow():
    def train():
        with dmtl.join(topology="complete", method="bounded-pull") as peer:
            w = np.zeros(2)
            peer.average(w)
            w += [1.0, 0.0] if peer.rank == 0 else [0.0, 3.0]
            return peer.average(w)

    assert 0 < np.linalg.norm(dmtl.spawn(train, ranks=5)[0] - [1, 0]) <= 0.5 * 2


@pytest.mark.parametrize(
    ("method", "settings"),
    [
        ("auto", {"judged": True, "byzantine": "4,", "attack": "alie"}),
        ("network-lasso", {"compressor": "top-k"}),
        ("ditto", {"screen": "centred-clipping:tau=0.1", "link": "drop=0.2,age=2"}),
        ("average", {"screen": "median", "byzantine": "4,", "attack": "stale", "time_varying": "matching"}),
    ],
)
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_the_state_of_a_peer_has_all_that_its_next_bits_depend_on(method, settings):
    whole = sites(method, rounds=9, **settings)
    rest = sites(method, rounds=5, stop=sites(method, rounds=4, **settings), **settings)
    assert [one[1].tolist() for one in rest] == [one[1].tolist() for one in whole]


def example(kind, name):
    return {"name": name, **getattr(find_component(kind, name), "example", {})}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "name"), [(kind, name) for kind in ("screen", "attack") for name in list_component_names(kind)]
)
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_every_screen_and_attack_runs(kind, name):
    spec = example(kind, name) | ({"step_size": 1.0} if name == "gate-cap-anchor" else {})
    settings = {"screen": spec} if kind == "screen" else {"screen": "median", "byzantine": "4,", "attack": spec}
    for method in ("auto", "laplacian", "network-lasso"):
        assert np.isfinite(error(sites(method, rounds=3, judged=True, force=True, **settings)))


def test_wrong_settings_are_refused_in_one_sentence():
    for settings, words in (
        ({"method": "auto:folds=3"}, "'auto' has no setting folds. It has: strength"),
        ({"method": "auto:2"}, "between 0 and 1"),
        ({"method": "laplacian", "screen": "ubar"}, "Give average or optimizer judge="),
    ):
        with pytest.raises(ConfigError, match=words):
            sites(**settings)
