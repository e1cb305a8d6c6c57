"""What ``screen="auto"`` does with the models, gradients and metrics of a user's loop."""

import warnings
from functools import partial

import numpy as np
import pytest

import dmtl
from dmtl.core._needs import Content
from dmtl.screens import StepClipping
from tests.contracts.test_screen import view
from tests.support.honest_loops import train_regressions


def spawn_and_record(train, **options):
    with warnings.catch_warnings(record=True, action="always") as caught:
        results = dmtl.spawn(train, **{"ranks": 6, "topology": "complete", "screen": "auto"} | options)
    return np.array(results), " ".join(str(warning.message) for warning in caught)


@pytest.mark.parametrize(
    ("sizes", "options"),
    [
        ([60] * 5 + [1], {"unit": 1e6}),
        ([60] * 5 + [0], {"unit": 1e6}),
        ([60] * 5 + [2], {"unit": 1e-6}),
        ([60] * 4 + [0, 3], {}),
        ([60, 60, 2, 3], {}),
        ([60, 60, 0, 0], {}),
        ([60, 3], {}),
        ([60] * 5 + [2], {"topology": "ring"}),
        ([60] * 5 + [2], {"time_varying": "matching"}),
        ([60] * 5 + [2], {"link": "drop=0.4"}),
    ],
    ids=str,
)
@pytest.mark.every_case
def test_small_sites_keep_up_with_the_plain_average(sizes, options):
    for seed in (1, 2):
        plain_error = train_regressions(sizes, seed, screen="average", **options)
        assert train_regressions(sizes, seed, **options) < 1.1 * plain_error


def descend_by_averaged_gradients():
    with dmtl.join() as peer:
        optimum = np.random.default_rng(peer.rank).normal(size=30)
        model = np.zeros(30)
        for _ in range(30):
            model -= 0.1 * peer.average(model - optimum)
    return model


@pytest.mark.parametrize("ranks", [2, 4, 9])
def test_honest_gradients_get_the_plain_average(ranks):
    models, text = spawn_and_record(descend_by_averaged_gradients, ranks=ranks)
    np.testing.assert_allclose(
        models, spawn_and_record(descend_by_averaged_gradients, ranks=ranks, screen="average")[0]
    )
    assert text.count("kind='gradient'") == 1


def test_the_tiny_hub_of_a_star_gets_the_plain_average_of_updates():
    def sum_updates():
        with dmtl.join() as peer:
            updates = np.random.default_rng(peer.rank).normal(0, 0.1 if peer.rank else 0.001, (10, 30))
            return sum(peer.average(update.copy()) for update in updates)

    sums = (spawn_and_record(sum_updates, topology="star", screen=screen)[0] for screen in ("auto", "average"))
    np.testing.assert_allclose(*sums)


def test_an_opposite_gradient_in_a_reused_buffer_is_not_taken_for_a_negated_model():
    def average_gradients(kind):
        with dmtl.join() as peer:
            buffer = peer.average(np.zeros(30), kind=kind)
            for noise in np.random.default_rng(peer.rank).normal(size=(20, 30)):
                gradient = (1 if peer.rank else -1) + 0.7 * noise
                buffer[:] = gradient / np.linalg.norm(gradient)
                peer.average(buffer, kind=kind)
        return buffer

    def measure_effect_of_tolerance(kind):
        train = partial(average_gradients, kind)
        return np.abs(spawn_and_record(train)[0] - spawn_and_record(train, screen="step-clipping")[0]).max()

    assert measure_effect_of_tolerance(None) == 0
    assert measure_effect_of_tolerance("model") > 0.01


def test_on_a_sparse_graph_the_tolerance_spares_the_centres_of_k_means():
    def measure_distortion():
        with dmtl.join() as peer:
            common, own = np.random.default_rng(2), np.random.default_rng([2, peer.rank])
            means = common.normal(0, 3, (5, 8))
            points = means[own.choice(5, 100, p=own.dirichlet([0.3] * 5))] + own.normal(size=(100, 8))
            test_points = means[common.integers(5, size=1000)] + common.normal(size=(1000, 8))
            centres = means + common.normal(0, 1.5, means.shape)
            for _ in range(15):
                members = np.eye(5)[np.square(points[:, None] - centres).sum(axis=2).argmin(axis=1)]
                counts = members.sum(axis=0)[:, None]
                centres = peer.average(np.where(counts, members.T @ points / np.maximum(counts, 1), centres))
        return np.square(test_points[:, None] - centres).mean(axis=2).min(axis=1).mean()

    options = {"ranks": 10, "topology": "random-regular:d=6"}
    plain_distortion = spawn_and_record(measure_distortion, screen="average", **options)[0].mean()
    assert spawn_and_record(measure_distortion, **options)[0].mean() < 1.02 * plain_distortion


