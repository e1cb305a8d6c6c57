"""A user's loop screens on its device, and gets the models of the host."""

import copy
import threading
from contextlib import nullcontext
from functools import partial

import numpy as np
import pytest

import dmtl
from dmtl.peer._exchange import device as device_mailbox
from tests.support.devices import count_traffic, list_untranslated, needs_gpu, on_each_device, torch

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

RANKS = 4
EVERY_RANK = range(RANKS)
SIZE = 100 * 140 + 140 + 140 + 1


@pytest.fixture
def spawn(monkeypatch):
    """Return a function that runs a loop with some ranks on the device. A model has ten chunks in three windows."""
    monkeypatch.setattr("dmtl.peer._exchange.channels.CHUNK_LENGTH", 1500)
    monkeypatch.setattr("dmtl.algorithms.auto.median_pull.probe.BLOCK_LENGTH", 1500)

    def run(loop, on_device, **options):
        names = [f"dmtl rank {rank}" for rank in on_device]
        monkeypatch.setattr(
            "dmtl.peer._tensors.arrays.is_device_wanted", lambda _: threading.current_thread().name in names
        )
        return dmtl.spawn(loop, ranks=RANKS, **options)

    return run


def train(device, way="model", method="average", dtype=torch.float32, rounds=range(4), saved=None, context=nullcontext):
    """Return a rank's weights, its trust, and what it needs to resume."""
    with dmtl.join(method=method) as peer:
        torch.manual_seed(0)
        layers = torch.nn.Linear(100, 140), torch.nn.Tanh(), torch.nn.Linear(140, 1)
        model = torch.nn.Sequential(*layers).to(device, dtype)
        model[0].weight.data = model[0].weight.data.T.contiguous().T  # As in the format channels_last.
        optimizer = torch.optim.SGD(model.parameters(), 0.05)
        if saved:
            model.load_state_dict(saved[peer.rank][2])
            peer.load_state_dict(saved[peer.rank][3])
        if way == "optimizer":
            peer.optimizer(optimizer, every=1, model=model)
        elif method != "average" and not saved:
            peer.average(model)
        for round in rounds:
            rows = torch.randn(64, 100, generator=torch.Generator().manual_seed(RANKS * round + peer.rank))
            rows = rows.to(device, dtype)
            optimizer.zero_grad()
            (model(rows) - rows[:, :1]).square().mean().backward()
            with context():
                if way == "gradient":
                    peer.average(model, kind="gradient")
                elif way == "named gradient":
                    peer.average({"model": [weight.grad for weight in model.parameters()]}, kind="gradient")
            optimizer.step()
            with context():
                if way == "in turn" and round % 2:
                    peer.begin(model)
                    peer.finish(model)
                elif way in ("model", "in turn"):
                    peer.average(model, weight=1 + peer.rank)
        state = peer.state_dict()
    weights = torch.cat([weight.detach().flatten() for weight in model.parameters()]).double().cpu().numpy()
    return weights, list(peer.trust.values()), copy.deepcopy(model.state_dict()), state


def stack(results, field=0):
    return np.array([result[field] for result in results])


CASES = {
    "average": ({}, {}),
    "median": ({}, {"screen": "median"}),
    "auto": ({}, {"screen": "auto"}),
    "ring": ({"dtype": torch.float64}, {"screen": "auto", "topology": "ring"}),
    "alie": ({}, {"screen": "nnm+trimmed-mean", "byzantine": [3], "attack": "alie"}),
    "nan": ({}, {"screen": "median", "byzantine": [3], "attack": "nan"}),
    "silent": ({}, {"byzantine": [3], "attack": "silent"}),
    "gradient": ({"way": "gradient"}, {"screen": "auto"}),
    "named gradient": ({"way": "named gradient"}, {"screen": "median"}),
    "optimizer": ({"way": "optimizer"}, {"screen": "median"}),
    "in turn": ({"way": "in turn"}, {"screen": "auto"}),
    "tracking": ({"way": "optimizer", "method": "local-tracking"}, {"screen": "median"}),
    "pull": ({"method": "auto"}, {}),
    "screened pull": ({"method": "auto"}, {"screen": "median"}),
    "attacked pull": ({"method": "auto"}, {"byzantine": [3], "attack": "nan"}),
}


