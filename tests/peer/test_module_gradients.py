"""``peer.average(module, kind="gradient")`` gives PyTorch's averaged gradients, or says why it cannot."""

import copy
import tracemalloc
import warnings
import weakref
from contextlib import nullcontext
from functools import partial

import numpy as np
import pytest

import dmtl

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

OPTIMISERS = (
    partial(torch.optim.SGD, lr=0.1),
    partial(torch.optim.SGD, lr=0.05, momentum=0.9, weight_decay=0.1),
    partial(torch.optim.AdamW, lr=0.01, weight_decay=0.1),
)


def make_layers(seed=0, count=3, width=4):
    torch.manual_seed(seed)
    return torch.nn.ModuleList(torch.nn.Linear(width, width) for _ in range(count)).double()


def compute_loss(layers, *seed, share=1.0):
    """Return the loss of random rows. Each layer after the first is used with the probability ``share``."""
    rng = np.random.default_rng(seed)
    rows, targets = torch.from_numpy(rng.normal(size=(2, 5, layers[0].in_features)))
    for index, layer in enumerate(layers):
        rows = layer(rows).tanh() if index == 0 or rng.random() < share else rows
    return (rows - targets).square().mean()


def make_own_layers(seed):
    return make_layers(seed, width=8)


def take_step(peer, layers, step):
    layers.zero_grad()
    compute_loss(layers, step, peer.rank).backward()
    peer.average(layers, kind="gradient")
    torch.optim.SGD(layers.parameters(), 0.25).step()


def flatten(*modules):
    return torch.cat([weight.detach().flatten() for module in modules for weight in module.parameters()]).numpy()


def spawn_and_record(train, **options):
    with warnings.catch_warnings(record=True, action="always") as caught:
        results = dmtl.spawn(train, **{"ranks": 4, "topology": "complete"} | options)
    return results, [str(warning.message) for warning in caught]


@pytest.mark.every_case
@pytest.mark.parametrize("seed", range(9))
def test_a_drawn_loop_gets_the_gradients_of_the_mean_loss(seed):
    rng = np.random.default_rng(seed)
    ranks, module_count, batch_count = rng.integers([2, 1, 1], [7, 4, 4]).tolist()
    share = rng.choice([0.15, 0.5, 1.0])
    make_optimiser = OPTIMISERS[seed % 3]
    is_overlapped, is_weighted, is_wrapped, clips = rng.random(4) < 0.4
    sizes = rng.integers(10, 30, ranks) if is_weighted else np.ones(ranks)
    turns = rng.integers(module_count, size=14).tolist()
    frozen_layers = rng.choice([None, None, 1, 2], len(turns))

    def train(shares, exchange):
        modules = [make_layers(index) for index in range(module_count)]
        optimisers = [make_optimiser(module.parameters()) for module in modules]
        for step, index in enumerate(turns):
            module = modules[index]
            for number, layer in enumerate(module):
                layer.requires_grad_(number != frozen_layers[step])
            optimisers[index].zero_grad()
            for batch in range(batch_count):
                for rank, weight in shares.items():
                    (weight * compute_loss(module, seed, step, batch, rank, share=share)).backward()
            exchange(torch.nn.ModuleList([module]) if is_wrapped else module)
            if clips:
                torch.nn.utils.clip_grad_norm_(module.parameters(), 0.3)
            optimisers[index].step()
        return flatten(*modules)

    def train_site():
        def exchange(module):
            if is_overlapped:
                peer.begin(module, sizes[peer.rank], kind="gradient")
                assert peer.finish(module) is module
            else:
                assert peer.average(module, sizes[peer.rank], kind="gradient") is module

        with dmtl.join() as peer:
            return train({peer.rank: 1.0}, exchange)

    expected = train(dict(enumerate(sizes / sizes.sum())), id)
    models, texts = spawn_and_record(train_site, ranks=ranks)
    np.testing.assert_allclose(models, [expected] * ranks, rtol=0, atol=1e-9)
    assert not texts


