"""``peer.learner`` is 'hedged-stream' on rows that arrive while the program runs."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.runtime.observers import RunWarning
from dmtl.runtime.simulated import run_nodes
from tests.algorithms.online.test_online_bound import build_task

LABELS = np.array(["dry", "snow", "wet"])


def draw_rows(rank, rows, classes=0):
    rng = np.random.default_rng(rank)
    x = rng.normal(size=(rows, 3))
    scores = x + rng.normal(size=x.shape)
    return x, scores[:, :classes].argmax(axis=1) if classes else scores.sum(axis=1)


def learn(lengths, classes=0, **settings):
    """Return each rank's learner, and the mean error of its predictions."""

    def train():
        with dmtl.join(topology="complete") as peer:
            learner = peer.learner(3, LABELS[:classes][::-1] if classes else None)
            errors = []
            for x, y in zip(*draw_rows(peer.rank, lengths[peer.rank], classes), strict=True):
                (prediction,) = learner.predict([x])
                errors.append(prediction != LABELS[y] if classes else (prediction - y) ** 2)
                learner.partial_fit([x], [LABELS[y] if classes else y])
        return learner, sum(errors) / max(len(errors), 1)

    return dmtl.spawn(train, len(lengths), **settings)


@pytest.mark.parametrize(
    ("classes", "settings"),
    [(0, {}), (2, {}), (3, {}), (0, {"screen": "average"}), (0, {"byzantine": [4], "attack": "sign-flip"})],
    ids=str,
)
def test_sensors_of_different_lengths_have_the_errors_of_a_streamed_run(classes, settings, monkeypatch):
    """The run has no minimum count, so here each row is a block."""
    monkeypatch.setattr("dmtl.peer._learner.find_block", lambda x, *_: (np.ones(len(x), np.bool_), 0))
    monkeypatch.setattr("dmtl.disclosure.stream_blocks.is_dominated", lambda *_: False)
    lengths = [12, 4, 9, 12, 12]
    tasks = [build_task(*draw_rows(rank, rows, classes), classes) for rank, rows in enumerate(lengths)]
    plan = dmtl.plan(dmtl.load({"algorithm": "auto", "stream": 1, "topology": "complete"} | settings), tasks=tasks)
    states = run_nodes([*map(plan.node, range(5))], plan.config.rounds)
    for (learner, error), state, rows in zip(learn(lengths, classes, **settings), states, lengths[:4], strict=False):
        assert learner.online_error == pytest.approx(error) == state.model.online.wrong / rows
        assert learner.recent_error == pytest.approx(error)
        assert learner.alone_online_error == pytest.approx(state.model.inner.baseline.wrong / rows)
        np.testing.assert_allclose(learner._state.x, state.x)


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
@pytest.mark.parametrize("attack", ["silent", "nan"])
def test_without_valid_messages_a_learner_learns_alone(attack):
    learner, error = learn([8, 8], byzantine=[1], attack=attack)[0]
    assert error == pytest.approx(learner.alone_online_error)


def test_a_sensor_without_rows_stops_no_other_even_in_a_used_folder(tmp_path):
    for _ in range(2):
        results = learn([5, 0, 5], out=tmp_path / "run", overwrite=True)
        assert [np.isnan(learner.online_error) for learner, _ in results] == [False, True, False]


def test_a_restored_learner_goes_on_with_equal_bits_and_does_not_grow(tmp_path):
    def train(folder, end):
        with dmtl.join(topology="complete", out=tmp_path / folder) as peer:
            learner = peer.learner(3)
            first = peer.restore(learner=learner).get("step", 0)
            x, y = draw_rows(peer.rank, 41)
            for row in range(first, end):
                learner.partial_fit(x[[row]], y[[row]])
            peer.save(learner=learner, step=end)
        return first, learner.state_dict()

    starts = ("a", 32), ("a", 41), ("b", 41)
    early, resumed, whole = (dmtl.spawn(lambda start=start: train(*start), 3)[0] for start in starts)
    np.testing.assert_equal(resumed, (32, whole[1]))
    assert [*map(np.shape, early[1].values())] == [*map(np.shape, whole[1].values())]
    with dmtl.join() as peer, pytest.raises(dmtl.ConfigError, match="saved learner has features=3, classes=None"):
        peer.learner(3, [0, 1]).load_state_dict(early[1])


