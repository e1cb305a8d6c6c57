"""Programs for the first release get what their successors get, and a warning that names the successor."""

from __future__ import annotations

import copy
import json
import pickle
import sys
from contextlib import contextmanager

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.core.loop import Stop
from dmtl.core.task import PlainTask, Proximable, Smooth
from dmtl.core.types import ProtocolAttack
from dmtl.experiment.specs import describe_as_spec, make_from_spec, parse_spec
from dmtl.runtime.simulated import run_nodes
from dmtl.screens import Average, Balance
from tests.releases import former_components
from tests.support.commands import dmtl as command

FORMER = "tests.releases.former_components"
SMALL = {"data": "synthetic:rows=20,features=3", "ranks": 4, "rounds": 8, "topology": "ring"}
FLAGS = [word for key, value in SMALL.items() for word in (f"--{key}", str(value))]


@contextmanager
def warned(*successors):
    with pytest.warns(DeprecationWarning, match="is deprecated. Use ") as caught:
        yield
    advice = " ".join(str(warning.message).partition("Use ")[2] for warning in caught)
    assert all(successor in advice for successor in successors), advice


def nodes(**settings):
    plan = dmtl.plan(dmtl.load({**SMALL, **settings}))
    return [plan.node(rank) for rank in range(4)]


def models(states):
    return np.array([state.x for state in states]).tolist()


def reached(**settings):
    return models(run_nodes(nodes(**settings), 8))


class Alone:
    def __init__(self, node):
        self.box = node.mailbox()

    def send(self, outbox):
        self.box.post(outbox)

    def receive(self):
        self.box.clear()
        return self.box.open()


def test_simulate_takes_nodes_with_a_callback_states_and_a_horizon():
    network, seen = nodes(), []
    with warned("dmtl.simulate(graph, tasks, algorithm)"):
        half = dmtl.simulate(network, 8, lambda r, state, inbox: seen.append((r, inbox.age[0])), 4, None, Stop(4))
        whole = dmtl.simulate(nodes=network, rounds=8, states=half)
    assert seen == [(rank, age) for age in (-1, 0) for rank in range(4)]
    assert models(whole) == reached()


def test_the_functions_of_the_package_can_be_sent_to_other_processes():
    for function in (dmtl.simulate, dmtl.run, dmtl.load, dmtl.plan):
        assert pickle.loads(pickle.dumps(function)) is function


def test_run_tells_callbacks_apart_by_their_parameters():
    node, former, present = nodes()[0], [], []
    with warned("record(state)", "'stop'"):
        dmtl.run(node, Alone(node), 8, lambda state, inbox: former.append(inbox is state.inbox), horizon=Stop(2))
    dmtl.run(node, Alone(node), 2, lambda state, mark="mine": present.append(mark))
    assert (former, present) == ([True] * 3, ["mine"] * 3)


def test_a_loop_of_the_former_steps_reaches_the_model_of_run():
    node = nodes(compressor="float32")[0]
    exchange, state = Alone(node), node.start()
    with warned("Node.send", "Outbox.common", "NodeState.status", "Node.message_bytes"):
        for _ in range(3):
            outbox, state = node.speak(state, state.inbox)
            exchange.send(dmtl.Outbox(own=outbox.own, edges=outbox.edges))
            inbox, state = node.opened(state, exchange.receive())
            inbox, state = node.hear(state, inbox)
            state = node.step(state, inbox)
        assert (state.why, node.weight) == (None, 16)
    assert state.x.tolist() == dmtl.run(node, Alone(node), 3).x.tolist()


def test_nodes_are_made_by_hand_of_plain_components_with_the_former_arguments():
    settings = {"algorithm": f"{FORMER}:Descent", "task": "least-squares:bias=false"}
    plan = dmtl.plan(dmtl.load({**SMALL, **settings, "link": "drop=0.3"}))
    parts = [(plan.topology.view(rank), former_components.Able(plan.dataset(rank))) for rank in range(4)]
    with warned("channel=", "dmtl.core.types.Algorithm", "Smooth"):
        made = [
            dmtl.Node(
                *part, former_components.Descent(), Average(), None, "float64", (), ageing=plan.conditions.find_age
            )
            for part in parts
        ]
    assert isinstance(made[0].task, Smooth)
    assert models(run_nodes(made, 8)) == models(run_nodes([plan.node(rank) for rank in range(4)], 8))
    assert models(run_nodes(made, 8)) != reached(**settings)


