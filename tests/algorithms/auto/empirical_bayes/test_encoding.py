"""The encoding of the folds: its error, its size, hostile bytes, and runs that were stopped with exact messages."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes.encoding import FoldEncoding
from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes
from dmtl.core.mailbox import make_silence_marker
from dmtl.results.earlier.states import list_upgrades
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint

FOLDS = FoldEncoding((7 * 3 + 2, 5), folds=7, fold_vectors=3, intercepts=1)


def draw_folds(unit=1.0, dtype=np.float64):
    """Return a message, and a view of its folds, which differ by a hundredth and have columns of any size."""
    rng = np.random.default_rng(0)
    message = np.zeros(FOLDS.shape, dtype)
    folds = message[:21].reshape(7, 3, 5)
    folds[:] = unit * np.geomspace(1e-6, 1e3, 5) * (rng.normal(size=(3, 5)) + 0.01 * rng.normal(size=folds.shape))
    folds[:, 1:, -1] = 0
    message[21:].flat[:8] = rng.normal(size=8).astype(np.float32)
    return message, folds


def transmit(message, encoding=FOLDS):
    raw = encoding.pack(message.reshape(1, -1))
    assert raw.size == encoding.size(message.size, message.dtype)
    return encoding.unpack(raw, message.size, message.dtype).reshape(message.shape)


def plan_nodes(**settings):
    config = dmtl.load({"data": "synthetic:rows=20,features=20", "topology": "complete", **settings})
    return dmtl.plan(config, ranks=7).nodes(range(7))


@pytest.mark.parametrize(("unit", "dtype"), [(1, np.float32), (1, np.float64), (1e-70, np.float64), (1e70, np.float64)])
def test_the_error_is_a_thirtieth_of_the_range_of_the_folds_in_any_unit(unit, dtype):
    message, folds = draw_folds(unit, dtype)
    received = transmit(message)
    errors = np.abs(received[:21].reshape(folds.shape) - folds)
    assert (errors[:, 0] <= np.ptp(folds[:, 0], axis=0) / 29).all()
    assert (errors <= (np.ptp(folds, axis=0) + np.abs(folds[0]) / 64) / 29).all()
    np.testing.assert_array_equal(received[21:], message[21:])


def test_a_huge_intercept_and_the_local_model_of_the_first_message_keep_their_digits():
    message, folds = draw_folds()
    folds[1:, 0] = 0
    folds[:, 0, -1] = 1e12 + np.arange(7.0)
    means = transmit(message)[:21:3]
    np.testing.assert_allclose(means[0, :-1], folds[0, 0, :-1], rtol=1e-6)
    np.testing.assert_allclose(means[:, -1] - 1e12, np.arange(7.0), atol=0.21)


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf, make_silence_marker(np.float64)])
@pytest.mark.parametrize("vector", [0, 4, 21])
def test_a_number_that_is_not_finite_arrives_as_such(value, vector):
    message, _ = draw_folds()
    message[vector, 2] = value
    assert not np.isfinite(transmit(message)).all()


@pytest.mark.parametrize("value", [0.1, -1e-300, np.inf])
def test_a_message_of_one_number_arrives_unchanged(value):
    assert (transmit(np.full(FOLDS.shape, value)) == value).all()


def test_any_bytes_can_be_decoded():
    raw = np.random.default_rng(0).integers(256, size=(500, FOLDS.size(115, np.float64)), dtype=np.uint8)
    assert FOLDS.unpack(raw, 115, np.float64).shape == (500, 115)


def test_sealed_records_arrive_unchanged_in_a_quarter_of_the_bytes():
    node = plan_nodes(algorithm="empirical-bayes:sealed=true")[0]
    state = node.start()
    message = np.array(node.algorithm.send(state.model, state.view))
    first_record = 7 * 5 + 1
    assert message[first_record:].any()
    np.testing.assert_array_equal(transmit(message, node.channel.compressor)[first_record:], message[first_record:])
    assert node.message_bytes < 0.25 * message.nbytes


def test_the_default_sends_under_15_percent_of_its_doubles():
    assert plan_nodes(algorithm="empirical-bayes")[0].message_bytes < 0.15 * 36 * 21 * 8


def test_the_exact_messages_in_transit_of_format_21_are_encoded(monkeypatch):
    settings = {"algorithm": "empirical-bayes", "byzantine": [0, 1], "attack": "alie"}
    with monkeypatch.context() as patch:
        patch.setattr(EmpiricalBayes, "_choose_encoding", lambda self, task: None)
        stored = flatten_to_arrays(make_checkpoint(plan_nodes(**settings)[0].start())) | {"format": np.array(21)}
    stored["round"] = np.array(10)
    stored["channel.sent"] = stored["channel.sent"] + np.append(np.ones(20), 0) * (np.arange(36) < 35)[:, None]
    node = plan_nodes(**settings)[0]
    initial = flatten_to_arrays(make_checkpoint(node.start()))
    upgraded = next(list_upgrades(stored, lambda x: initial, node))
    assert initial.keys() <= upgraded.keys()
    assert node.bytes_sent(10) - upgraded["channel.omitted_bytes"] == 10 * 6 * 36 * 21 * 8
    raw = upgraded["channel.sent"].view(np.uint8)[:, 0, -node.channel.size :]
    decoded = node.channel.compressor.unpack(raw, 36 * 21, np.float64)
    np.testing.assert_array_equal(decoded.reshape(-1, 36, 21), stored["channel.sent"])
