"""Learning on a stream: rows in order, scored before they are learnt from, and reported."""

from __future__ import annotations

import json

import numpy as np
import pytest

from dmtl.cli.start import start_run
from dmtl.core.loop import Stop
from dmtl.data.synthetic import Synthetic
from dmtl.formats.host_files import HostFiles
from dmtl.planner.plan import plan
from dmtl.results.storage.checkpoints import Checkpointer, Saved
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.support.runs import unpacked

BASE = {"data": "synthetic:rows=30,features=4", "ranks": 4, "stream": 3, "seed": 2, "algorithm": "local:step_size=0.1"}


def nodes_of(**more):
    made = plan(parse_config({**BASE, **more}))
    return [made.node(rank) for rank in range(made.topology.size)]


def test_without_neighbours_it_is_online_gradient_descent_on_the_rows_in_their_order():
    nodes = nodes_of()
    for node, state in zip(nodes, run_nodes(nodes, 10), strict=True):
        w, rows, loss, error = np.zeros(node.task.dim), node.task.training_rows, 0.0, 0.0
        for first in range(0, rows, 3):
            window = node.task.window(first, first + 3)
            loss += window.surprise(w)[0] * window.training_rows
            error += window.surprise(w)[1] * window.training_rows
            w = w - 0.1 * window.grad(w)
        assert np.array_equal(state.x, w)
        assert state.model.online[:3] == (rows, pytest.approx(loss), pytest.approx(error))


def test_a_rank_without_further_rows_stops_learning_and_repeats_its_message():
    """The partition 'dirichlet' gives ranks different numbers of rows."""
    more = {"data": "digits", "partition": "dirichlet:alpha=0.3", "stream": 20, "topology": "complete"}
    nodes = nodes_of(**more, algorithm="diffusion:step_size=0.1")
    lengths = [-(-node.task.training_rows // 20) for node in nodes]
    short, long = int(np.argmin(lengths)), int(np.argmax(lengths))
    assert lengths[short] + 3 < lengths[long]
    middle = run_nodes(nodes, lengths[short])
    after = run_nodes(nodes, lengths[long], states=middle)
    assert np.array_equal(middle[short].x, after[short].x)
    assert [after[rank].model.online.rows for rank in (short, long)] == [
        nodes[rank].task.training_rows for rank in (short, long)
    ]
    index = nodes[long].view.sources.index(short)
    assert after[long].inbox.age[index] == 0
    assert np.array_equal(after[long].inbox.messages[index, 0], middle[short].model.inner.psi)
    assert np.isnan(nodes[short].algorithm.metrics(after[short].model, after[short].view)["trust"]).all()


def test_a_resumed_run_is_the_whole_run(tmp_path):
    settings = {"algorithm": "laplacian:step_size=0.2/sqrt(t)"}
    whole = run_nodes(nodes_of(**settings), 7)
    Checkpointer(HostFiles(tmp_path, 1), lambda round: round).save(*run_nodes(nodes_of(**settings), 7, stop=Stop(4)))
    nodes = nodes_of(**settings)
    again = run_nodes(nodes, 7, states=[Saved(tmp_path).load(node, 4) for node in nodes])
    for one, other in zip(whole, again, strict=True):
        assert np.array_equal(one.x, other.x)
        assert one.model.online[:3] == other.model.online[:3]
        assert np.array_equal(one.model.online.recent, other.model.online.recent, equal_nan=True)


def test_the_rank_files_have_the_performance(tmp_path):
    raw = {**BASE, "rounds": 7, "out": str(tmp_path / "run")}
    assert start_run(lambda: raw) == 0
    lines = [json.loads(line) for line in (unpacked(tmp_path / "run") / "rank-0001.jsonl").read_text().splitlines()]
    last = next(line for line in reversed(lines) if line["event"] == "round")
    online = run_nodes(nodes_of(), 7)[1].model.online
    assert last["online_rows"] == online.rows
    assert last["online_loss"] == pytest.approx(online.loss)
    assert last["online_error"] == pytest.approx(online.wrong / online.rows)
    assert last["recent_error"] == pytest.approx(np.nanmean(online.recent))


@pytest.mark.parametrize(
    ("task", "limit"), [("logistic", np.log(2)), ("softmax", np.log(2)), ("hinge", 1.0), ("least-squares", None)]
)
def test_rows_are_scored_by_their_loss_without_the_ridge_and_their_error(task, limit):
    """A row is misclassified where its loss is above that of a model of zeros; numbers have their squared error."""
    data = f"synthetic:rows=30,features=4{',classes=2' if limit else ''}"
    plain, ridged = (nodes_of(data=data, task=f"{task}:l2={l2}")[0].task for l2 in (0.0, 0.3))
    w, errors = np.random.default_rng(0).standard_normal(plain.dim), []
    for row in range(12):
        here = plain.window(row, row + 1)
        loss, error = ridged.window(row, row + 1).surprise(w)
        assert loss == pytest.approx(here.loss(w))
        assert error == pytest.approx(2 * loss if limit is None else float(loss > limit))
        errors.append(error)
    assert plain.window(0, 12).surprise(w)[1] == pytest.approx(np.mean(errors))
    assert min(errors) < max(errors)


def test_drifting_tasks_turn_from_one_draw_to_another():
    """Without noise every row is exact for the model of its time; ``truth`` is that of the end."""
    still, turned = (Synthetic(rows=400, features=3, noise=0.0, drift=drift).load(2, 5) for drift in (1e-12, np.pi / 2))
    assert np.allclose(still.y[:400], still.x[:400] @ still.truth[0, :3])
    assert np.allclose(turned.y[399], turned.x[399] @ turned.truth[0, :3])
    first = np.linalg.lstsq(turned.x[:30], turned.y[:30], rcond=None)[0]
    assert np.linalg.norm(first - still.truth[0, :3]) < 0.1 * np.linalg.norm(first)
    assert np.linalg.norm(turned.truth[0, :3] - still.truth[0, :3]) > 0.3 * np.linalg.norm(first)
