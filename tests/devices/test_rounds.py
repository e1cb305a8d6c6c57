"""Simulated rounds on a device agree with those on the host, and no model crosses between the two."""

import sys
import warnings
from collections import Counter
from functools import cache, partial
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.device import transfers
from dmtl.core.device.array import to_device, to_host
from dmtl.core.device.lockstep import Lockstep
from dmtl.core.device.node import DeviceNode
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import LocalRound
from dmtl.settings.registry import find_component, list_component_names
from dmtl.study._suite import STANDARD_ATTACKS
from dmtl.tasks import CNN, Torch, _joint_gradients
from tests.support.devices import count_traffic, list_untranslated, on_each_device, torch

pytestmark = [pytest.mark.every_case, on_each_device]

MODULES = Path(__file__).with_name("modules.py")
DIFFUSION = "diffusion:step_size=0.3"
PULL = "median-pull:steps=2,step_size=0.01,checks=true"
METHODS = (
    *("local:step_size=0.3", "local:optimizer=adam,steps=2", DIFFUSION, f"{DIFFUSION},momentum=0.5"),
    *(f"{name}:step_size=0.1,steps=2" for name in ("apfl", "ditto", "dpfl", "fedala", "fedavg-gossip", "pfedme")),
    *(f"{name}:step_size=0.1,steps=2" for name in ("fednova-gossip", "fedprox-gossip", "local-tracking")),
    *("scaffold-gossip:step_size=0.1,steps=2", "gt-adam", "local-gossip:steps=2", "local-gossip:steps=2,overlap=true"),
    *("local-gossip:steps=2,correction=0.1", "median-pull:steps=2", PULL, f"{PULL},hold_out=0.2"),
    *(f"{PULL},trust_majority=true,clusters=true", f"{PULL},trust_majority=false,hold_out=0.2"),
)


def list_capable(kind):
    return [name for name in list_component_names(kind) if find_component(kind, name).runs_on_device]


@cache
def make_tasks(device, module="plain", ranks=6, held_out=0, batch=16):
    rng = np.random.default_rng(0)
    centres = rng.normal(size=(10, 64))
    tasks = []
    for _ in range(ranks):
        y = rng.integers(10, size=80 + held_out)
        x = (centres[y] + rng.normal(size=(len(y), 64))).astype(np.float32)
        data = Dataset(x[:60], y[:60], x[80:], y[80:], x[60:80], y[60:80], classes=10)
        tasks.append(Torch(f"{MODULES}:{module}", batch=batch, device=device, l2=1e-3).build(data))
    return tasks


def simulate(tasks, method, rounds=3, graph="complete", **options):
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", module=__name__)  # dmtl warns that so few rounds have not converged.
        return dmtl.simulate(graph, tasks, method, rounds=rounds, dtype="float32", force=True, curves=False, **options)


@pytest.fixture
def compare(monkeypatch):
    """Return a function that simulates on the host and on the device, and returns the transfers of the last round.

    In a round on the device, only the module of transfers may read a tensor.
    """
    traffics = []
    run_round = LocalRound.run_round

    def forbid_reading(patches, name):
        read = getattr(torch.Tensor, name)

        def read_if_allowed(tensor, *arguments, **options):
            caller = sys._getframe(1).f_code.co_filename
            assert caller in (transfers.__file__, str(MODULES)), f"{caller} waits for the device by {name}"
            return read(tensor, *arguments, **options)

        patches.setattr(torch.Tensor, name, read_if_allowed)

    def run_counted_round(self, states):
        if not isinstance(next(iter(self.nodes.values())), DeviceNode):
            return run_round(self, states)
        with monkeypatch.context() as patches, count_traffic() as traffic:
            for name in ("numpy", "item", "cpu", "__array__", "__bool__", "__float__", "__int__"):
                forbid_reading(patches, name)
            states = run_round(self, states)
        traffics.append(traffic)
        return states

    def compare(tasks, method, tolerance=1e-4, **options):
        monkeypatch.setenv("DMTL_ON_DEVICE", "0")
        expected = simulate(tasks, method, **options)
        assert not traffics
        monkeypatch.setenv("DMTL_ON_DEVICE", "1")
        result = simulate(tasks, method, **options)
        assert all(type(state.x) is np.ndarray for state in result.states)
        assert np.linalg.norm(result.models - expected.models) <= tolerance * np.linalg.norm(expected.models)
        assert not list_untranslated(sum(traffics, Counter()))
        last_traffic = traffics[-1]
        traffics.clear()
        return last_traffic

    monkeypatch.setattr(LocalRound, "run_round", run_counted_round)
    return compare


def count_model_bytes(tasks):
    """Return what a round of single gradients downloads if the models are on the host."""
    return 4 * sum(task.dim for task in tasks)


def test_every_method_that_declares_it_is_tried(device):
    assert {method.partition(":")[0] for method in METHODS} == set(list_capable("algorithm"))


