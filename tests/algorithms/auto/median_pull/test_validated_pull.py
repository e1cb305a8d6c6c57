"""'auto' on networks: a rank's own rows decide how far it follows its neighbours."""

from dataclasses import dataclass, replace
from functools import cache

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.median_pull.method import MedianPull, choose_share_from_gains
from dmtl.algorithms.auto.median_pull.probe import Probe
from dmtl.algorithms.auto.median_pull.validated_pull import ValidatedPull
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.screens import Average
from dmtl.tasks import MLP
from tests.algorithms.auto.median_pull.test_median_pull import make_sites
from tests.support.commands import dmtl as command
from tests.support.runs import check_equal, unpacked

pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee. 'median-pull' has a defence")


def make_method(strength):
    return MedianPull(strength, steps=6, step_size=0.005, checks=True, hold_out=0.2)


def simulate(graph, sites, strength=1, rounds=12, private="", **settings):
    method = ValidatedPull(make_method(strength), (private,)) if private else make_method(strength)
    return dmtl.simulate(graph, sites, method, rounds=rounds, every=rounds, dtype="float32", force=True, **settings)


@cache
def measure_alone():
    return simulate("ring", make_sites(), strength=0).history["test_error"][-1]


@pytest.mark.filterwarnings("ignore:beyond the guarantee")
@pytest.mark.parametrize("private", ["", "head"])
def test_without_strength_or_without_messages_a_rank_has_the_bits_of_learning_alone_on_all_rows(private):
    sites = [replace(site, settings=MLP("16", batch=16)) for site in make_sites()[:3]]
    alone = dmtl.simulate("ring", sites, "median-pull:strength=0,step_size=0.005,steps=6", rounds=4, dtype="float32")
    weak = simulate("ring", sites, strength=0, rounds=4, private=private)
    unheard = simulate("ring", sites, rounds=4, private=private, byzantine={1: "silent", 2: "nan"})
    assert np.array_equal(weak.models, alone.models)
    assert np.array_equal(unheard.models[0], alone.models[0])


def test_nothing_that_a_rank_sends_to_a_single_neighbour_depends_on_its_held_out_rows():
    @dataclass(frozen=True)
    class Echo(dmtl.Attack):
        rushing = True

        def __call__(self, outbox, inbox, memory, task, view):
            heard.append(inbox.messages.copy())
            return (inbox.messages + outbox) / 2, memory

    site, other = make_sites()[:2]
    x = site.parts.train.x
    is_held_out = np.isin(x[:, 9], site._divide_rows(0.2)[1].parts.train.x[:, 9])
    assert is_held_out.sum() == 12
    changed = replace(site, parts=site.parts._replace(train=site.parts.train._replace(x=x + is_held_out[:, None])))
    heard = []
    models = [simulate("complete", [own, other], rounds=5, byzantine={1: Echo()}).models[0] for own in (site, changed)]
    assert np.array_equal(heard[:5], heard[5:])
    assert not np.array_equal(*models)


@pytest.mark.parametrize("attack", [None, "forge"])
def test_ranks_gain_beside_a_byzantine_fifth(attack):
    run = simulate("complete", make_sites(), byzantine=attack and dict.fromkeys((8, 9), attack))
    assert run.history["test_error"][-1, :8].mean() < 0.85 * measure_alone()[:8].mean()


@pytest.mark.parametrize("attack", ["forge", "sleeper:t0=6,inner=forge"])
def test_ranks_whose_only_neighbour_is_byzantine_do_as_well_as_alone(attack):
    star = nx.star_graph([9, *range(9)])
    run = simulate(star, make_sites(), byzantine={9: attack})
    assert run.history["test_error"][-1, :9].mean() < 1.05 * measure_alone()[:9].mean()


def test_sites_whose_labels_conflict_do_as_well_as_alone():
    together, alone = (simulate("complete", make_sites(3), strength).history["test_error"][-1] for strength in (1, 0))
    assert together.mean() < 1.02 * alone.mean()


