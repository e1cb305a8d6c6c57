"""Attacks on models act on the methods that seal or sign what they send."""

from dataclasses import dataclass

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes.records import HEADER_LENGTH
from dmtl.algorithms.regularised._screened.rounds import Screened
from dmtl.planner.checked_run import find_powerless_attackers
from dmtl.planner.defence import false_models
from dmtl.settings.registry import list_component_names
from tests.support.mixed import LOSSES, build, draw_rows, run

PENALTY = "trace-norm:screened=true"
RECORDS = "empirical-bayes:sealed=true"
IDLE_ATTACKS = {"extreme", "nan", "omit", "silent", "sleeper", "stale"}
IDLE_ATTACKS |= {"flood", "mute", "oversize", "side-channel", "truncate", "wrong-type"}


@dataclass(frozen=True)
class Own(dmtl.Attack):
    change: float = 1.0
    vector: int = 0

    def __call__(self, outbox, inbox, memory, task, view):
        messages = outbox.copy()
        messages[:, self.vector] += self.change
        return messages, memory


def plan(method="mixed-model", **settings):
    common = {"data": "synthetic:rows=20,features=3", "ranks": 8, "topology": "complete", "byzantine": "0,1"}
    return dmtl.plan(dmtl.load(common | {"algorithm": method} | settings))


def read_lie(planned, rank):
    """Return the model that the rank's sealed summary supports, or its local model if the summary is true."""
    planned.settle()
    task = planned.algorithm.session.own_tasks[rank]
    (sealed,) = planned.algorithm.session.first_summaries[rank]
    is_true = np.array_equal(sealed.linear, task.first_summary.linear)
    return task.alone if is_true else np.linalg.solve(sealed.curvature, sealed.linear)


@pytest.mark.parametrize("attack", [*list_component_names("attack"), "sleeper:t0=0", "extreme:kind=denormal"])
def test_every_attack_seals_a_lie_or_is_announced_as_idle(attack):
    planned = plan(attack=attack)
    is_true = np.array_equal(read_lie(planned, 0), planned.algorithm.session.own_tasks[0].alone)
    assert is_true == bool(find_powerless_attackers(planned)) == (attack in IDLE_ATTACKS)
    assert ("no way to act" in str(planned.warnings)) == (attack in IDLE_ATTACKS - {"silent"})


def test_the_lie_is_the_message_to_the_first_honest_neighbour():
    planned = plan(attack="drag:r=0.5,target=4")
    assert read_lie(planned, 0) == pytest.approx(planned.algorithm.session.own_tasks[2].alone / 2 + 2)
    planned = plan(attack="two-faced")
    shifts = [read_lie(planned, rank) - planned.algorithm.session.own_tasks[rank].alone for rank in (0, 1)]
    assert shifts[0] @ shifts[1] > 0


@pytest.mark.parametrize("loss", LOSSES)
def test_the_lie_lasts_through_all_passes_whoever_relays(loss):
    tasks = build(draw_rows(5, rows=60, features=2, loss=loss), loss)
    results = [
        run(tasks, "complete", f"mixed-model:flooding={relay}", byzantine={4: "gaussian:5"})
        for relay in ("ranks", "processes")
    ]
    np.testing.assert_array_equal(results[0].models, results[1].models)
    inference = results[0].states[0].model.inference
    assert inference.rows[4] == 60
    assert inference.task_weights[4] < 0.2 * run(tasks).states[0].model.inference.task_weights[4]


def test_a_screened_penalty_receives_the_false_model_in_every_pass(monkeypatch):
    received = []
    end_pass = Screened._end_pass

    def record(self, state, passes, task, view):
        if view.rank == 0:
            received.append(state.latest[4])
        return end_pass(self, state, passes, task, view)

    monkeypatch.setattr(Screened, "_end_pass", record)
    run(build(draw_rows(5)), "complete", PENALTY, byzantine={4: "constant:value=2"})
    np.testing.assert_allclose(received, [[[2] * 4, [0] * 4]] * 4)


def test_sealed_records_hold_the_false_model_in_every_edition():
    result = run(build(draw_rows(4)), "complete", RECORDS, byzantine={3: "constant:value=2"})
    store = result.states[0].model.store
    records = store.records[store.origins == 3]
    assert records[:, 1].tolist() == [0, 2]
    np.testing.assert_allclose(records[:, HEADER_LENGTH:][:, :4], 2)
    assert (result.states[0].inbox.messages[2, 0] == 2).all(), "the unsigned vectors are attacked too"


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("method", ["mixed-model", PENALTY, RECORDS])
def test_the_largest_valid_lie_leaves_the_models_moderate(method):
    result = run(build(draw_rows(5)), "complete", method, byzantine={4: "extreme:kind=cap"})
    assert np.abs(result.models[:4]).max() < 10


@pytest.mark.parametrize("method", ["mixed-model", PENALTY])
@pytest.mark.parametrize("attack", [Own(), Own(0.0), Own(np.inf), Own(vector=1)], ids=str)
def test_a_users_attack_has_no_way_to_act_only_without_a_valid_false_model(method, attack):
    result = run(build(draw_rows(5)), "complete", method, byzantine={4: attack})
    assert (result.defence.verdict == "no way to act") == (attack != Own())


@pytest.mark.parametrize("method", ["mixed-model", PENALTY, RECORDS])
def test_only_attackers_and_their_neighbours_disclose_models(method, monkeypatch):
    senders = []

    def gather(planned, topic, compute, kind):
        payloads = [*map(compute, range(8))]
        senders.append([rank for rank, payload in enumerate(payloads) if payload])
        return payloads

    monkeypatch.setattr(false_models, "gather_facts", gather)
    plan(method, byzantine=0).settle()
    plan(method, topology="ring", attack="ipm").settle()
    assert senders == [[0, 1, 2, 7], [0, 1]]


@pytest.mark.parametrize("rows", [5, 12])
def test_a_summary_of_few_rows_keeps_nothing_of_the_true_model(rows):
    planned = plan(attack="constant:value=2", data=f"synthetic:rows={rows},features=8")
    planned.settle()
    (sealed,) = planned.algorithm.session.first_summaries[0]
    np.testing.assert_allclose(sealed.linear, 2 * sealed.curvature.sum(axis=1))


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
def test_a_sealed_lie_is_not_called_rejected():
    settings = {"data": "exam", "tasks": "0-9", "test": 0.8, "byzantine": [0, 1], "attack": "sign-flip"}
    defence = dmtl.simulate("random-regular:d=6", algorithm=RECORDS, **settings).defence
    assert (defence.verdict, defence.ranks[0].weight, defence.ranks[1].weight) == ("bounded", 0, 0)
    assert "was rejected" not in defence.sentence


def test_a_site_below_its_min_count_shows_no_model_to_an_attacker(tmp_path, monkeypatch):
    for site, rows in enumerate([40, 40, 40, 40, 8]):
        table = np.random.default_rng(site).normal(size=(rows, 2)).cumsum(axis=1)
        np.savetxt(tmp_path / f"site{site}.csv", table, delimiter=",", header="x,y", comments="")
    heard = set()
    monkeypatch.setattr(false_models, "_call_attack", lambda plan, rank, attack, models, size: heard.update(models))
    plan(PENALTY, data=f"file:{tmp_path},target=y,min_count=10", ranks=5, byzantine=[0], attack="alie").settle()
    assert heard == {0, 1, 2, 3}
