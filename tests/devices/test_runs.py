"""Whole runs on a device: what they say and store, their twin, resuming, and MPI ranks."""

from pathlib import Path

import numpy as np
import pytest

from dmtl.core.device.array import to_host
from dmtl.core.device.node import DeviceNode
from dmtl.formats._run_files import choose_files
from dmtl.planner.plan import Plan, plan
from dmtl.results.storage.files import read_events, read_logs
from dmtl.settings.config import parse_config
from dmtl.tasks._torch_model import _allow_recurrent_gradients, make_cudnn_exact
from tests.support.commands import dmtl
from tests.support.deaths import Death, with_deaths
from tests.support.devices import count_traffic, list_untranslated, on_each_device, torch
from tests.support.runs import check_equal, final

pytestmark = pytest.mark.every_case

MODULES = Path(__file__).with_name("modules.py")
RANKS = 5
DIFFUSION = "--algorithm diffusion:step_size=0.3"
ATTACKED = f"{DIFFUSION} --byzantine 1 --attack alie --screen nnm:f=1+trimmed-mean:b=1"
PULL = "--algorithm median-pull:steps=2,step_size=0.01,checks=true,trust_majority=true"


@pytest.fixture(autouse=True)
def keep_models_on_the_device(monkeypatch):
    monkeypatch.setenv("DMTL_ON_DEVICE", "1")


def list_arguments(folder, device, options, module="plain", rounds=4, ranks=RANKS):
    loss = f"torch:module={MODULES}:{module},batch=16,device={device}"
    common = f"--data digits --ranks {ranks} --topology complete --rounds {rounds} --no-baseline"
    return ["run", *common.split(), "--loss", loss, *options.split(), "--out", str(folder)]


def run(*arguments, **options):
    done = dmtl(*list_arguments(*arguments, **options))
    assert done.code == 0, done.stderr
    return " ".join((done.stdout + done.stderr).split())


def read_event(folder, name, rank=0):
    events, _ = read_events(read_logs(choose_files(folder))[rank])
    return [event for event in events if event["event"] == name][-1]


def read_models(folder, ranks=RANKS):
    return np.array([final(folder, rank)["model.x"] for rank in range(ranks)])


def find_honest_rank(folder):
    return next(rank for rank in range(RANKS) if not read_event(folder, "start", rank)["byzantine"])


@on_each_device
def test_an_attacked_run_and_its_twin_stay_on_the_device_and_say_so(tmp_path, monkeypatch, device):
    traffics = []
    for rounds in (2, 6):
        with count_traffic() as traffic:
            said = run(tmp_path / str(rounds), device, f"{ATTACKED} --eval-every {rounds}", rounds=rounds)
        traffics.append(traffic)
    folder = tmp_path / "6"
    start = read_event(folder, "start")
    name = "the CPU" if device == "cpu" else device
    assert f"models and gradients stay on {name}" in said
    assert (start["device"].split()[0], start["model_on_device"]) == (device, True)
    assert not list_untranslated(traffic)
    # Four more rounds of five ranks and of their twins download less than two models.
    assert traffics[1]["bytes_down"] - traffics[0]["bytes_down"] < 2 * 4 * start["parameters"]

    monkeypatch.setenv("DMTL_ON_DEVICE", "0")
    assert f"gradients are computed on {name}" in run(tmp_path / "host", device, ATTACKED, rounds=6)
    assert not read_event(tmp_path / "host", "start")["model_on_device"]
    np.testing.assert_allclose(read_models(folder), read_models(tmp_path / "host"), atol=1e-5)
    ours, hosts = (read_event(path, "end", find_honest_rank(path))["influence"] for path in (folder, tmp_path / "host"))
    assert ours["shift"] == pytest.approx(hosts["shift"], rel=1e-3)


@on_each_device
@pytest.mark.parametrize(
    ("module", "options"),
    [
        ("convolutional", ATTACKED),
        ("with_norm", f"{PULL} --byzantine 1 --attack sign-flip --config silent.toml"),
        ("with_dropout", f"{DIFFUSION} --private 3 --screen step-clipping --link age=1"),
    ],
)
def test_a_resumed_run_has_equal_bits(tmp_path, monkeypatch, module, options, device):
    monkeypatch.chdir(tmp_path)
    Path("silent.toml").write_text('twin = "silent"')
    assert "stay on" in run(tmp_path / "whole", device, options, module, rounds=5)
    run(tmp_path / "resumed", device, options, module, rounds=2)
    done = dmtl("run", "--resume", str(tmp_path / "resumed"), "--rounds", "5")
    assert done.code == 0, done.stderr
    check_equal(tmp_path / "whole", tmp_path / "resumed", RANKS)
    rank = find_honest_rank(tmp_path / "whole")
    whole, resumed = (read_event(tmp_path / name, "end", rank) for name in ("whole", "resumed"))
    assert whole.get("influence") == resumed.get("influence")


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--algorithm exact-diffusion:step_size=0.1", "the method ExactDiffusion"),
        (f"{DIFFUSION} --screen ubar --held-out 0.2", "the screen UBAR"),
        (f"{DIFFUSION} --screen median --byzantine 1 --attack sleeper:inner=hug --no-twin", "the attack Hug"),
        (f"{DIFFUSION} --compressor top-k:share=0.5", "the compressor"),
        (f"{DIFFUSION} --stream 4", "a stream"),
    ],
)
def test_a_run_on_the_host_names_the_cause(tmp_path, options, cause):
    assert f"models stay on the host, because {cause} needs numpy" in run(tmp_path, "cpu", options, rounds=1)