def train_by_own_recipes(methods, rounds):
    """Return the states of sites on a complete graph, each with a method of its own."""
    topology = dmtl.plan(dmtl.load({"topology": "complete"}), ranks=len(methods)).topology
    sites = make_sites()
    nodes = [dmtl.Node(topology.view(rank), sites[rank], method, Average()) for rank, method in enumerate(methods)]
    return run_nodes(nodes, rounds)


@pytest.mark.parametrize("has_rows", [False, True])
@pytest.mark.parametrize("recipe", [{"step_size": 0.0005}, {"step_size": 0.015}, {"steps": 1}])
def test_no_group_loses_where_most_sites_have_another_step_size_or_number_of_steps(recipe, has_rows):
    def measure(strength):
        methods = [make_method(strength)] * 2 + [replace(make_method(strength), **recipe)] * 4
        methods = [ValidatedPull(method) if has_rows else replace(method, hold_out=0.0) for method in methods]
        pairs = zip(make_sites(), train_by_own_recipes(methods, 12), strict=False)
        errors = [site.evaluate(state.x)["test_error"] for site, state in pairs]
        return np.array([np.mean(errors[:2]), np.mean(errors[2:])])

    assert (measure(1 if has_rows else 0.65) < 1.05 * measure(0)).all()


def test_following_leaves_no_trace_in_the_network_that_learns_alone():
    together, alone = (train_by_own_recipes([ValidatedPull(make_method(strength))] * 4, 10) for strength in (1, 0))
    assert any(state.model.followed for state in together)
    assert np.array_equal([state.model.alone.w for state in together], [state.x for state in alone])


@pytest.mark.parametrize(
    ("name", "settings"),
    [("auto", "true,step_size=0.015"), ("auto:trust_majority=false", "false,hold_out=0.2,step_size=0.003")],
)
def test_simulate_holds_out_rows_only_if_no_majority_is_trusted(name, settings):
    names = (name, f"median-pull:strength=1,checks=true,trust_majority={settings}")
    assert np.array_equal(*(dmtl.simulate("ring", make_sites()[:3], name, rounds=3).models for name in names))


def test_private_heads_may_differ_in_size_and_a_rank_may_have_a_single_row():
    def make_site(site, classes, rows):
        (x, y), _, (test_x, test_y) = site.parts[:3]
        labels, test_labels = (each.argmax(axis=1).clip(max=classes - 1) for each in (y, test_y))
        return MLP("16").build(Dataset(x[:rows], labels[:rows], x[:0], labels[:0], test_x, test_labels, classes))

    sites = [make_site(site, 7 + 3 * (rank % 2), 60 if rank else 1) for rank, site in enumerate(make_sites()[:5])]
    topology = dmtl.plan(dmtl.load({"topology": "complete"}), ranks=5).topology

    def measure(strength):
        method = ValidatedPull(make_method(strength), ("head",))
        nodes = [dmtl.Node(topology.view(rank), site, method, Average()) for rank, site in enumerate(sites)]
        return np.array(
            [site.evaluate(state.x)["test_error"] for site, state in zip(sites, run_nodes(nodes, 25), strict=True)]
        )

    together, alone = map(measure, (1, 0))
    assert together[0] == alone[0]
    assert together[1:].mean() < alone[1:].mean()


@pytest.mark.parametrize("method", ["auto", "auto --private head", "auto:trust_majority=false --private head"])
def test_a_resumed_run_has_the_bits_of_a_whole_one(tmp_path, method):
    run = f"run -q --data digits --ranks 4 --task mlp:hidden=4,batch=8 --algorithm {method}"
    attacked = [*run.split(), "--byzantine", "3", "--attack", "forge", "--topology", "complete"]
    whole, halves = tmp_path / "whole", tmp_path / "halves"
    assert command(*attacked, "--rounds", "6", "--out", str(whole)).code == 0
    assert command(*attacked, "--rounds", "3", "--out", str(halves)).code == 0
    assert command("run", "-q", "--resume", str(halves), "--rounds", "6").code == 0
    check_equal(whole, halves, 4)