@pytest.mark.parametrize("method", METHODS)
def test_a_method(compare, method, device):
    tasks = make_tasks(device, held_out=10 if method.startswith("dpfl") else 0)
    traffic = compare(tasks, method, tolerance=1e-3)
    # These two download predictions or losses for some rows, however large the model is.
    assert traffic["bytes_down"] < count_model_bytes(tasks) * (1.1 if method.startswith(("median", "dpfl")) else 0.02)


@pytest.mark.parametrize("attack", [*list_capable("attack"), "backdoor:paced=true", "forge:aim=mislead"])
def test_an_attack(compare, attack, device):
    tasks = make_tasks(device)
    attack = {"sleeper": "sleeper:t0=1", "stale": "stale:s=1"}.get(attack, attack)
    traffic = compare(tasks, DIFFUSION, screen="median", byzantine={1: attack, 2: attack})
    assert traffic["bytes_down"] < 4 * tasks[0].dim


def test_the_standard_attacks_are_among_them(compare, device):
    names = {attack.partition(":")[0] for attack in STANDARD_ATTACKS}
    assert names - set(list_capable("attack")) == {"label-flip", "noise-features"}  # These change the rows.
    compare(make_tasks(device), f"{PULL},trust_majority=true", tolerance=1e-2, byzantine={0: "forge:aim=pull"})


@pytest.mark.parametrize(
    "options",
    [
        {"link": "drop=0.3"},
        {"link": "age=1"},
        {"time_varying": "matching"},
        {"stop": "stalled=2", "rounds": 8},
        {"screen": "auto", "byzantine": {0: "alie"}},
    ],
    ids=str,
)
def test_other_settings(compare, options, device):
    tasks = make_tasks(device)
    assert compare(tasks, DIFFUSION, **options)["bytes_down"] < 0.3 * count_model_bytes(tasks)


def test_the_default_method_with_held_out_rows(compare, device):
    compare(make_tasks(device, held_out=10), f"{PULL},trust_majority=true,clusters=true", tolerance=1e-3)


@pytest.mark.parametrize("screen", ["average", "median", "nnm:f=1+trimmed-mean:b=1"])
def test_the_waits_of_a_round_do_not_grow_with_the_ranks(compare, screen, device):
    for ranks in (5, 20):
        traffic = compare(make_tasks(device, ranks=ranks), DIFFUSION, screen=screen, graph="random-regular:d=4")
        assert traffic["waits"] <= 5


@pytest.mark.parametrize(
    ("module", "is_joint"),
    [
        *[(module, True) for module in ("plain", "with_norm", "partly_frozen", "convolutional", "Unused")],
        *[(module, False) for module in ("with_dropout", "branching", "capped", "Flattening")],
    ],
)
def test_ranks_share_a_pass_for_their_gradients_if_the_module_allows_it(compare, monkeypatch, module, is_joint, device):
    counts = []
    compute = _joint_gradients._compute_in_one_pass

    def count_ranks(module, requests):
        counts.append(len(requests))
        return compute(module, requests)

    monkeypatch.setattr(_joint_gradients, "_compute_in_one_pass", count_ranks)
    compare(make_tasks(device, module), DIFFUSION)
    assert counts.count(6) == 3 * is_joint


@pytest.mark.parametrize("shape", ["8x8", "4x4x4", "1x8x8"])
def test_the_built_in_network_shares_its_passes(monkeypatch, shape, device):
    rng = np.random.default_rng(0)
    x, y = rng.normal(size=(8, 64)).astype(np.float32), np.arange(8) % 2
    task = CNN(shape=shape, device=device).build(Dataset(x, y, x[:0], y[:0], x, y, classes=2))
    w = task.start(rng)
    expected = task.grad(w)
    monkeypatch.setattr(task.network, "gradient", None)
    for gradient in Lockstep().run([partial(task.grad, to_device(w, device))] * 2, 0):
        np.testing.assert_allclose(to_host(gradient), expected, atol=1e-5)


def test_a_layer_that_assigns_its_weight_is_trained(device):
    plain, capped = (simulate(make_tasks(device, module), DIFFUSION).models for module in ("plain", "capped"))
    np.testing.assert_allclose(capped, plain, atol=1e-5)


@pytest.mark.parametrize("batch", [0, 16])
def test_a_recurrent_layer_is_trained(batch, device):
    tasks = make_tasks(device, "Flattening", batch=batch)
    start, end = (simulate(tasks, DIFFUSION, rounds).models[0] for rounds in (1, 6))
    assert np.mean(start != end) > 0.99
    if not batch:  # Without dropout, all devices agree.
        expected = simulate(make_tasks("cpu", "Recurrent", batch=0), DIFFUSION, 6).models[0]
        np.testing.assert_allclose(end, expected, atol=1e-5)


def test_a_diverging_rank_is_named(monkeypatch, device):
    monkeypatch.setenv("DMTL_ON_DEVICE", "1")
    with pytest.raises(dmtl.DivergedError, match="rank 0"):
        simulate(make_tasks(device), "diffusion:step_size=1e30")
