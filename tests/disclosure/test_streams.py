"""Under a minimum count, the messages of a stream depend only on whole blocks of rows."""

import numpy as np
import pandas as pd
import pytest
from scipy import sparse

import dmtl
from dmtl.core.node import Node
from dmtl.disclosure.stream_blocks import Release, divide_into_blocks
from dmtl.peer._learner import _SharedModel
from dmtl.planner.common.saved_models import read_models
from tests.planner.test_rebuilt_rows import draw_site
from tests.support.commands import dmtl as command

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

CHOSEN_METHODS = {
    "hedged-stream": {},
    "resilient-mtl": {"loss": "hinge"},
    "diffusion": {"test_set": "common", "test": 0.02},
    "median-pull": {"loss": "mlp:hidden=4"},
    "diffusion with private layers": {"loss": "mlp:hidden=4", "private": "head", "seed": 1},
}


def write_sites(folder, has_classes=False, rows=40, last_target=None):
    folder.mkdir(exist_ok=True)
    for site in range(3):
        table = draw_site(rows, site, features=12)
        table["y"] = np.arange(rows) % 2 if has_classes else table.y + table.x1
        if last_target and site == 0:
            table.loc[rows - 1, "y"] = last_target
        table.to_csv(folder / f"{site}.csv", index=False)
    return {"stream": 1, "test": 0.0, "standardise": "none", "data": f"{folder},target=y,min_count=3"}


@pytest.fixture
def messages(monkeypatch):
    """The messages of rank 0."""
    monkeypatch.setenv("DMTL_BATCHING", "off")
    sent, send = [], Node.send

    def record(node, *arguments):
        outbox, state = send(node, *arguments)
        if node.view.rank == 0:
            sent.append(np.array(outbox.common[0]))
        return outbox, state

    monkeypatch.setattr(Node, "send", record)
    return sent


def count_shown_rows(messages, x):
    """Return the number of rows along which a message, or the difference of two in a row, points."""
    vectors = np.vstack((messages, np.diff(messages, axis=0)))[:, : x.shape[1]]
    vectors = vectors / (np.linalg.norm(vectors, axis=1, keepdims=True) + 1e-300)
    return np.count_nonzero(np.abs(x @ vectors.T).max(axis=1) > 0.95 * np.linalg.norm(x, axis=1))


@pytest.mark.parametrize("method", CHOSEN_METHODS)
def test_a_message_changes_only_after_a_block(method, tmp_path, messages):
    settings = write_sites(tmp_path / "sites", has_classes=method == "resilient-mtl") | CHOSEN_METHODS[method]
    dmtl.simulate("complete", **settings, out=tmp_path / "run")
    assert f'"{method.split()[0]}"' in (tmp_path / "run" / "config.toml").read_text()
    assert not messages[0].any()
    assert np.flatnonzero(np.diff(messages, axis=0).any(axis=1)).tolist() == [8, 17, 26, 35]
    if "mlp" not in settings.get("loss", ""):
        assert count_shown_rows(messages, draw_site(40, 0, 12).drop(columns="y").to_numpy()) == 0


def test_without_a_minimum_count_the_messages_show_rows(tmp_path, messages):
    dmtl.simulate("complete", **write_sites(tmp_path) | {"data": f"{tmp_path},target=y"})
    assert count_shown_rows(messages, draw_site(40, 0, 12).drop(columns="y").to_numpy()) > 0


def test_rows_after_the_last_block_reach_no_message_and_no_later_run(tmp_path, messages):
    def run(last_target):
        out = tmp_path / f"run-{last_target}"
        settings = write_sites(tmp_path / str(last_target), last_target=last_target) | {"targets": "none"}
        result = dmtl.simulate("complete", **settings, rounds=45, out=out)
        return result.models[0], read_models(out)["0"].sent_model

    (model, start), (other_model, other_start) = run(1.5), run(5.5)
    assert not np.allclose(model, other_model)
    assert np.array_equal(messages[:45], messages[45:])
    assert np.array_equal(start, other_start)


def test_a_resumed_stream_has_equal_bits(tmp_path):
    settings = write_sites(tmp_path / "sites")
    dmtl.simulate("complete", **settings, rounds=40, out=tmp_path / "whole")
    dmtl.simulate("complete", **settings, rounds=13, out=tmp_path / "resumed")
    assert command("run", f"--resume={tmp_path / 'resumed'}", "--rounds=40").code == 0
    assert np.array_equal(*(read_models(tmp_path / name)["0"].models for name in ("whole", "resumed")))


def test_a_method_that_keeps_a_sum_is_refused(tmp_path):
    with pytest.raises(dmtl.CompatibilityError, match="changes its message after each row"):
        dmtl.simulate("complete", **write_sites(tmp_path), algorithm="gradient-tracking:step_size=0.01")


