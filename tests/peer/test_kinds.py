"""The keyword ``kind`` of ``peer.average``, and the running sum by which gradients train on any graph."""

import tracemalloc
import warnings
from functools import partial

import numpy as np
import pytest

import dmtl
from dmtl.settings.registry import BUILTIN
from dmtl.study.leaderboard import add_board_settings

RATE = 0.25
"""A power of two, so that the sum and the model round alike."""


def compute_gradient(model, rank):
    return (1 + rank % 3) * (model - 1 - np.random.default_rng(rank).normal(size=model.shape)) / 3


def descend(kind, steps=12, weighted=False, overlapped=False, states=None, length=5):
    """Return a rank's model after plain SGD from zero, and the state of its peer."""
    with dmtl.join() as peer:
        model = states[peer.rank][0].copy() if states else np.zeros(length)
        if states:
            peer.load_state_dict(states[peer.rank][1])
        weight = 1.0 + peer.rank if weighted else None
        for _ in range(steps):
            gradient = {"w": compute_gradient(model, peer.rank)}
            if kind == "model":
                model = peer.average(model - RATE * gradient["w"], weight, kind=kind)
            elif overlapped:
                peer.begin(gradient, weight, kind=kind)
                model -= RATE * peer.finish(gradient)["w"]
            else:
                model -= RATE * peer.average(gradient, weight, kind=kind)["w"]
        return model, peer.state_dict()


def spawn_models(train, **options):
    return np.array([model for model, _ in dmtl.spawn(train, **{"ranks": 5, "topology": "ring"} | options)])


def record_warnings(train, **options):
    with warnings.catch_warnings(record=True, action="always") as caught:
        dmtl.spawn(train, **{"ranks": 4, "topology": "complete"} | options)
    return " ".join(str(warning.message) for warning in caught)


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
@pytest.mark.parametrize(
    ("loop", "options"),
    [
        ({}, {}),
        ({"weighted": True}, {"topology": "star"}),
        ({"overlapped": True}, {}),
        ({}, {"link": "drop=0.3"}),
        ({}, {"time_varying": "matching"}),
        ({}, {"screen": "median", "byzantine": [1], "attack": "sign-flip"}),
        ({}, {"screen": "step-clipping:min_scale=0,tolerance=1.4", "topology": "complete"}),
        ({"length": 2**19 + 3, "steps": 2}, {"ranks": 4}),
    ],
    ids=str,
)
def test_summed_gradients_give_the_models_of_averaging_the_model(loop, options):
    summed, averaged = (spawn_models(partial(descend, kind, **loop), **options) for kind in ("gradient", "model"))
    np.testing.assert_allclose(summed, averaged, atol=1e-12)


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
@pytest.mark.parametrize("screen", sorted(BUILTIN["screen"]))
def test_every_screen_that_takes_a_model_takes_a_sum(screen):
    # A loop has no rows from which the anchor could take these settings.
    spec = f"{screen}:step_size=0.1,radius=1" if screen == "gate-cap-anchor" else add_board_settings("screen", screen)
    options = {"ranks": 7, "topology": "complete", "screen": spec, "force": True}
    summed, averaged = (spawn_models(partial(descend, kind), **options) for kind in ("gradient", "model"))
    assert np.linalg.norm(summed - 1) <= 2 * np.linalg.norm(averaged - 1) < np.inf


@pytest.mark.parametrize("overlapped", [False, True])
def test_a_loop_resumes_its_sum_with_equal_bits(overlapped):
    options = {"ranks": 5, "topology": "ring", "screen": "auto"}
    train = partial(descend, "gradient", overlapped=overlapped)
    states = dmtl.spawn(partial(train, steps=4), **options)
    resumed = spawn_models(partial(train, steps=3, states=states), **options)
    np.testing.assert_array_equal(resumed, spawn_models(partial(train, steps=7), **options))


@pytest.mark.filterwarnings("ignore:.*has missed steps")
@pytest.mark.parametrize("resumes", [False, True])
def test_a_rank_that_has_served_others_catches_up_with_its_next_result(tmp_path, resumes):
    def train(kind, epochs):
        with dmtl.join(out=str(tmp_path / kind)) as peer:
            model = np.zeros(3)
            for epoch in range(peer.restore(model=model).get("epoch", 0), epochs):
                for _ in range(1 if epoch else 1 + peer.rank):
                    step = np.arange(3.0) * peer.rank
                    if kind == "model":
                        model += step
                        peer.average(model, kind=kind)
                    else:
                        model += peer.average({"w": step}, kind=kind)["w"]
                peer.save(model=model, epoch=epoch + 1)
        return model, None

    if resumes:
        spawn_models(partial(train, "gradient", 1))
    np.testing.assert_allclose(*(spawn_models(partial(train, kind, 2)) for kind in ("gradient", "model")), atol=1e-12)