def test_a_layer_that_no_rank_uses_any_longer_keeps_its_gradient_of_none():
    def train():
        layers = make_layers().float()
        are_unused = []
        with dmtl.join() as peer:
            for step in range(4):
                layers.zero_grad()
                layers[step > 0](torch.full((4,), 1.0 + peer.rank)).square().sum().backward()
                peer.average(layers, 3 + peer.rank, kind="gradient")
                are_unused.append([layer.weight.grad is None for layer in layers])
        return are_unused

    assert spawn_and_record(train, ranks=7)[0] == [[[False, True, True], *[[True, False, True]] * 3]] * 7


def train_pair(kind, steps, states=None, freezes=False):
    """Train two equal networks in turn by SGD, and return them with the peer's state."""
    with dmtl.join() as peer:
        modules, state = copy.deepcopy(states[peer.rank]) if states else ([make_layers(0), make_layers(1)], None)
        if state:
            peer.load_state_dict(state)
        for step in steps:
            module = modules[step % 2]
            module.zero_grad()
            module[1].requires_grad_(not (freezes and step % 6 in (2, 3)))
            compute_loss(module, step, peer.rank, share=0.5).backward()
            if kind == "gradient":
                peer.average(module, kind=kind)
            if kind == "list":
                for weight in module.parameters():
                    weight.grad = torch.zeros_like(weight) if weight.grad is None else weight.grad
                peer.average([weight.grad for weight in module.parameters()], kind="gradient")
            torch.optim.SGD(module.parameters(), 0.25).step()
            if kind == "model":
                peer.average(module)
        return modules, peer.state_dict()


def spawn_pairs(*arguments, **options):
    results = dmtl.spawn(partial(train_pair, *arguments, **options), ranks=5, topology="ring")
    return np.array([flatten(*modules) for modules, _ in results])


@pytest.mark.parametrize("freezes", [False, True])
def test_on_a_ring_two_equal_networks_train_as_if_their_models_were_averaged(freezes):
    summed, averaged = (spawn_pairs(kind, range(10), freezes=freezes) for kind in ("gradient", "model"))
    np.testing.assert_allclose(summed, averaged, rtol=0, atol=1e-12)


def test_each_network_resumes_its_own_sum_whichever_comes_first():
    states = dmtl.spawn(partial(train_pair, "gradient", range(3), freezes=True), ranks=5, topology="ring")
    resumed = spawn_pairs("gradient", range(3, 8), states, freezes=True)
    np.testing.assert_array_equal(resumed, spawn_pairs("gradient", range(8), freezes=True))


def test_lists_of_gradients_of_two_networks_are_exact_or_refused():
    models = spawn_pairs("list", range(6))
    np.testing.assert_array_equal(models, [models[0]] * 5)
    with pytest.raises(dmtl.ConfigError, match="gradient without a name"):
        spawn_and_record(partial(train_pair, "list", range(1)), link="drop=0.1")


def test_memory_does_not_grow_when_layers_are_skipped_or_frozen():
    def train():
        layers = make_layers(count=8, width=64)
        sizes = []
        with dmtl.join() as peer:
            for step in range(24):
                layers.zero_grad()
                for index, layer in enumerate(layers[1:]):
                    layer.requires_grad_(bool(step >> index & 1))
                compute_loss(layers, step, peer.rank, share=0.5).backward()
                peer.average(layers, kind="gradient")
                sizes.append(sum(array.size for array in peer.state_dict()["models"]["gradient 1"]["sums"].values()))
            return max(sizes), tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    (size, memory), _ = dmtl.spawn(train, ranks=2)
    tracemalloc.stop()
    model_size = 8 * 65 * 64
    assert size <= 2 * model_size
    assert memory < 2 * 30 * 8 * model_size