def test_a_learner_sends_whole_blocks_and_opens_an_earlier_state(monkeypatch):
    sent, exchange = {0: [], 1: []}, _SharedModel.exchange

    def learn():
        table = draw_site(40, 0, 12)
        with dmtl.join(topology="complete") as peer:
            learner = peer.learner(12)
            learner._shared.messages = sent[peer.rank]
            for y, *x in table.to_numpy():
                learner.partial_fit([x], [y])
        return learner

    def record(group, edges):
        channel = exchange(group, edges)
        group.messages.append(group._vectors[0])
        return channel

    monkeypatch.setattr(_SharedModel, "exchange", record)
    learner = dmtl.spawn(learn, 2)[0]
    assert np.flatnonzero(np.diff(sent[0], axis=0).any(axis=1)).tolist() == [8, 17, 26, 35]
    assert count_shown_rows(sent[0], draw_site(40, 0, 12).drop(columns="y").to_numpy()) == 0
    learner.load_state_dict({key: value for key, value in learner.state_dict().items() if key[0] not in "345"})
    assert np.array_equal(learner._sender.alone, learner._state.alone)


def test_a_rare_class_waits_for_others_of_its_kind_and_holds_up_no_other_row():
    labels = np.zeros(60, int)
    labels[[2, 30, 31]] = 1
    labels[5] = 2
    blocks = divide_into_blocks(np.random.default_rng(0).normal(size=(60, 2)), np.eye(3)[labels], None, 3, 1)
    counts = np.array([np.bincount(labels[rows], minlength=3) for rows in np.split(blocks.order, blocks.ends[:-1])])
    assert sorted(counts[:, 1]) == [0] * 5 + [3]
    assert not counts[:, 2].any()


@pytest.mark.parametrize("to_matrix", [np.array, sparse.csr_array])
def test_a_block_has_more_rows_than_indicators(to_matrix):
    rng = np.random.default_rng(0)
    blocks = divide_into_blocks(to_matrix(1.0 * (rng.random((70, 30)) < 0.5)), rng.normal(size=(70, 1)), None, 3, 1)
    assert blocks.ends.tolist() == [31, 62]


def test_a_block_counts_groups_and_takes_whole_rounds():
    x, y = np.random.default_rng(0).normal(size=(2, 100, 1))
    blocks = divide_into_blocks(x, y, np.arange(100) // 4, 3, 5)
    assert (blocks.ends.tolist(), blocks.rounds.tolist()) == ([35, 65, 100], [6, 12, 19])


def draw_two_clouds(seed, rows=300):
    """The classes are so far apart that a good model leaves about one row of a block within the margin."""
    table = draw_site(rows, seed, features=20)
    return table.assign(y=np.arange(rows) % 2, x1=table.x1 + 4 * (np.arange(rows) % 2) - 2)


def test_the_only_row_of_a_block_with_a_hinge_loss_is_not_sent(tmp_path, messages):
    for site in range(3):
        draw_two_clouds(site).to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},target=y,min_count=3"
    dmtl.simulate("complete", data=data, stream=1, test=0.0, standardise="none", loss="hinge")
    assert count_shown_rows(messages, draw_two_clouds(0).drop(columns="y").to_numpy()) == 0
    assert np.diff(messages, axis=0).any(axis=1).sum() > 10


def test_a_row_with_a_large_residual_holds_the_message_back_also_after_resuming(tmp_path, messages):
    settings = write_sites(tmp_path / "sites", rows=54) | {"targets": "none"}
    table = pd.read_csv(tmp_path / "sites" / "0.csv")
    table.assign(y=table.y + 14 * (table.index == 26)).to_csv(tmp_path / "sites" / "0.csv", index=False)
    dmtl.simulate("complete", **settings, rounds=54, out=tmp_path / "whole")
    changes = np.flatnonzero(np.diff(messages, axis=0).any(axis=1)).tolist()
    assert changes[:2] == [8, 17]
    assert 26 not in changes
    dmtl.simulate("complete", **settings, rounds=30, out=tmp_path / "resumed")
    assert command("run", f"--resume={tmp_path / 'resumed'}", "--rounds=54").code == 0
    first, second = (read_models(tmp_path / name)["0"] for name in ("whole", "resumed"))
    assert np.array_equal(first.sent_model, second.sent_model)


def test_a_target_far_from_zero_holds_no_message_back(tmp_path, messages):
    settings = write_sites(tmp_path) | {"targets": "none"}
    pd.read_csv(tmp_path / "0.csv").eval("y = y + 100").to_csv(tmp_path / "0.csv", index=False)
    dmtl.simulate("complete", **settings)
    assert messages[9].any()


def test_a_gross_outlier_reaches_no_message_and_holds_none_back(tmp_path, messages):
    for target in (200.0, -300.0):
        settings = write_sites(tmp_path / str(target), rows=27, last_target=target) | {"targets": "none"}
        dmtl.simulate("complete", **settings, rounds=28)
    assert np.array_equal(messages[:28], messages[28:])
    assert not np.array_equal(messages[26], messages[27])