def test_former_keywords_and_members_of_settings_plans_and_topologies():
    with warned("'source'", "Plan.byzantine", "'weights'", "standardise='none'"):
        plan = dmtl.plan(dmtl.load(raw={**SMALL, "byzantine": [{"ranks": [1], "attack": "sign-flip"}]}))
        assert plan.lies is plan.byzantine
        assert dmtl.Topology(nx.path_graph(2), matrix=np.eye(2)).view(0).weights.tolist() == [1, 0]
        raw = dmtl.plan(dmtl.Config(data=plan.config.data, ranks=4, standardise=False))
    assert raw.config.standardise == "none"


@pytest.mark.parametrize("task", ["Able", "AbleSettings"])
@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "diffusion"},
        {"algorithm": "pdmm"},
        {"algorithm": "shared-subspace"},
        {"algorithm": "mocha"},
        {"algorithm": "fedem"},
        {"algorithm": "diffusion", "screen": "gate-cap-anchor"},
        {"algorithm": "diffusion", "screen": "loss-weighted"},
        {"algorithm": "diffusion:step_size=0.1", "stream": 2},
    ],
    ids=lambda settings: " ".join(map(str, settings.values())),
)
def test_a_plain_task_with_the_members_of_a_built_in_one_reaches_its_models(task, settings):
    with warned("Proximable", "Smooth"):
        found = reached(**settings, task=f"{FORMER}:{task}")
    np.testing.assert_allclose(found, reached(**settings, task="least-squares:bias=false"), rtol=1e-9)


def test_members_of_another_form_are_no_abilities_and_an_able_task_can_be_copied():
    task = nodes(task=f"{FORMER}:Dated", algorithm="local:step_size=0.1")[0].task
    assert type(task) is PlainTask
    with warned("Proximable"):
        able = copy.copy(nodes(task=f"{FORMER}:Able")[0].task)
    assert isinstance(able, Proximable)


@pytest.mark.filterwarnings("ignore::dmtl.legacy.FormerInterfaceWarning")
def test_capabilities_are_found_by_members_and_can_be_inherited():
    from dmtl import capabilities, types

    class Mine(former_components.Bare, types.Task, capabilities.Smooth):
        smoothness = 2.0

    plan = dmtl.plan(dmtl.load(SMALL))
    assert isinstance(plan.node(0).task, capabilities.Proximable)
    assert not isinstance(former_components.Bare(plan.dataset(0)), capabilities.Proximable)
    node = dmtl.Node(plan.topology.view(0), Mine(plan.dataset(0)), plan.algorithm, plan.screen)
    assert isinstance(node.task, Smooth)
    assert node.task.smoothness == 2


@pytest.mark.parametrize(("method", "successor"), [("Refusing", "Mix.reject"), ("Replacing", "Mix.use")])
def test_a_method_that_turns_all_messages_away_learns_alone(method, successor):
    with warned(successor):
        found = reached(algorithm=f"{FORMER}:{method}")
    for node, model in zip(nodes(), found, strict=True):
        x = np.zeros(4)
        for _ in range(8):
            x = x - 0.1 * node.task.grad(x)
        np.testing.assert_allclose(model, x, rtol=1e-12)


def test_a_method_ends_and_reports_by_its_former_members():
    with warned("done", "metrics", "consensus", "on_graph"):
        network, charted = nodes(algorithm=f"{FORMER}:Short"), nodes(algorithm=f"{FORMER}:UntilAllHaveHeard")
    method, state = network[0].algorithm, run_nodes(network, 8)[0]
    assert (state.view.round, method.optimality_gap(state.model), method.consensus) == (3, 0.25, True)
    assert method.metrics(state.model, state.view) == {"counted": 3}
    assert describe_as_spec("algorithm", method) == {"name": f"{FORMER}:Short"}
    assert run_nodes(charted, 8)[0].view.round == 2


