"""Optimisers as people use them: wrapped, subclassed, compiled, and stopped in the middle of a round."""

from contextlib import suppress

import numpy as np
import pytest

import dmtl

torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")


def run(
    make_optimizer, steps=8, method="average", make_step=lambda optimizer: optimizer.step, wrap=lambda model: model
):
    """Return each rank's number of exchanges and final weights, with an exchange after four steps."""

    def train():
        torch.manual_seed(0)
        model = wrap(torch.nn.Linear(3, 1))
        with dmtl.join(topology="complete", method=method) as peer:
            x = torch.randn(8, 3) + peer.rank
            optimizer = peer.optimizer(make_optimizer(model.parameters()), every=4, model=model)
            step = make_step(optimizer)
            for _ in range(steps):
                optimizer.zero_grad()
                (model(x) - 1).square().mean().backward()
                step()
        return peer.averages, torch.cat([tensor.detach().flatten() for tensor in model.parameters()]).tolist()

    return dmtl.spawn(train, ranks=2)


def sgd(parameters):
    return torch.optim.SGD(parameters, lr=0.05)


class Subclass(torch.optim.SGD):
    """Calls the step of its base class, which may raise an error once."""

    def __init__(self, parameters, fails=False):
        sgd([torch.zeros(1)])  # from now on PyTorch runs the hooks in the step of the base class too
        super().__init__(parameters, lr=0.05)
        self.fails = fails

    def step(self, closure=None):
        if self.fails:
            self.fails = False
            return super().step(lambda: 1 / 0)
        return super().step(closure)


class Delegating(torch.optim.Optimizer):
    """Has a base optimiser, as implementations of sharpness-aware minimisation do."""

    def __init__(self, parameters):
        super().__init__(parameters, {})
        self.base_optimizer = sgd(self.param_groups)

    def step(self):
        self.second_step()

    def second_step(self):
        self.base_optimizer.step()


def retrying(optimizer):
    def step():
        with suppress(ZeroDivisionError):
            return optimizer.step()
        optimizer.step()

    return step


@pytest.mark.parametrize("method", ["average", "local-tracking"])
def test_subclasses_and_delegates_have_the_exchanges_and_bits_of_the_plain_optimiser(method):
    plain = run(sgd, method=method)
    assert [count for count, _ in plain] == [2, 2]
    assert run(Subclass, method=method) == plain
    assert run(Delegating, method=method) == plain
    assert run(Delegating, method=method, make_step=lambda optimizer: optimizer.second_step) == plain


def test_a_step_that_raises_an_error_is_not_counted_and_stops_no_later_exchange():
    assert run(lambda parameters: Subclass(parameters, fails=True), make_step=retrying) == run(sgd)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("make_optimizer", [sgd, Subclass])
def test_a_compiled_step_has_the_exchanges_and_bits_of_the_plain_one(make_optimizer):
    def compile_step(optimizer):
        return torch.compile(lambda: optimizer.step(), backend="eager")

    assert run(make_optimizer, make_step=compile_step) == run(sgd)


@pytest.mark.filterwarnings("ignore")
def test_opacus_without_noise_and_clipping_has_the_models_of_the_plain_optimiser():
    opacus = pytest.importorskip("opacus")

    def make_private(parameters):
        settings = {"noise_multiplier": 0, "max_grad_norm": 1e9, "expected_batch_size": 8}
        return opacus.optimizers.DPOptimizer(sgd(parameters), **settings)

    counts, models = zip(*run(make_private, wrap=opacus.GradSampleModule), strict=True)
    assert counts == (2, 2)
    np.testing.assert_allclose(models, [model for _, model in run(sgd)], atol=1e-6)


def test_something_else_than_an_optimiser_is_refused():
    with dmtl.join() as peer, pytest.raises(dmtl.ConfigError, match="optimizer is Linear, which neither is nor wraps"):
        peer.optimizer(torch.nn.Linear(1, 1))


@pytest.mark.parametrize("steps", [3, 9])
@pytest.mark.parametrize("method", ["average", "local-gossip:share_squares=false", "scaffold-gossip"])
def test_the_steps_after_the_last_regular_exchange_reach_the_common_model(method, steps):
    (count, model), (_, other) = run(sgd, steps, method)
    assert count == steps // 4 + 1
    np.testing.assert_allclose(model, other, atol=1e-6)


def test_a_multi_task_method_keeps_the_last_steps_of_each_site():
    assert [count for count, _ in run(sgd, 9, "auto")] == [2, 2]


@pytest.mark.parametrize("method", ["average", "local-gossip:share_squares=false"])
def test_a_loop_that_is_resumed_after_its_last_step_ends_with_the_same_model(tmp_path, method):
    def train():
        w = torch.zeros(2, requires_grad=True)
        with dmtl.join(out=str(tmp_path), method=method) as peer:
            optimizer = peer.optimizer(sgd([w]), every=4)
            if not peer.restore(w=w, optimizer=optimizer):
                for _ in range(6):
                    w.grad = w.detach() - peer.rank
                    optimizer.step()
                peer.save(w=w, optimizer=optimizer, step=6)
        return w.tolist()

    first = dmtl.spawn(train, ranks=2)
    assert first[0] == first[1]
    assert dmtl.spawn(train, ranks=2) == first


def test_a_script_that_has_not_closed_its_peer_learns_that_its_model_was_not_final():
    def train():
        peer, w = dmtl.join(), torch.zeros(1, requires_grad=True)
        w.grad = torch.ones(1)
        peer.optimizer(sgd([w]), every=4).step()

    with pytest.warns(UserWarning, match=r"changed in exchanges after the end of the script. Call peer.close\(\)"):
        dmtl.spawn(train, ranks=2)