@pytest.mark.every_case
@pytest.mark.parametrize(("extra_steps", "saved_steps"), [(0, 2), (3, 2), (0, 1)])
def test_a_rank_that_misses_steps_is_told_once(extra_steps, saved_steps):
    options = {"ranks": 4, "topology": "ring"}
    states = dmtl.spawn(partial(descend, "gradient", steps=2), **options)
    states[1] = dmtl.spawn(partial(descend, "gradient", steps=saved_steps), **options)[1]

    def train():
        with dmtl.join() as peer:
            peer.load_state_dict(states[peer.rank][1])
            for _ in range(2 + extra_steps * (peer.rank != 1)):
                peer.average({"w": np.ones(5)}, kind="gradient")

    text = record_warnings(train, **options)
    assert text.count("peer.optimizer") == text.count("rank 1 has missed") == (extra_steps > 0 or saved_steps < 2)


@pytest.mark.filterwarnings("ignore:.*leaves out a gradient")
@pytest.mark.parametrize(("overlapped", "screen"), [(False, "auto"), (True, "average")])
def test_a_gradient_that_is_not_finite_stays_and_counts_as_zero(overlapped, screen):
    def train(overflow):
        results = []
        with dmtl.join() as peer:
            for step in range(3):
                gradient = np.array(overflow if (step, peer.rank) == (1, 2) else [1.0 + step, peer.rank])
                named = {"w": gradient}
                if overlapped:
                    peer.begin(named, kind="gradient")
                results.append((peer.finish(named) if overlapped else peer.average(named, kind="gradient"))["w"])
        return results, None

    results, expected = (spawn_models(partial(train, value), screen=screen) for value in ([np.inf, 5.0], [0.0, 0.0]))
    expected[2, 2] += expected[2, 1]
    expected[2, 1] = np.inf, 5
    np.testing.assert_allclose(results, expected, atol=1e-12)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("runs", "count"),
    [([63, 1, 63, 1], 0), ([64, 1], 64), ([0, 3, 2], 2), ([0, 3, 1], 0)],
    ids=["below the limit", "at the limit", "two at the end", "one at the end"],
)
def test_gradients_that_stay_not_finite_end_the_job(runs, count):
    def train():
        with dmtl.join() as peer:
            for value in np.repeat([np.nan, 1.0] * 2, [*runs, 0, 0][:4]):
                peer.average(np.full(2, value), kind="gradient")

    if count:
        with pytest.raises(dmtl.DivergedError, match=f"last {count} gradients of rank . .* Lower the step size"):
            record_warnings(train, ranks=2)
    else:
        text = record_warnings(train, ranks=2)
        assert text.count("leaves out a gradient") == 2
        assert "unscale_" not in text


def test_a_checkpoint_keeps_the_kind_of_an_unfinished_exchange():
    def train(states=None):
        with dmtl.join() as peer:
            if states:
                peer.load_state_dict(states[peer.rank])
            else:
                peer.begin(peer.rank, kind="metric")
            return peer.state_dict(), peer.finish(peer.rank)  # Only a metric may be a number.

    states, means = zip(*dmtl.spawn(train, ranks=4), strict=True)
    assert [mean for _, mean in dmtl.spawn(partial(train, states), ranks=4)] == [*means] == pytest.approx([1.5] * 4)


def test_many_named_layers_keep_their_sums():
    def train():
        with dmtl.join() as peer:
            layers = np.zeros((10, 5))
            for _ in range(4):
                for name, layer in zip("abcdefghij", layers, strict=True):
                    layer -= RATE * peer.average({name: compute_gradient(layer, peer.rank)}, kind="gradient")[name]
        return layers[0], None

    np.testing.assert_allclose(spawn_models(train), spawn_models(partial(descend, "model", steps=4)), atol=1e-12)


def test_the_sum_of_half_precision_gradients_keeps_small_ones():
    def train():
        with dmtl.join() as peer:
            peer.average(np.full(2, 1000, np.float16), kind="gradient")
            return peer.average(np.full(2, 0.125 * peer.rank, np.float16), kind="gradient").tolist()

    assert dmtl.spawn(train, ranks=2) == [[0.0625] * 2] * 2