@on_each_device
@pytest.mark.parametrize("case", CASES)
def test_ranks_on_the_device_and_on_the_host_are_neighbours_and_get_the_same_models(spawn, device, case):
    loop, options = CASES[case]
    expected = spawn(partial(train, device, **loop), (), **options)
    with count_traffic() as traffic:
        results = spawn(partial(train, device, **loop), (0, 2), **options)
    assert traffic["bytes_up"] >= 2 * 2 * 2 * 4 * SIZE
    assert not list_untranslated(traffic)
    np.testing.assert_allclose(stack(results)[:3], stack(expected)[:3], atol=2e-6)
    np.testing.assert_allclose(stack(results, 1)[:3], stack(expected, 1)[:3], atol=0.02)
    assert stack(results, 1).any()


@on_each_device
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16], ids=str)
@pytest.mark.parametrize("case", ["median", "pull"])
def test_a_model_of_16_bits_is_copied_in_16_bits(spawn, device, dtype, case):
    loop, options = CASES[case]
    expected = spawn(partial(train, device, dtype=dtype, **loop), (), **options)
    with count_traffic() as traffic:
        results = spawn(partial(train, device, dtype=dtype, **loop), (0, 2), **options)
    if case == "median":
        assert traffic["bytes_up"] == pytest.approx(2 * 4 * 3 * 2 * SIZE, rel=0.01)
        np.testing.assert_array_equal(stack(results), stack(expected))
    assert np.abs(stack(results) - stack(expected)).mean() < 1e-5


@on_each_device
@pytest.mark.parametrize("screen", ["median", "auto"])
def test_an_exchange_copies_each_message_once_through_the_same_pinned_buffers(spawn, device, screen, monkeypatch):
    allocate = device_mailbox._allocate
    pinned = []

    def record(*arguments, is_pinned=False):
        tensor = allocate(*arguments, is_pinned)
        if is_pinned:
            pinned.append(tensor)
        return tensor

    monkeypatch.setattr(device_mailbox, "_allocate", record)
    with count_traffic() as earlier:
        spawn(partial(train, device, rounds=range(2)), [0], screen=screen)
    with count_traffic() as later:
        spawn(partial(train, device, rounds=range(3)), [0], screen=screen)
    assert len(pinned) == 2 * 2
    assert all(tensor.is_pinned() for tensor in pinned if device != "cpu")
    assert later["bytes_down"] - earlier["bytes_down"] == pytest.approx(4 * SIZE, rel=0.02)
    assert later["bytes_up"] - earlier["bytes_up"] == pytest.approx(3 * 4 * SIZE, rel=0.02)
    assert later["waits"] - earlier["waits"] <= 7


@on_each_device
@pytest.mark.parametrize("case", ["auto", "gradient", "pull"])
def test_a_loop_on_the_device_resumes_with_equal_bits(spawn, device, case):
    loop, options = CASES[case]
    run = partial(spawn, on_device=EVERY_RANK, **options)
    saved = run(partial(train, device, rounds=range(2), **loop))
    resumed = run(partial(train, device, rounds=range(2, 4), saved=saved, **loop))
    np.testing.assert_array_equal(stack(resumed), stack(run(partial(train, device, **loop))))


@on_each_device
@pytest.mark.parametrize("case", ["median", "auto", "gradient", "pull"])
def test_a_rank_whose_buffers_no_longer_fit_goes_on_on_the_host(spawn, device, case, monkeypatch, caplog):
    loop, options = CASES[case]
    expected = spawn(partial(train, device, **loop), (), **options)
    allocate = device_mailbox._allocate
    allocations = []

    def run_out(*arguments, **options):
        allocations.append(arguments)
        if len(allocations) > 6:
            raise torch.cuda.OutOfMemoryError
        return allocate(*arguments, **options)

    monkeypatch.setattr(device_mailbox, "_allocate", run_out)
    np.testing.assert_allclose(stack(spawn(partial(train, device, **loop), [1], **options)), stack(expected), atol=2e-6)
    assert len(allocations) == 7
    assert caplog.text.count("rank 1 screens on the processor") == 1