@pytest.mark.parametrize("overflowing_layer", [0, 2])
def test_grad_scaler_skips_an_overflow_and_the_rank_catches_up(overflowing_layer):
    def train():
        layers = make_layers().float()
        optimiser = torch.optim.SGD(layers.parameters(), 0.1)
        scaler = torch.amp.GradScaler("cpu")
        models = []
        with dmtl.join(private="2") as peer:
            for step in range(4):
                optimiser.zero_grad()
                scaler.scale(sum((weight - peer.rank).square().sum() for weight in layers.parameters())).backward()
                if peer.rank == 1 and step in (1, 2):
                    layers[overflowing_layer].bias.grad[0] = np.inf
                scaler.unscale_(optimiser)
                peer.average(layers, kind="gradient")
                scaler.step(optimiser)
                scaler.update()
                models.append(flatten(layers[:2]))
        return models

    (first, second, *_), texts = spawn_and_record(train)
    np.testing.assert_array_equal(second[2], second[0])
    assert np.abs(first[2] - second[2]).max() > 0.1
    np.testing.assert_allclose(second[3], first[3], atol=1e-5)
    assert ["rank 1 leaves out" in text for text in texts] == [True]


def test_weights_that_are_not_finite_end_the_job():
    layers = make_layers()
    layers[0].weight.data[0] = np.nan
    compute_loss(layers, 0).backward()
    with dmtl.join() as peer, pytest.raises(dmtl.DivergedError, match="weights of rank 0 are not finite"):
        peer.average(layers, kind="gradient")


@pytest.mark.parametrize("start", ["common", "own"])
def test_ranks_agree_on_their_first_weights_but_keep_their_buffers(start):
    def train():
        with dmtl.join(start=start) as peer:
            torch.manual_seed(peer.rank)
            model = torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.BatchNorm1d(8))
            model(torch.randn(5, 8)).square().sum().backward()
            peer.average(model, kind="gradient")
        return flatten(model).tobytes(), model[1].running_mean.sum().item()

    results, texts = spawn_and_record(train)
    assert [len({*column}) for column in zip(*results, strict=True)] == [1 if start == "common" else 4, 4]
    assert not texts


def test_asynchronous_ranks_seek_no_agreement_on_their_first_weights():
    def train():
        with dmtl.join() as peer:
            layers = make_layers()
            layers[0].bias.data += 0.01 * peer.rank
            first_weights = flatten(layers)
            compute_loss(layers, peer.rank).backward()
            # Only MPI ranks can be asynchronous, so the setting changes after the run has been planned.
            peer.average(np.zeros(1))
            peer._backend.settings = peer._backend.settings | {"transport": "async"}
            peer.average(layers, kind="gradient")
        return np.array_equal(flatten(layers), first_weights)

    assert spawn_and_record(train, ranks=2)[0] == [True, True]


@pytest.mark.parametrize("first_kind", ["model", "gradient"])
def test_no_rank_takes_the_trained_weights_of_another(first_kind):
    def train():
        layers = make_layers()
        with dmtl.join() as peer:
            peer.average(layers, kind=first_kind)
            layers[0].bias.data += 0.01 * peer.rank
            peer.average(layers[0], kind="gradient")
        return flatten(layers).tobytes()

    assert len({*dmtl.spawn(train, ranks=3)}) == 3


@pytest.mark.every_case
@pytest.mark.parametrize("as_list", [False, True])
@pytest.mark.parametrize("has_scaler", [False, True])
def test_a_loop_that_ends_in_overflows_fails_only_if_it_has_taken_their_steps(as_list, has_scaler):
    layers = make_layers().float()
    optimiser = torch.optim.SGD(layers.parameters(), 0.1)
    scaler = torch.amp.GradScaler("cpu", enabled=has_scaler)
    peer = dmtl.join()
    for _ in range(40 if has_scaler else 1):
        optimiser.zero_grad()
        scaler.scale(np.inf * sum(weight.sum() for weight in layers.parameters())).backward()
        scaler.unscale_(optimiser)
        peer.average([weight.grad for weight in layers.parameters()] if as_list else layers, kind="gradient")
        scaler.step(optimiser)
        scaler.update()
    with nullcontext() if has_scaler else pytest.raises(dmtl.DivergedError, match="weights of rank 0"):
        peer.close()


