"""What a loop shares is a named list of tensors, which travels in chunks."""

import warnings
from types import SimpleNamespace

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.core._donation import donate_rows
from dmtl.core.errors import ConfigError
from dmtl.network.topology import Topology
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.settings.specs import make_screen, parse_screen_chain

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
nn = torch.nn


def filled(module, value):
    with torch.no_grad():
        for tensor in module.state_dict().values():
            tensor.fill_(value)
    return module


def firsts(module):
    return {name: round(float(tensor.flatten()[0]), 5) for name, tensor in module.state_dict().items()}


@pytest.mark.parametrize(("kind", "size"), [(torch.float32, 4), (torch.bfloat16, 2), (torch.float16, 2)])
def test_only_trainable_tensors_and_running_statistics_travel_in_their_own_precision(tmp_path, kind, size):
    def train():
        model = nn.ModuleDict({"base": nn.Linear(9, 9), "norm": nn.BatchNorm1d(2), "adapter": nn.Linear(3, 1)})
        model["base"].requires_grad_(False)
        model.register_buffer("positions", torch.zeros(50))
        with dmtl.join(out=str(tmp_path)) as peer:
            peer.average(filled(model.to(kind), 1 + 2 * peer.rank))
            peer.log(loss=1.0)
        return firsts(model)

    for rank, values in enumerate(dmtl.spawn(train, ranks=2)):
        own = ("base.weight", "base.bias", "positions", "norm.num_batches_tracked")
        assert values == {name: 1 + 2 * rank if name in own else 2 for name in values}
    assert [event["bytes"] for event in read_events(read_rank_logs(tmp_path)[0])[0] if "bytes" in event][
        -1
    ] == 12 * size
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 50_000


def test_frozen_parameters_get_no_state_of_the_optimiser_and_statistics_no_momentum():
    def train():
        torch.manual_seed(0)
        model = nn.Sequential(nn.Linear(2, 2).requires_grad_(False), nn.BatchNorm1d(2), nn.Linear(2, 1))
        before, own = model[0].weight.clone(), torch.optim.AdamW(model.parameters())
        with dmtl.join(method="local-gossip") as peer:
            peer.optimizer(own, every=2, model=model)
            for _ in range(4):
                model(torch.randn(8, 2) + peer.rank).sum().backward()
                own.step()
        assert torch.equal(before, model[0].weight)
        assert model[0].weight not in own.state
        return model[1].running_mean.tolist()

    one, two = dmtl.spawn(train, ranks=2)
    assert one == two


@pytest.mark.parametrize(
    ("private", "kept"),
    [("head", {"embedding.weight", "head.weight"}), ("*.lora_B", {"blocks.0.lora_B.weight"}), ("lora_?", None)],
)
def test_private_sees_patterns_wrappers_and_tied_weights(private, kept):
    def train():
        block = nn.ModuleDict({name: nn.Linear(2, 2, bias=False) for name in ("lora_A", "lora_B")})
        model = nn.ModuleDict({"embedding": nn.Embedding(2, 2), "blocks": nn.ModuleList([block])})
        model["head"] = nn.Linear(2, 2, bias=False)
        model["head"].weight = model["embedding"].weight
        with dmtl.join(private=private) as peer:
            filled(model, 1 + peer.rank)
            peer.average(nn.ModuleDict({"_orig_mod": model}) if peer.rank else model)
        return {name for name, value in firsts(model).items() if value != 1.5}

    assert dmtl.spawn(train, ranks=2)[0] == (kept or {"blocks.0.lora_A.weight", "blocks.0.lora_B.weight"})


def test_tensors_meet_by_name_and_another_shape_is_named():
    def train(width):
        with dmtl.join() as peer:
            names = ["query", "value"][:: 1 - 2 * peer.rank]
            model = {name: np.full(2 + width * peer.rank * (name == "value"), float(name == "query")) for name in names}
            return peer.average(model)["query"].tolist()

    assert dmtl.spawn(lambda: train(0), ranks=2) == [[1, 1]] * 2
    with pytest.raises(ConfigError, match=r"shares no tensor 'value' of shape \(\d,\), unlike rank"):
        dmtl.spawn(lambda: train(1), ranks=2)