@on_each_device
@pytest.mark.parametrize(
    ("options", "cause"),
    [({"screen": lambda rows: np.median(rows, 0)}, "its screen"), ({"link": "drop=0.2"}, "its links")],
)
def test_a_loop_that_needs_the_host_says_why(spawn, device, options, cause, caplog):
    with count_traffic() as traffic:
        spawn(partial(train, device, rounds=range(2)), EVERY_RANK, **options)
    assert not traffic
    assert caplog.text.count(f"screens on the processor, because {cause}") == 1


@on_each_device
def test_the_settings_of_the_users_code_do_not_round_the_average(spawn, device):
    expected = stack(spawn(partial(train, device), EVERY_RANK, screen="auto"))
    for context in (partial(torch.autocast, torch.device(device).type, torch.bfloat16), torch.inference_mode):
        results = spawn(partial(train, device, context=context), EVERY_RANK, screen="auto")
        np.testing.assert_array_equal(stack(results), expected)


@on_each_device
def test_the_median_does_not_hide_that_a_rank_has_diverged(spawn, device):
    def send_infinity():
        with dmtl.join(screen="median") as peer:
            peer.average(torch.full((2000,), 1.0 if peer.rank else np.inf, device=device), kind="model")

    with pytest.raises(dmtl.DivergedError, match="rank 0 diverged"):
        spawn(send_infinity, [0])


MIXED_RANKS = """
import os, sys, torch, dmtl
with dmtl.join(screen="median", out=sys.argv[2]) as peer:
    os.environ["DMTL_ON_DEVICE"] = str(peer.rank % 2)
    rows = torch.randn(peer.size, 5_000_000, generator=torch.Generator().manual_seed(0)).to(sys.argv[1])
    for _ in range(2):
        assert torch.equal(peer.average(rows[peer.rank].clone(), kind="model"), rows.median(0).values)
from dmtl.core.device.transfers import TRAFFIC
assert bool(TRAFFIC) == peer.rank % 2
"""


@pytest.mark.mpi
@on_each_device
def test_mpi_ranks_on_the_device_and_on_the_host_get_the_median(mpirun, tmp_path, device):
    done = mpirun(3, "-c", MIXED_RANKS, device, str(tmp_path / "run"))
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("device", [pytest.param("cuda:0", marks=needs_gpu)])
class TestOnlyOnAGpu:
    def test_each_rank_of_spawn_has_a_generator_of_its_own(self, device):
        def draw():
            with dmtl.join() as peer:
                torch.manual_seed(peer.rank)
                peer.average(np.ones(2))
                return torch.rand(1, device=peer.device).item()

        expected = [
            torch.rand(1, device=device, generator=torch.Generator(device).manual_seed(rank)) for rank in (0, 1)
        ]
        assert dmtl.spawn(draw, ranks=2) == torch.cat(expected).tolist()

    def test_a_loop_may_train_in_a_stream_of_its_own(self, spawn, device):
        def train_in_a_stream():
            with torch.cuda.stream(torch.cuda.Stream()):
                return train(device, method="auto")

        expected = spawn(partial(train, device, method="auto"), EVERY_RANK)
        np.testing.assert_array_equal(stack(spawn(train_in_a_stream, EVERY_RANK)), stack(expected))

    def test_a_full_gpu_makes_a_rank_stream(self, device, caplog, monkeypatch):
        monkeypatch.setenv("DMTL_ON_DEVICE", "1")

        def average():
            with dmtl.join(screen="median") as peer:
                return peer.average(torch.full((2**23,), float(peer.rank), device=device), kind="model")[-1].item()

        torch.cuda.empty_cache()
        room = torch.cuda.memory_reserved() + 2**28
        torch.cuda.set_per_process_memory_fraction(room / torch.cuda.mem_get_info()[1])
        try:
            assert dmtl.spawn(average, ranks=3) == [1, 1, 1]
        finally:
            torch.cuda.set_per_process_memory_fraction(1.0)
        assert "do not fit" in caplog.text