@pytest.mark.parametrize("attackers", [[5], [2, 3, 4, 5]])
def test_huge_false_gradients_are_not_applied(attackers):
    models, _ = spawn_and_record(descend_by_averaged_gradients, byzantine=attackers, attack="constant:value=1e6")
    assert np.abs(models[:2]).max() < 3


@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({"topology": "ring"}, 1),
        ({"link": "drop=0.2"}, 1),
        ({"topology": "ring", "screen": "average"}, 1),
        ({"screen": "average"}, 0),
    ],
    ids=str,
)
def test_a_job_whose_gradients_may_drift_apart_says_so_once(options, count):
    assert spawn_and_record(descend_by_averaged_gradients, **options)[1].count("kind='gradient'") == count


def test_gradients_in_a_reused_buffer_get_the_warning_too():
    def train():
        with dmtl.join() as peer:
            buffer = np.zeros(30)
            for gradient in np.random.default_rng(peer.rank).normal(size=(15, 30)):
                buffer[:] = gradient
                peer.average(buffer)

    assert spawn_and_record(train)[1].count("kind='gradient'") == 1


@pytest.mark.parametrize("attackers", [[], [1, 2, 5]])
def test_off_the_complete_graph_any_array_has_the_rule_for_models(attackers):
    def train(kind):
        with dmtl.join() as peer:
            model = peer.average(np.zeros(30), kind=kind)
            for noise in np.random.default_rng(peer.rank).normal(size=(8, 30)):
                model = peer.average(0.5 * model + 1 + noise, kind=kind)
        return model

    options = {"topology": "random-regular:d=4", "screen": "step-clipping"} | (
        {"byzantine": attackers, "attack": "sign-flip"} if attackers else {}
    )
    np.testing.assert_array_equal(*(spawn_and_record(partial(train, kind), **options)[0] for kind in (None, "model")))


def test_a_state_whose_arrays_were_guessed_on_a_ring_resumes_with_the_rule_for_models():
    options = {"ranks": 6, "topology": "ring", "screen": "step-clipping"}
    states = dmtl.spawn(lambda: train_in_place(30, 3), **options)
    expected, text = spawn_and_record(lambda: train_in_place(30, 2, states)[0], **options)
    assert not text
    for _, state in states:
        (lane,) = state["lanes"].values()
        lane |= {"memory.0.vector_content": np.array(Content.UNKNOWN), "memory.0.is_drifting": np.array(False)}
        del state["version"]
    models, text = spawn_and_record(lambda: train_in_place(30, 2, states)[0], **options)
    np.testing.assert_array_equal(models, expected)
    assert text.count("an earlier release") == 1


def test_a_rank_whose_gradient_overflows_is_not_hidden_by_the_median():
    screen = StepClipping()
    memory = screen.init(None, view(3))._replace(vector_content=Content.GRADIENT)
    with np.errstate(all="ignore"):
        output = screen(np.array([[1e200, 0], [1, 1], [1, 2], [2, 1]]), np.full(4, 0.25), memory, None, view(3))
    assert not np.abs(output.value).max() < 1e100


def test_large_sites_keep_their_progress_if_each_step_makes_a_new_array():
    def train(prepare):
        with dmtl.join() as peer:
            steps = 40 if peer.rank < 2 else 2
            model = np.zeros(20)
            for _ in range(20):
                model = prepare(model)
                model += (1 - 0.99**steps) * (1 - model)
                peer.average(model, weight=steps)
        return np.linalg.norm(model - 1)

    in_place, copied = (spawn_and_record(partial(train, prepare))[0].mean() for prepare in (np.asarray, np.copy))
    assert copied < 1.05 * in_place


def test_copies_of_a_noisy_model_that_shrinks_get_no_warning_about_gradients():
    def train():
        with dmtl.join() as peer:
            model = np.full(20, 2.0)
            for noise in np.random.default_rng(peer.rank).normal(size=(30, 20)):
                model = peer.average(model + 0.1 * (1 + noise - model))

    assert not spawn_and_record(train, topology="ring")[1]


def test_a_single_number_is_averaged_whatever_the_own_value_is():
    def train():
        with dmtl.join() as peer:
            return peer.average(np.array([0.0, 700, 800, 1000])[[peer.rank]])

    np.testing.assert_allclose(spawn_and_record(train, ranks=4)[0], 625)


def test_statistics_that_are_averaged_once_on_a_ring_get_the_plain_average():
    def train():
        with dmtl.join() as peer:
            return peer.average(np.array([100.0, 120, 140, 160, 140, 120])[peer.rank] * np.ones(2))

    screened, plain = (spawn_and_record(train, topology="ring", screen=screen)[0] for screen in ("auto", "average"))
    np.testing.assert_allclose(screened[[1, 2, 4, 5]], plain[[1, 2, 4, 5]])


def test_arrays_beside_a_module_are_metrics():
    torch = pytest.importorskip("torch")

    def train():
        with dmtl.join() as peer:
            peer.average(torch.nn.LayerNorm(2))
            return peer.average(np.full(2, 100.0 * peer.rank))

    np.testing.assert_allclose(spawn_and_record(train)[0], 250)