def test_the_sum_costs_less_than_two_copies():
    def measure_peak(kind):
        def train():
            with dmtl.join() as peer:
                array = np.ones(2**21, np.float32)
                for _ in range(2):
                    peer.average(array, kind=kind)

        tracemalloc.start()
        dmtl.spawn(train, ranks=2)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        return peak / 2 / 2**23

    assert measure_peak("gradient") - measure_peak("model") < 2


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
def test_a_stated_model_is_not_guessed_on_the_complete_graph():
    def train(kind):
        with dmtl.join() as peer:
            model = np.zeros(50)
            for noise in np.random.default_rng(peer.rank).normal(size=(10, 50)):
                model = peer.average(0.5 * model + 0.5 + 0.3 * noise, kind=kind)
        return model, None

    options = {"topology": "complete", "screen": "auto", "byzantine": [2, 3, 4], "attack": "constant:value=-0.5"}
    stated, guessed = (spawn_models(partial(train, kind), **options)[:2].mean() for kind in ("model", None))
    assert guessed < 0 < stated


def test_a_stated_metric_is_averaged_under_a_multi_task_method():
    def train():
        with dmtl.join(method="laplacian", screen="auto") as peer:
            return peer.average(np.full(3, 10.0 * peer.rank), kind="metric")

    with pytest.warns(UserWarning, match="behind a screen"):
        np.testing.assert_allclose(dmtl.spawn(train, ranks=4, topology="complete"), 15)


def test_many_metrics_do_not_take_the_state_of_a_model():
    def train(metric_count):
        with dmtl.join(method="laplacian") as peer:
            model = np.zeros(5)
            for _ in range(4):
                model -= RATE * compute_gradient(model, peer.rank)
                peer.average(model, kind="model")
                for index in range(metric_count):
                    peer.average({index: np.ones(1)}, kind="metric")
        return model, None

    np.testing.assert_array_equal(spawn_models(partial(train, 9)), spawn_models(partial(train, 0)))


@pytest.mark.parametrize(("byzantine", "count"), [([], 3), ([3], 0)])
def test_a_discounted_number_of_an_honest_rank_warns(byzantine, count):
    def train():
        with dmtl.join() as peer:
            for _ in range(3):
                peer.average(np.full(1, [0.9, 0.91, 0.89, 0.25][peer.rank]))

    threat = {"byzantine": byzantine, "attack": "sign-flip"} if byzantine else {}
    assert record_warnings(train, screen="auto", **threat).count("unusual metric of rank 3") == count


@pytest.mark.parametrize("exchanges_before", [0, 2])
@pytest.mark.parametrize(("other_kind", "words"), [("metric", "kind='metric'"), (None, "no kind")])
def test_ranks_that_state_different_kinds_get_an_error(exchanges_before, other_kind, words):
    def train():
        with dmtl.join() as peer:
            for _ in range(exchanges_before):
                peer.average(np.ones(3), kind="gradient")
            peer.average(np.ones(3), kind=other_kind if peer.rank else "gradient")

    with pytest.raises(dmtl.ConfigError, match="State one kind on all ranks") as caught:
        dmtl.spawn(train, ranks=2)
    assert words in str(caught.value)
    assert "kind='gradient'" in str(caught.value)


@pytest.mark.parametrize(
    ("method", "arguments", "words"),
    [
        ("average", {"kind": "gradients"}, "Give 'model', 'gradient' or 'metric'"),
        ("average", {"kind": "gradient", "judge": float}, "Leave out judge"),
        ("laplacian", {"kind": "gradient"}, "use method='average'"),
    ],
)
def test_a_kind_that_cannot_work_is_refused(method, arguments, words):
    with dmtl.join(method=method) as peer, pytest.raises(dmtl.ConfigError, match=words):
        peer.average(np.ones(2), **arguments)


def test_a_module_is_no_metric():
    torch = pytest.importorskip("torch")
    with dmtl.join() as peer, pytest.raises(dmtl.ConfigError, match="such as its loss"):
        peer.average(torch.nn.Linear(2, 2), kind="metric")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("options", "has_keys", "count"),
    [
        ({"method": "laplacian"}, False, 1),
        ({"screen": "auto"}, False, 1),
        ({"compressor": "top-k:0.5"}, False, 1),
        ({"screen": "median"}, False, 0),
        ({"method": "laplacian"}, True, 0),
    ],
    ids=str,
)
def test_two_models_that_share_a_state_get_one_warning(options, has_keys, count):
    def train():
        with dmtl.join(**options) as peer:
            models = {"a": np.ones(4), "b": np.ones(4)}
            for key in "ababab":
                peer.average({key: models[key]} if has_keys else models[key])

    assert record_warnings(train).count("a key of its own") == count