@pytest.mark.parametrize(("target", "changes"), [(9.0, [7]), (999.0, [7, 16])])
def test_a_learner_waits_after_a_large_residual_and_skips_an_outlier(target, changes):
    def learn():
        table = draw_site(18, 0, 12)
        table.loc[17, "y"] = target
        with dmtl.join(topology="complete") as peer:
            learner = peer.learner(12)
            sent = [learner.partial_fit([x], [y])._shared.view.model() for y, *x in table.to_numpy()]
            learner.load_state_dict(learner.state_dict())
            return [*sent, learner._shared.view.model()]

    assert np.flatnonzero(np.diff(dmtl.spawn(learn, 2)[0], axis=0).any(axis=1)).tolist() == changes


def test_the_rows_of_one_patient_are_no_cover_for_each_other():
    release = Release(np.zeros(1), np.ones(2))
    sizes = np.array([1.0, 1.0, 0.0, 0.0, 0.0])
    assert release.update(np.ones(1), sizes, None, 3).message == 1
    assert release.update(np.ones(1), sizes, np.array([9, 0, 0, 0, 0, 1, 2, 3]), 3).message == 0


def test_a_block_has_three_rows_for_each_class():
    labels = np.arange(90) // 3 % 10
    blocks = divide_into_blocks(np.random.default_rng(0).normal(size=(90, 2)), np.eye(10)[labels], None, 3, 1)
    assert blocks.ends.tolist() == [30, 60, 90]


@pytest.mark.parametrize("min_count", [1, 3])
def test_a_network_with_a_private_head_learns_numbers_on_a_stream(min_count, tmp_path):
    for site in range(3):
        draw_site(100, site, features=40).eval("y = x1").to_csv(tmp_path / f"{site}.csv", index=False)
    data = f"{tmp_path},target=y,min_count={min_count}"
    result = dmtl.simulate("complete", data=data, stream=1, loss="mlp", private="head")
    assert result.summary().test_rmse.max() < 1.5


@pytest.mark.parametrize(("marked_rows", "is_sent"), [([4], False), ([4, 20], False), ([4, 20, 30], True)])
def test_a_learner_sends_no_coefficient_of_fewer_than_three_rows(marked_rows, is_sent):
    table = draw_site(60).assign(rare=1 * np.isin(np.arange(60), marked_rows))
    with dmtl.join() as peer:
        learner = peer.learner(4)
        sent = np.array([learner.partial_fit([x], [y])._shared.view.model() for y, *x in table.to_numpy()])
    assert sent[29].any()
    assert not sent[:30, 3].any()
    assert sent[:, 3].any() == is_sent


@pytest.mark.parametrize("to_matrix", [np.array, sparse.csr_array])
def test_no_block_has_a_feature_in_one_or_two_rows(to_matrix):
    rng = np.random.default_rng(0)
    x = 1.0 * (rng.random((400, 6)) < [0.5, 0.3, 0.1, 0.1, 0.05, 0.02])
    blocks = divide_into_blocks(to_matrix(x), rng.normal(size=(400, 1)), None, 3, 1)
    assert not {1, 2} & {*np.ravel([x[rows].sum(axis=0) for rows in np.split(blocks.order, blocks.ends[:-1])])}
    assert len(blocks.order) > 380


@pytest.mark.parametrize("is_learner", [False, True])
def test_the_class_of_the_only_new_row_with_a_feature_reaches_no_message(is_learner, tmp_path, messages):
    """Three early rows have the feature too, so it is not rare at the site."""

    def send(label):
        tables = [draw_site(45, site).assign(y=np.arange(45) % 2, rare=0) for site in range(3)]
        tables[0].loc[[1, 2, 3, 25], "rare"] = 1
        tables[0].loc[25, "y"] = label
        if is_learner:
            with dmtl.join() as peer:
                learner = peer.learner(4, [0, 1])
                return [learner.partial_fit([x], [y])._shared.view.model() for y, *x in tables[0].to_numpy()]
        for site, table in enumerate(tables):
            table.to_csv(tmp_path / f"{site}.csv", index=False)
        messages.clear()
        dmtl.simulate("complete", data=f"{tmp_path},target=y,min_count=3", stream=1, test=0.0, standardise="none")
        return [*messages]

    first, second = send(0), send(1)
    assert np.array_equal(first, second)
    assert np.diff(first[26:], axis=0).any()


def test_a_site_whose_stream_completes_no_block_is_told_so(tmp_path):
    settings = write_sites(tmp_path)
    pd.read_csv(tmp_path / "0.csv")[:8].to_csv(tmp_path / "0.csv", index=False)
    said = command("run", "--data", settings["data"], "--stream", "--test=0", f"--out={tmp_path / 'runs' / 'run'}")
    output = " ".join((said.stdout + said.stderr).split())
    assert "'0' sends no model, since its stream completes no block" in output
    assert output.count("completes no block") == 1


def test_a_learner_warns_if_it_completes_no_block():
    with dmtl.join() as peer, pytest.warns(UserWarning, match="first 100 rows complete no block"):
        peer.learner(100).partial_fit(np.eye(100), np.arange(100) / 100)