@pytest.mark.every_case
@pytest.mark.parametrize("change", ["unfreeze", "replace"])
@pytest.mark.parametrize("remedy", ["", "seed", "agree", "own"])
@pytest.mark.parametrize("screen", ["average", "median"])
def test_a_later_layer_that_differs_becomes_common_or_warns_behind_a_screen(change, remedy, screen):
    def train():
        with dmtl.join(private="2", start="own" if remedy == "own" else "common") as peer:
            layers = make_own_layers(0)
            layers[2] = make_own_layers(10 + peer.rank)[2]
            late_layer = make_own_layers(1 if remedy == "seed" else 1 + peer.rank)[1]
            if change == "unfreeze":
                layers[1] = late_layer.requires_grad_(False)
            for step in range(2):
                take_step(peer, layers, step)
            layers[1] = late_layer.requires_grad_()
            if remedy == "agree":
                peer.agree(layers)
            first_weights = flatten(late_layer)
            for _ in range(2):
                peer.average(layers, kind="gradient")
        return first_weights.tobytes(), flatten(late_layer).tobytes()

    results, texts = spawn_and_record(train, topology="ring", screen=screen)
    before, after = zip(*results, strict=True)
    assert after == ((before[0],) * 4 if not remedy and screen == "average" else before)
    assert len({*before}) == (1 if remedy in ("seed", "agree") else 4)
    assert sum("peer.agree" in text for text in texts) == (0 if remedy or screen == "average" else 4)