@pytest.mark.parametrize("method", ["average", "local-gossip:share_squares=false"])
def test_the_list_follows_layers_that_are_unfrozen_beside_a_second_optimiser_and_a_metric(method):
    def train(unfreezing):
        torch.manual_seed(0)
        model = nn.Sequential(nn.Linear(2, 2).requires_grad_(False), nn.Linear(2, 2), nn.Linear(2, 1))
        both = [torch.optim.SGD(part.parameters(), lr=0.1) for part in (model[:2], model[2])]
        with dmtl.join(topology="complete", method=method) as peer:
            for own in both:
                peer.optimizer(own, every=1, model=model)
            for step in range(4):
                model[0].requires_grad_(step >= 2 and peer.rank in unfreezing)
                model.zero_grad()
                model(torch.ones(2) * peer.rank).square().sum().backward()
                for own in both:
                    own.step()
                metric = peer.average(np.array([float(peer.rank)]))
        return [*firsts(model).values(), *metric]

    models = dmtl.spawn(lambda: train((0, 1, 2)), ranks=3)
    np.testing.assert_allclose(models, [models[0]] * 3, atol=2e-5)
    refusal = pytest.raises(ConfigError, match=r"rank 1 shares .* Add, unfreeze and average the same layers")
    with refusal, warnings.catch_warnings(action="ignore"):  # its neighbours go on without it, and say so
        dmtl.spawn(lambda: train((1,)), ranks=3)


def test_a_buffer_that_changes_and_is_not_shared_is_named():
    def train(**settings):
        model = nn.Linear(2, 1)
        model.register_buffer("codebook", torch.zeros(2))
        with dmtl.join(**settings) as peer:
            for _ in range(2):
                model.codebook += 1
                peer.average(model)

    with pytest.warns(UserWarning, match="buffers='codebook'"):
        train()
    train(buffers="codebook")


def test_a_sharded_model_is_refused_in_one_sentence():
    mesh = SimpleNamespace(size=lambda: 2)
    shard = torch.zeros(2).as_subclass(type("DTensor", (torch.Tensor,), {"device_mesh": mesh}))
    with dmtl.join() as peer, pytest.raises(ConfigError, match="sharded over several processes"):
        peer.average([shard])


@pytest.mark.parametrize("screen", ["average", "median", "cs-plus", "nnm:f=1+median"])
@pytest.mark.parametrize("attack", ["nan", "alie"])
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_chunks_give_the_averages_of_whole_models(monkeypatch, screen, attack):
    def train():
        with dmtl.join(topology="complete", screen=screen, byzantine="0,", attack=attack) as peer:
            rng = np.random.default_rng(peer.rank)
            gaps = torch.from_numpy(rng.standard_normal((3, 4))).T
            model = {"a": rng.standard_normal(7), "b": gaps, "c": rng.standard_normal((2, 5))[:, ::2]}
            for _ in range(2):
                peer.average(model)
            return np.concatenate([np.asarray(part).ravel() for part in model.values()])

    whole = dmtl.spawn(train, ranks=5)
    monkeypatch.setattr("dmtl.peer._exchange.channels.CHUNK_LENGTH", 4)
    np.testing.assert_allclose(dmtl.spawn(train, ranks=5), whole, rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize(
    "text",
    [
        "cs-plus",
        "krum:f=1",
        "geometric-median",
        "ios",
        "bulyan",
        "centred-clipping:tau=9",
        "gate+median",
        "arc+faba",
        "bucketing+huber:tau=9",
        "nnm:f=1+trimmed-mean:b=1",
    ],
)
def test_a_screen_has_the_same_answer_in_donated_rows(text):
    rows = np.random.default_rng(0).standard_normal((7, 2**18 + 5)).astype(np.float32)
    rows[3] *= 10
    view = Topology(nx.complete_graph(7), np.full((7, 7), 1 / 7)).view(0)
    view = view._replace(weights=view.weights.astype(np.float32))
    screen, task = make_screen(parse_screen_chain(text, "screen")), type("Long", (), {"dim": rows.shape[1]})
    expected = screen(rows, view.weights, screen.init(task, view), task, view)
    with donate_rows(rows):
        mixed = screen(rows, view.weights, memory := screen.init(task, view), task, view)
    np.testing.assert_allclose(mixed.value, expected.value, atol=1e-5)
    np.testing.assert_allclose(mixed.trust, expected.trust, atol=1e-5)
    assert np.shares_memory(mixed.value, memory.value if memory else rows)