def approach_own_rank():
    with dmtl.join() as peer:
        model = peer.average(np.zeros(3))
        for _ in range(25):
            model = peer.average(0.9 * model + 0.1 * peer.rank)
    return model


def test_a_function_is_not_said_to_drop_models():
    assert not spawn_and_record(approach_own_rank, screen=lambda rows: rows.mean(axis=0))[1]


def test_each_rank_warns_once_of_an_occasional_nan_and_a_constant_one_is_an_error():
    models, text = spawn_and_record(approach_own_rank, screen=lambda rows: rows.mean(axis=0) * rows.max() / rows.max())
    np.testing.assert_allclose(models, 2.5 * (1 - 0.9**25))
    assert text.count("returned NaN") == 6
    with pytest.raises(dmtl.ConfigError, match="in every round"):
        spawn_and_record(approach_own_rank, screen=lambda rows: np.nan * rows[0])


@pytest.mark.parametrize("attack", ["constant:value=10", "gaussian:sigma=10", "sign-flip:20"])
def test_a_rank_without_an_honest_neighbour_survives_being_led_to_where_its_training_overflows(attack):
    def train():
        with dmtl.join() as peer, np.errstate(all="ignore"):
            model = np.full(20, 0.9)
            for _ in range(40):
                for _ in range(10):
                    model -= 0.05 * model * (model**2 - 1) * (np.abs(model).max() > 8 or 0.01)
                peer.average(model)
        return model

    assert np.abs(spawn_and_record(train, topology="ring", byzantine=[1, 5], attack=attack)[0][0]).max() < 100


def test_similar_gradients_that_shrink_get_the_plain_average():
    def train():
        with dmtl.join() as peer:
            optimum = 1 + 0.1 * np.random.default_rng(peer.rank).normal(size=30)
            model = np.zeros(30)
            for _ in range(30):
                model -= 0.05 * peer.average(model - optimum)
        return model

    np.testing.assert_allclose(spawn_and_record(train)[0], spawn_and_record(train, screen="average")[0])


def train_in_place(length, rounds, states=None):
    """Return a model after long steps, and the state of its peer."""
    with dmtl.join() as peer:
        model = states[peer.rank][0].copy() if states else np.zeros(length)
        if states:
            peer.load_state_dict(states[peer.rank][1])
        for _ in range(rounds):
            model += 0.7 * (1 + np.random.default_rng(peer.rank).normal(size=length) - model)
            peer.average(model)
        return model, peer.state_dict()


def test_a_model_with_long_steps_in_place_is_not_taken_for_a_gradient():
    assert not spawn_and_record(lambda: train_in_place(30, 15)[0], topology="ring")[1]


def test_a_single_number_that_is_trained_in_place_withstands_a_majority():
    attack = {"byzantine": [2, 3, 4, 5], "attack": "sleeper:t0=2,inner=(constant:value=1e6)"}
    assert np.abs(spawn_and_record(lambda: train_in_place(1, 8)[0], **attack)[0][:2]).max() < 10


@pytest.mark.parametrize("topology", ["complete", "ring"])
@pytest.mark.parametrize("saved_round", [1, 2, 3])
def test_a_loop_that_trains_in_place_resumes_with_equal_bits(saved_round, topology):
    states = dmtl.spawn(lambda: train_in_place(30, saved_round), ranks=6, topology=topology, screen="auto")
    resumed_models, text = spawn_and_record(lambda: train_in_place(30, 6 - saved_round, states)[0], topology=topology)
    expected, _ = spawn_and_record(lambda: train_in_place(30, 6)[0], topology=topology)
    np.testing.assert_array_equal(resumed_models, expected)
    assert not text


def test_metrics_beside_longer_arrays_are_not_said_to_drift():
    def train():
        with dmtl.join() as peer:
            for epoch in range(15):
                peer.average(np.ones(5))
                peer.average(0.8**epoch * np.array([1, 1 + 0.01 * peer.rank]) * (-1) ** epoch)

    assert "gradients" not in spawn_and_record(train, topology="ring")[1]


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("method", "content"), [("local-tracking", Content.TRACKER), ("scaffold-gossip", Content.GRADIENT)]
)
def test_only_a_method_that_keeps_the_sum_of_its_gradients_has_trackers(method, content):
    torch = pytest.importorskip("torch")

    def train():
        weight = torch.zeros(5, requires_grad=True)
        with dmtl.join(method=method) as peer:
            optimizer = peer.optimizer(torch.optim.SGD([weight], 0.1), every=1)
            for _ in range(2):
                optimizer.zero_grad()
                (weight - peer.rank).square().sum().backward()
                optimizer.step()
        (lane,) = peer.state_dict()["lanes"].values()
        return lane["memory.1.vector_content"]

    assert (spawn_and_record(train, screen="step-clipping")[0] == content).all()