def test_a_simulation_says_that_it_leaves_gpus_unused(tmp_path, monkeypatch):
    monkeypatch.setattr("dmtl.runtime.devices.count_gpus", lambda device: 4)
    assert "A simulation uses one of the 4 GPUs" in run(tmp_path, "cpu", DIFFUSION, rounds=1)


@on_each_device
def test_the_trials_of_the_default_step_size_stay_on_the_device(tmp_path, monkeypatch, device):
    monkeypatch.setattr("dmtl.planner.methods.step_size._TRIAL_STEPS", 20)
    with count_traffic() as traffic:
        assert "stay on" in run(tmp_path, device, "", rounds=1)
    assert not list_untranslated(traffic)
    # On the host, each rank would download 80 gradients in the trials and 20 in the round.
    assert traffic["bytes_down"] < RANKS * 30 * 4 * read_event(tmp_path, "start")["parameters"]


@on_each_device
def test_ranks_start_again_after_a_death_as_they_do_on_the_host(monkeypatch, device):
    loss = f"torch:module={MODULES}:plain,batch=16,device={device}"
    settings = {"data": "digits", "task": loss, "algorithm": "local-tracking:steps=1,step_size=0.1", "rounds": 20}
    run_plan = plan(parse_config(settings | {"topology": "complete"}), ranks=3)
    expected = with_deaths(run_plan, [Death(2, 3)])
    make_node = Plan.node
    monkeypatch.setattr(Plan, "node", lambda self, rank: DeviceNode(make_node(self, rank), device))
    ended = with_deaths(run_plan, [Death(2, 3)])
    assert ended.states[0].model.running.began == expected.states[0].model.running.began
    np.testing.assert_allclose(to_host(ended.states[0].x), expected.states[0].x, atol=1e-5)


@pytest.mark.mpi
@on_each_device
@pytest.mark.parametrize("ranks", [2, pytest.param(5, marks=pytest.mark.release)])
def test_two_mpi_processes_agree_with_the_simulation(tmp_path, mpirun, ranks, device):
    options = f"{DIFFUSION} --byzantine 1 --attack alie --screen median"
    run(tmp_path / "simulated", device, options, ranks=ranks)
    mpirun(2, "-m", "dmtl", *list_arguments(tmp_path / "mpi", device, options, ranks=ranks))
    assert all(read_event(tmp_path / "mpi", "start", rank)["model_on_device"] for rank in range(ranks))
    models, expected = (read_models(tmp_path / name, ranks) for name in ("mpi", "simulated"))
    np.testing.assert_allclose(models, expected, atol=1e-5)
    assert read_event(tmp_path / "mpi", "end", find_honest_rank(tmp_path / "mpi"))["influence"]["shift"] > 0


@pytest.mark.skipif(not hasattr(torch.backends, "fp32_precision"), reason="needs PyTorch 2.9")
@pytest.mark.parametrize(("setting", "precisions"), [("none", ("none", "ieee")), ("tf32", ("tf32",))])
def test_a_module_may_set_the_precision_of_float32(monkeypatch, setting, precisions):
    cudnn = torch.backends.cudnn
    monkeypatch.setattr(torch.backends, "fp32_precision", setting)
    before = cudnn.conv.fp32_precision, cudnn.deterministic
    with make_cudnn_exact():
        assert cudnn.deterministic
        assert cudnn.conv.fp32_precision in precisions
    assert (cudnn.conv.fp32_precision, cudnn.deterministic) == before


def test_cudnn_gets_recurrent_layers_in_training_mode_and_with_dropout_only_if_it_is_wanted():
    layer = torch.nn.LSTM(2, 2, num_layers=2, dropout=0.5)
    for uses_dropout in (False, True, False):
        _allow_recurrent_gradients(layer.train(uses_dropout))
        assert (layer.training, layer.dropout) == (True, 0.5 * uses_dropout)