@pytest.mark.parametrize("is_common", [False, True])
def test_ranks_that_unfreeze_at_different_times_stay_in_step(is_common):
    def train():
        with dmtl.join() as peer:
            layers = make_own_layers(0 if is_common else peer.rank)
            for step in range(6):
                layers[1].requires_grad_(step >= 1 + 2 * (peer.rank // 2))
                take_step(peer, layers, step)
        return peer.averages, peer.lost

    results, texts = spawn_and_record(train, topology="ring")
    assert results == [(6, frozenset())] * 4
    assert sum("peer.agree" in text for text in texts) == (0 if is_common else 4)


def train_in_stages(out, plan, stop=3):
    """Train for three stages on a ring, with a checkpoint after each. The ``plan`` says what begins a stage."""
    with dmtl.join(out=str(out), screen="auto") as peer:
        first, second = make_own_layers(peer.rank), make_own_layers(10 + peer.rank)
        parts = {"first": first, "second": second} if plan != "new" else {}
        for stage in range(peer.restore(**parts).get("stage", 0), stop):
            layers = second if plan == "second" and stage == 1 else first
            if plan == "new":
                layers = make_own_layers(10 * stage + peer.rank)
            if plan == "head" and stage:
                layers[2] = make_own_layers(stage)[2]
            if plan == "shrink":
                layers[0].weight.data *= 0.9
            for step in range(3):
                take_step(peer, layers, step)
            peer.save(stage=stage + 1, **parts)
    return flatten(layers, second)


@pytest.mark.every_case
@pytest.mark.parametrize("plan", ["new", "second", "head", "shrink"])
def test_a_resumed_loop_agrees_exactly_where_the_uninterrupted_one_does(tmp_path, plan):
    whole, texts = spawn_and_record(partial(train_in_stages, tmp_path / "whole", plan), topology="ring")
    for stop in (1, 2, 3):
        resumed, more = spawn_and_record(partial(train_in_stages, tmp_path / "parts", plan, stop), topology="ring")
        texts += more
    np.testing.assert_array_equal(resumed, whole)
    assert not [text for text in texts if "weights" in text]


@pytest.mark.parametrize("plan", ["new", "shrink"])
def test_a_rank_that_resumes_without_a_state_stays_in_step(tmp_path, monkeypatch, plan):
    def load_or_forget(peer, state):
        load_state_dict(peer, state | {"models": {}} if peer.rank == 2 else state)

    load_state_dict = dmtl.Peer.load_state_dict
    monkeypatch.setattr(dmtl.Peer, "load_state_dict", load_or_forget)
    spawn_and_record(partial(train_in_stages, tmp_path, plan, 1))
    _, texts = spawn_and_record(partial(train_in_stages, tmp_path, plan))
    assert any("peer.agree" in text for text in texts)
    assert not any("does not share" in text for text in texts)


@pytest.mark.every_case
@pytest.mark.parametrize(("passes_old", "is_earlier"), [(True, False), (False, False), (True, True)])
def test_after_a_state_of_ones_own_a_module_is_new_once_the_trained_ones_have_returned(passes_old, is_earlier):
    def train(saved=None):
        with dmtl.join() as peer:
            old, state = saved[peer.rank] if saved else (make_own_layers(0), None)
            new = make_own_layers(1 + peer.rank)
            if saved:
                if is_earlier:
                    del state["models"]["modules"]
                peer.load_state_dict(state)
            if passes_old or not saved:
                take_step(peer, old, 0)
            if saved:
                peer.average(new, kind="gradient")
            return flatten(new).tobytes() if saved else (old, peer.state_dict())

    results, texts = spawn_and_record(partial(train, spawn_and_record(train)[0]), screen="median")
    texts = [text for text in texts if "peer.agree" in text]
    agrees = passes_old and not is_earlier
    assert (len({*results}), len(texts)) == ((1, 0) if agrees else (4, 4))


def test_a_dropped_module_is_freed_and_its_sum_with_the_next_exchange():
    def train():
        with dmtl.join() as peer:
            for _ in range(3):
                layers = make_own_layers(peer.rank)
                compute_loss(layers, 0).backward()
                peer.average(layers, kind="gradient")
                references = [weakref.ref(layers), weakref.ref(layers[0].weight)]
                del layers
                assert [reference() for reference in references] == [None, None]
                assert "gradient 1" not in peer.state_dict()["models"]
            return len(peer._scheduler.groups), len(peer._scheduler.channels)

    assert spawn_and_record(train, ranks=2)[0] == [(1, 1)] * 2


def test_a_rank_that_resumes_behind_the_others_begins_a_later_module_in_their_round():
    def train():
        with dmtl.join() as peer:
            peer.load_state_dict({"averages": 3 * peer.rank, "version": dmtl.__version__})
            for _ in range(2):
                take_step(peer, make_own_layers(0), 0)
            return [channel.view.round for channel in peer._scheduler.channels.values()]

    assert spawn_and_record(train, ranks=2)[0] == [[1], [1]]


def test_a_sparse_gradient_is_refused():
    embedding = torch.nn.Embedding(5, 2, sparse=True)
    embedding(torch.tensor([1])).sum().backward()
    with dmtl.join() as peer, pytest.raises(dmtl.ConfigError, match="sparse=False"):
        peer.average(embedding, kind="gradient")


def test_a_rank_that_forgets_the_kind_of_a_module_is_told():
    def train():
        layers = make_layers()
        with dmtl.join() as peer:
            for kind in ("gradient", "gradient" if peer.rank else None):
                peer.average(layers, kind=kind)

    with pytest.raises(dmtl.ConfigError, match=r"State one kind|same layers on all ranks"):
        dmtl.spawn(train, ranks=2)


def test_a_late_agreement_never_shares_a_private_layer():
    def train():
        with dmtl.join(private="0.2") as peer:
            model = torch.nn.Sequential(make_own_layers(peer.rank))
            peer.average(model, kind="gradient")
            with pytest.raises(dmtl.ConfigError, match="private"):
                peer.agree(model[0])
            peer.agree(model)
        return flatten(model[0][2]).tobytes()

    assert len({*dmtl.spawn(train, ranks=3)}) == 3