def test_a_screen_gives_reasons_and_it_and_an_attack_are_told_the_byzantine_ranks():
    byzantine = [{"ranks": [1, 2], "attack": f"{FORMER}:Counting"}]
    with warned("Mixed(status=)", "needs_byzantine", "Omniscient", "Knowledge.byzantine"):
        state = run_nodes(nodes(screen=f"{FORMER}:Deaf", byzantine=byzantine), 1)[0]
    assert (state.status.tolist(), state.view.colluders) == ([4, 4], (1, 2))
    assert state.inbox.messages[0].tolist() == [[2.0] * 4]


def test_an_attack_on_the_protocol():
    with warned("transmit", "ProtocolAttack"):
        attack = make_from_spec("attack", parse_spec(f"{FORMER}:Twice", "attack"))
    assert isinstance(attack, ProtocolAttack)
    assert (attack.breaks_off, list(attack.transmit("message"))) == (True, ["message"] * 2)


def test_horizon_is_stop():
    with warned("'stop'"):
        assert Balance(1.0, horizon=5) == Balance(1.0, stop=5)
        for name in ("balance", "sketch-guard"):
            assert make_from_spec("screen", parse_spec(f"{name}:1,horizon=5", "screen")).stop == 5
    with pytest.raises(dmtl.ConfigError, match="horizon"):
        make_from_spec("screen", parse_spec("balance:1,horizon=5,stop=6", "screen"))


def test_fedspd_merges_its_clusters_and_then_descends_alone():
    with warned("'local_steps'"):
        network = nodes(algorithm="fedspd:step_size=0.1,merge_from=5")
    before = run_nodes(network, 5)
    assert models(before) == models(run_nodes(nodes(algorithm="fedspd:step_size=0.1,local_steps=0"), 5))
    for node, state, after in zip(network, before, run_nodes(network, 6, states=before), strict=True):
        np.testing.assert_allclose(after.x, state.x - 0.1 * node.task.grad(state.x), rtol=1e-12)


def test_former_flags_of_slurm_give_the_script_of_their_successors():
    job = ("slurm", "--nodes", "1", "--ranks", "4")
    former = command(*job, "--venv", sys.prefix, "--checkpoint-every", "3", "--", *FLAGS)
    present = command(*job, "--env", sys.prefix, "--", *FLAGS, "--checkpoint-every", "3")
    assert "#SBATCH" in present.stdout
    assert former.stdout == present.stdout
    assert "dmtl: warning: --venv is deprecated. Use --env." in former.stderr


def test_json_has_its_former_keys(tmp_path):
    settings = (*FLAGS, "--byzantine", "1", "--attack", "nan")
    runs = [str(tmp_path / screen) for screen in ("average", "median")]
    for screen, run in zip(("average", "median"), runs, strict=True):
        assert command("run", "-q", "--out", run, "--screen", screen, *settings).code == 0
    report = json.loads(command("report", "--json", *runs).stdout)
    run = report["runs"][0]
    assert (run["liars"], run["trust_liars"], run["refused"]) == (1, 0, run["rejected"])
    assert run["verdicts"]["liars"] == {"rejected: garbage": run["refused"]}
    assert report["grid"]["price"] == report["grid"]["cost_without_attack"]
    lines = [line for file in (tmp_path / "average").glob("*.jsonl") for line in file.read_text().splitlines() if line]
    events = [event for event in map(json.loads, lines) if event["event"] == "round"]
    assert {event["refused"] for event in events} == {0, 1}
    assert all(event["refused"] == event["verdicts"].count("rejected: garbage") for event in events)
    check = json.loads(command("check", "--json", *settings).stdout)
    assert sorted(rank["liars"] for rank in check["screen against liars"]["liars_among_neighbours"]) == [0, 1, 1]
    assert check["screen against liars"]["holds"] is False
    assert check["traffic"]["per_edge_and_round"] == 32