def test_a_checkpoint_from_before_forge_had_a_memory_resumes(tmp_path):
    run = "run -q --data digits --ranks 3 --task mlp:hidden=4 --algorithm median-pull --byzantine 2 --attack forge"
    assert command(*run.split(), "--rounds", "2", "--out", str(tmp_path)).code == 0
    path = unpacked(tmp_path) / "rank-0002.npz"
    with np.load(path) as file:
        earlier = {name: file[name] for name in file if name != "attack.rows"}
        assert len(earlier) < len(file)
    np.savez(path, **earlier)
    assert command("run", "-q", "--resume", str(tmp_path), "--rounds", "3").code == 0


def test_the_share_grows_with_the_evidence_and_one_row_cannot_decide_alone():
    assert [choose_share_from_gains(np.full(rows, 0.1)) for rows in (0, 1, 4, 9)] == pytest.approx([0, 0, 1, 1])
    assert choose_share_from_gains(np.full(2, 0.1)) == pytest.approx((2**0.5 - 0.5) / 2)
    assert choose_share_from_gains(np.full(9, -1e-9)) == 0
    assert choose_share_from_gains(np.full(6, 1e-9), noise=0.1) < 1e-6
    assert choose_share_from_gains(np.array([1.0, -1.0] * 10), credit=0) == 0
    assert choose_share_from_gains(np.array([1e6, *[-1.0] * 5])) == pytest.approx(0.75, abs=1e-4)


def test_the_checks_leave_out_a_copy_and_a_model_that_jumps_but_not_one_that_misses_rounds():
    rng = np.random.default_rng(0)
    models = np.zeros((6, 2000))
    probe = Probe.from_initial_block(models[0], 5, has_checks=True)
    for round in range(7):
        models += rng.standard_normal(2000) + rng.standard_normal((6, 2000))
        sent = models[1:].copy()
        sent[3] = models[0] + 0.3 * rng.standard_normal(2000)
        sent[4] += 2 * rng.standard_normal(2000)
        probe = probe.observe_blocks(models[0], sent, np.array([round % 2 == 0, True, True, True, True])).restart_from(
            models[0]
        )
    assert probe.trust.tolist() == [1, 1, 1, 0, 0]


def test_what_cannot_hold_out_rows_is_refused_with_the_way_out():
    with pytest.raises(ConfigError, match=r"between 0 and 0\.5"):
        dmtl.simulate("ring", make_sites()[:3], "median-pull:hold_out=0.9")
    linear = dmtl.plan(dmtl.Config(), ranks=3)
    with pytest.raises(CompatibilityError, match="Leave out hold_out"):
        dmtl.simulate("ring", [linear.node(rank).task for rank in range(3)], "median-pull:hold_out=0.2")
    with pytest.raises(CompatibilityError, match="leave out --stream"):
        dmtl.plan(
            dmtl.load({"data": "digits", "task": "mlp", "algorithm": "auto:trust_majority=false", "stream": 1}), ranks=3
        )


@pytest.mark.parametrize(
    ("settings", "scale"),
    [
        ({"data": "produc"}, "own"),
        ({"data": "produc", "standardise": "common"}, "common"),
        ({"data": "exam"}, "common"),
    ],
)
def test_networks_take_their_own_scale_where_the_common_one_hides_their_targets(settings, scale):
    plan = dmtl.plan(dmtl.load({"algorithm": "auto", "task": "mlp", "tasks": "0-9", **settings}))
    assert (plan.config.standardise, plan.config.targets) == (scale, scale)
    assert (plan.units(0) == plan.units(1)) == (scale == "common")