@pytest.mark.parametrize(
    ("x", "y", "classes", "message"),
    [
        *(
            ([[0, 0], [1, cell]], [1, 1], None, "b is .* in row 1")
            for cell in (np.nan, None, pd.NA, "x", 1e200, [1, 2])
        ),
        *((x, [1], None, "X has the shape") for x in ([[1]], [1, 2], [[1, 2], [3]], np.zeros((0, 2)))),
        (pd.DataFrame({"a": [1], "c": [1]}), [1], None, "no column 'b'"),
        ([{"a": 1, "c": 1}], [1], None, "no column 'b'"),
        ([[1, 2]], [1, 2], None, "y has the shape"),
        ([[1, 2]], [np.inf], None, "y is inf"),
        *(([[1, 2]], [label], [1, 5], r"Give one of \[1, 5\]") for label in (0, "1", pd.NA)),
    ],
)
def test_a_bad_row_changes_nothing(x, y, classes, message):
    with dmtl.join() as peer:
        learner = peer.learner(["a", "b"], classes)
        before = learner.state_dict()
        with pytest.raises(dmtl.ConfigError, match=message):
            learner.partial_fit(x, y)
        np.testing.assert_equal(learner.state_dict(), before)
        assert peer.averages == 0


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda peer: peer.learner(1001), "features is"),
        (lambda peer: peer.learner(2, 3), "classes is"),
        (lambda peer: peer.learner(2, [1, "a"]), "classes is"),
        (lambda peer: peer.learner(2, [peer.rank, 7]), "same features and classes"),
        (lambda peer: peer.learner(1).predict_proba([[1]]), "predicts numbers"),
        (lambda peer: peer.learner(1).partial_fit([[1]], [1], classes=[0, 1]), "Name them there"),
        (lambda peer: (peer.average(np.ones(1)), peer.learner(1)), "Name a screen"),
        (lambda peer: dmtl.join(method="laplacian").learner(1), "was given a method"),
    ],
)
def test_a_wrong_call_names_the_way_out(call, message):
    with pytest.raises(dmtl.ConfigError, match=message):
        dmtl.spawn(lambda: call(dmtl.join()), 3)


def test_columns_are_matched_by_name_and_raw_ones_are_named_once():
    x, y = draw_rows(0, 35, 3)
    table = pd.DataFrame({"year": 2000 + x[:, 0], "wind": x[:, 1], "trace": x[:, 2] / 1000, "constant": 1})
    with dmtl.join() as peer, pytest.warns(RunWarning, match="of 'year'(,| and) 'trace' are") as caught:  # noqa: PT031
        learner = peer.learner(4, range(3))
        for row in range(35):
            learner.partial_fit(table.iloc[[row]], y[[row]])
    assert len(caught) == 1
    np.testing.assert_array_equal(learner.predict_proba(table.iloc[:, ::-1]), learner.predict_proba(table.to_numpy()))


@pytest.mark.parametrize("features", [3, ["a", "b", "c"]], ids=str)
@pytest.mark.parametrize("kind", [dict, pd.Series, lambda row: next(pd.DataFrame([row]).itertuples(index=False))])
def test_rows_with_names_are_matched_by_them(features, kind):
    x, y = draw_rows(0, 6)
    rows = [kind({"abc"[column % 3]: x[row, column % 3] for column in range(row, row + 3)}) for row in range(6)]
    with dmtl.join() as peer:
        expected = peer.learner(3).partial_fit(x, y).predict(x[1:])
        np.testing.assert_array_equal(peer.learner(features).partial_fit(rows, y).predict(rows[1:]), expected)


def test_the_placeholders_of_itertuples_are_no_names():
    x, y = draw_rows(0, 6)
    frame = pd.DataFrame(x, columns=["a", "wind speed", "PM2.5"])
    with dmtl.join() as peer:
        learner = peer.learner(3).partial_fit([*frame.itertuples(index=False)], y)
        np.testing.assert_array_equal(learner.predict(frame), learner.predict(x))


def test_a_series_without_the_names_is_read_by_position():
    with dmtl.join() as peer:
        learner = peer.learner(["a", "b"]).partial_fit([pd.Series([1, 2])], [1])
        with pytest.warns(RunWarning, match="read by position"):
            assert learner.predict([pd.Series({"A": 1, "B": 2})]) == learner.predict([[1, 2]])


@pytest.mark.parametrize("delay", [0, 1, 5])
def test_only_late_targets_get_a_warning(delay, recwarn):
    x, y = draw_rows(0, 20)
    x[10:] = x[:10]
    with dmtl.join() as peer:
        learner = peer.learner(3)
        for row in range(20):
            learner.predict(x[[row]])
            learner.predict([[0, 0, 0]])
            if row >= delay and row != 7:
                learner.partial_fit(x[[row - delay]], y[[row - delay]])
    assert ["online_error" in str(warning.message) for warning in recwarn] == [True] * bool(delay)


@pytest.mark.parametrize("topology", ["complete", "ring"])
def test_a_skipped_row_stops_no_other_learner_and_no_later_average(topology):
    def train():
        with dmtl.join(topology=topology) as peer:
            learners = {sign: peer.learner(3) for sign in (1, -1)}
            for row, (x, y) in enumerate(zip(*draw_rows(peer.rank, 40), strict=True)):
                for sign, learner in learners.items():
                    if sign < 0 or row >= peer.rank:
                        learner.partial_fit([x], [sign * y])
            peer.average(np.ones(1))
            return [sign * learner._state.centres[1, :3].mean() for sign, learner in learners.items()]

    assert np.min(dmtl.spawn(train, 5)) > 0.3


def test_a_poison_says_that_it_cannot_reach_the_rows_of_a_loop():
    with pytest.warns(RunWarning, match="no way to act: .* 'label-flip' changes nothing"):
        learn([2] * 4, 2, byzantine=1, attack="label-flip")
