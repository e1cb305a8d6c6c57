"""A PyTorch module as a function of one flat vector. Only this module uses PyTorch, and imports it on first use."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.task import Layer
from dmtl.core.types import Mat, Vec

__all__ = ["Criterion", "Tensor", "TorchModel", "criterion", "device_of", "import_torch", "keeping_threads", "threads"]

CHUNK = 256
"""rows that go through a module at once where no gradient is wanted, so that memory does not grow with the data"""
Tensor = Any
"""torch.Tensor"""


def import_torch(task: str = "torch") -> Any:
    """Return PyTorch; raise ConfigError in the name of the ``task`` if it is not installed."""
    try:
        import torch
    except ImportError as error:
        raise ConfigError(f"task {task!r} needs PyTorch: pip install 'dmtl[torch]'.") from error
    return torch


def threads(count: int) -> None:
    """Set the number of threads of PyTorch in this process."""
    import_torch().set_num_threads(count)


@contextmanager
def keeping_threads(task: str = "torch") -> Iterator[None]:
    """Restore the number of threads of PyTorch after a block, because building a ``task`` sets that of its run."""
    count = import_torch(task).get_num_threads()
    try:
        yield
    finally:
        threads(count)


def device_of(name: str, local_rank: int = 0) -> str:
    """Return 'cpu', 'cuda:0' .. for a rank by its number on its machine; raise ConfigError if that GPU is missing."""
    cuda = import_torch().cuda
    count = cuda.device_count() if cuda.is_available() else 0
    if name == "cpu" or (name == "auto" and not count):
        return "cpu"
    wanted = local_rank % max(count, 1) if name in ("auto", "cuda") else int(name.removeprefix("cuda:"))
    if wanted >= count:
        raise ConfigError(f"'torch' has device={name}, and the number of GPUs that PyTorch sees is {count}. Use cpu.")
    return f"cuda:{wanted}"


@dataclass(frozen=True, eq=False)
class Criterion:
    """A loss of a module's outputs and the targets."""

    name: str
    mean: Callable[[Tensor, Tensor], Tensor]
    """the mean over all rows"""
    rows: Callable[[Tensor, Tensor], Tensor]
    """(m,) the loss of each row"""

    def check(self, module: str, outputs: Tensor, y: Tensor, classes: int) -> None:
        """Raise ConfigError for outputs of a wrong shape, or a loss that is no number with a gradient."""
        shape = tuple(getattr(outputs, "shape", ()))
        if self.name == "cross-entropy" and not (len(shape) == 2 and shape[1] >= classes):
            raise ConfigError(
                f"{module} makes outputs of shape {shape} of {len(y)} rows, and the data have {classes} classes: "
                f"it needs a score for each, {(len(y), classes)}."
            )
        if self.name == "mse" and shape != tuple(y.shape):
            raise ConfigError(f"{module} makes outputs of shape {shape} of {len(y)} rows; mse needs one number a row.")
        try:
            value = self.mean(outputs, y)
        except Exception as error:  # the user's code may raise anything
            raise ConfigError(f"loss {self.name} fails: {type(error).__name__}: {error}.") from error
        if tuple(getattr(value, "shape", (0,))) != () or not value.requires_grad:
            raise ConfigError(
                f"loss {self.name} makes {_show(value)} of {len(y)} rows, and a loss is one number with a gradient. "
                f"Return its mean over rows, a torch tensor without axes."
            )


def criterion(name: str, own: Callable[[Tensor, Tensor], Tensor] | None) -> Criterion:
    """Return 'cross-entropy', 'mse', or the user's ``own`` function of outputs and targets, a mean over rows."""
    torch = import_torch()
    if own is not None:

        def rows(scores: Tensor, y: Tensor) -> Tensor:
            return torch.stack([own(scores[i : i + 1], y[i : i + 1]).reshape(()) for i in range(len(y))])

        return Criterion(name, own, rows)
    functional = torch.nn.functional
    function = functional.cross_entropy if name == "cross-entropy" else functional.mse_loss
    return Criterion(name, function, lambda scores, y: function(scores, y, reduction="none"))


class TorchModel:
    """A module whose parameters are views of one flat tensor in single precision."""

    def __init__(
        self, place: str, made: Callable[..., Any], sizes: Mapping[str, int], device: str, half: bool = False
    ) -> None:
        """``made`` is a class or function that returns a module; it gets those ``sizes`` that are among its parameters.

        ``place`` is its name in error messages. 'features' is among the sizes. ``half``: gradients come from a forward
        pass in bfloat16, where PyTorch thinks that safe.
        """
        torch = import_torch()
        self.place, self.made, self.sizes, self.device, self.half = place, made, sizes, device, half
        self.module = self._new(0).to(device)
        self.norms = _norms(self.module)
        self.reference: Tensor = torch.empty(0)
        """the rank's training rows, of which norms take mean and variance"""
        self.statistics: Vec | None = None
        """means and variances of the norms; None: those of ``reference`` at the present parameters"""
        self._measured: Vec | None = None
        """the parameters at which they were taken last"""
        self.trainable = _trainable(self.module)
        _refuse(place, self.module, self.trainable)
        self.dim = sum(int(each.numel()) for each in self.trainable.values())
        self.flat = torch.empty(self.dim, dtype=torch.float32, device=device)
        for each, where in zip(self.trainable.values(), self._views(self.flat), strict=True):
            each.data = where.copy_(each.data)

    def _new(self, seed: int) -> Any:
        """Return a module with its own initial parameters, drawn from ``seed``."""
        torch = import_torch()
        try:
            known = set(inspect.signature(self.made).parameters)
        except ValueError:  # made in C
            known = set()
        with self._draw_from(seed):
            try:
                module = self.made(**{name: size for name, size in self.sizes.items() if name in known})
            except Exception as error:  # the user's code may raise anything
                raise ConfigError(f"{self.place} makes no module: {type(error).__name__}: {error}.") from error
            if not isinstance(module, torch.nn.Module):
                raise ConfigError(f"{self.place} makes a {type(module).__name__}, not a torch.nn.Module.")
            if any(
                map(torch.nn.parameter.is_lazy, module.parameters())
            ):  # lazy modules take their sizes from a first row
                with torch.no_grad():
                    module.eval()(torch.zeros(1, self.sizes["features"]))
        return module.float()

    def _views(self, flat: Tensor) -> Iterator[Tensor]:
        """Yield the parts of a flat tensor, each in the shape of its parameter."""
        at = 0
        for each in self.trainable.values():
            yield flat[at : at + each.numel()].view(each.shape)
            at += each.numel()

    @cached_property
    def layers(self) -> dict[str, Layer]:
        """Parts of the vector by the name of the child module; if there is one child only, by those of its children."""
        names = [name.split(".") for name in self.trainable]
        depth = 1
        while len({tuple(name[:depth]) for name in names}) == 1 and all(len(name) > depth + 1 for name in names):
            depth += 1
        by_name: dict[str, Layer] = {}
        at = 0
        for name, each in zip(names, self.trainable.values(), strict=True):
            key = ".".join(name[:depth])
            before = by_name.get(key)
            first, at = before.where.start if before else at, at + each.numel()
            by_name[key] = Layer(slice(first, at), (at - first,) if before else tuple(each.shape))
        return by_name

    def start(self, seed: int) -> Vec:
        """Return the module's own initial parameters, (d,)."""
        model: Vec = np.concatenate([each.detach().numpy().ravel() for each in _trainable(self._new(seed)).values()])
        return model

    def rows(self, x: Mat, y: Vec, whole: bool) -> tuple[Tensor, Tensor]:
        """Return rows and targets on the device, in single precision; ``whole``: targets as whole numbers."""
        torch = import_torch()
        kind = torch.long if whole else torch.float32
        return torch.tensor(x, dtype=torch.float32).to(self.device), torch.tensor(y, dtype=kind).to(self.device)

    def check(self, loss: Criterion, x: Tensor, y: Tensor, classes: int) -> None:
        """Try the module on some rows; raise ConfigError where it or its loss would fail in a run."""
        before = {name: each.clone() for name, each in self.module.named_buffers()}
        self.module.train()
        try:
            with self._draw_from(0), self._exact():
                outputs = self._forward(x)
        except Exception as error:  # the user's code may raise anything
            raise ConfigError(
                f"{self.place} fails on rows of shape {tuple(x.shape)}: {type(error).__name__}: "
                f"{' '.join(str(error).split())}."
            ) from error
        kept = {id(buffer) for norm in self.norms for buffer in norm.buffers()}
        changed = [
            name for name, each in self.module.named_buffers() if id(each) not in kept and not each.equal(before[name])
        ]
        if changed:
            raise ConfigError(
                f"{self.place} changes {changed[0]!r} in training. It is no parameter, and messages do not contain it."
            )
        loss.check(self.place, outputs, y, classes)

    def outputs(self, w: Vec, x: Tensor) -> Tensor:
        """Return the module's outputs for some rows at ``w``, in evaluation mode."""
        torch = import_torch()
        self._load(w)
        self.module.eval()
        with torch.no_grad(), self._exact():
            self._normalise(w)
            return torch.cat([self._forward(part) for part in x.split(CHUNK)]) if len(x) else self._forward(x)

    def measured(self, w: Vec) -> Vec:
        """Return means and variances of the norms at ``w``, one after the other; none without norms."""
        self._load(w)
        with import_torch().no_grad(), self._exact():
            self._normalise(w)
        parts = [each.cpu().numpy() for norm in self.norms for each in (norm.running_mean, norm.running_var)]
        return np.concatenate(parts) if parts else np.zeros(0)

    def _normalise(self, w: Vec) -> None:
        """Give the norms the statistics with which they evaluate.

        These are no state: they follow from the parameters and the rank's own rows, so no message and no checkpoint
        needs them. Wu and Johnson, "Rethinking 'batch' in BatchNorm", 2021.
        """
        if not self.norms or (self._measured is not None and np.array_equal(w, self._measured)):
            return
        self._measured = np.array(w)
        for norm in self.norms:
            norm.reset_running_stats()
            norm.momentum = None  # the plain mean over all passes
        if self.statistics is not None:
            at = 0
            for norm in self.norms:
                for each in (norm.running_mean, norm.running_var):
                    each.copy_(import_torch().from_numpy(self.statistics[at : at + len(each)]))
                    at += len(each)
        elif len(self.reference) > 1:
            for norm in self.norms:
                norm.train()
            for part in self.reference.tensor_split(-(-len(self.reference) // CHUNK)):
                self._forward(part)
            self.module.eval()

    def forget(self) -> None:
        """Take other statistics at the next evaluation."""
        self._measured = None

    def _set_training(self, draws: bool) -> None:
        """Prepare for a gradient: norms always use the batch, and dropout ``draws`` or not."""
        self.module.train(draws)
        for norm in self.norms:
            norm.train()
        self._measured = None

    def blended(self, models: Mat, shares: Vec, x: Tensor, classes: bool) -> Tensor:
        """Return the mean output of ``models`` (m, d), with ``shares``; for classes the log of mean probabilities."""
        blend: Any = 0.0
        for w, share in zip(models, shares, strict=True):
            outputs = self.outputs(w, x)
            blend = blend + float(share) * (outputs.softmax(1) if classes and outputs.ndim == 2 else outputs)
        return (
            blend.clamp(min=import_torch().finfo(import_torch().float32).tiny).log()
            if classes and blend.ndim == 2
            else blend
        )

    def value(self, loss: Criterion, w: Vec, x: Tensor, y: Tensor, seed: int) -> float:
        """Return the loss of some rows at ``w``, with dropout drawn from ``seed``."""
        torch = import_torch()
        self._load(w)
        self._set_training(True)
        with torch.no_grad(), self._draw_from(seed), self._exact(), self._autocast():
            return float(loss.mean(self._forward(x), y))

    def gradient(
        self, loss: Criterion, w: Vec, x: Tensor, y: Tensor, l2: float, weights: Vec | None, seed: int | None
    ) -> Vec:
        """Return the gradient (d,) at ``w`` of the rows' losses times their weights, and of the ridge.

        With ``seed`` dropout draws. Back-propagation adds to views of the returned vector, so that no gradient is put
        together from parts.
        """
        torch = import_torch()
        self._load(w)
        self._set_training(seed is not None)
        total = self.flat * l2
        for each, part in zip(self.trainable.values(), self._views(total), strict=True):
            each.grad = part
        with self._draw_from(seed), self._exact(), self._autocast():
            outputs = self._forward(x)
            if weights is None:
                value = loss.mean(outputs, y)
            else:
                value = (loss.rows(outputs, y) * torch.tensor(weights, dtype=torch.float32).to(self.device)).mean()
            value.backward()
        for each in self.trainable.values():
            each.grad = None
        gradient: Vec = total.cpu().numpy()
        return gradient.astype(w.dtype, copy=False)

    def _forward(self, x: Tensor) -> Tensor:
        outputs = self.module(x)
        return outputs[:, 0] if outputs.ndim == 2 and outputs.shape[1] == 1 else outputs

    def _load(self, w: Vec) -> None:
        """Copy ``w`` into the parameters. There is one copy, with the same memory layout in every process."""
        if self.device == "cpu":
            np.copyto(self.flat.numpy(), w, casting="same_kind")
        else:
            self.flat.copy_(import_torch().from_numpy(np.array(w, np.float32)))

    @contextmanager
    def _draw_from(self, seed: int | None) -> Iterator[None]:
        """Let PyTorch draw from ``seed`` inside, and restore its random state afterwards."""
        torch = import_torch()
        if seed is None:
            yield
            return
        on_processor = self.device == "cpu"
        with torch.random.fork_rng([] if on_processor else [self.device]):
            # torch.manual_seed looks for devices of all kinds, each time.
            (torch.default_generator if on_processor else torch).manual_seed(seed)
            yield

    def _autocast(self) -> Any:
        """Compute in bfloat16 inside, if that is wanted."""
        torch = import_torch()
        return torch.autocast(self.device.partition(":")[0], torch.bfloat16, enabled=self.half)

    @contextmanager
    def _exact(self) -> Iterator[None]:
        """Compute in full single precision and deterministically, on a GPU too."""
        if self.device == "cpu":
            yield
            return
        with import_torch().backends.cudnn.flags(enabled=True, benchmark=False, deterministic=True, allow_tf32=False):
            yield


def _trainable(module: Any) -> dict[str, Any]:
    """Return the parameters that require a gradient, by name; a shared one appears once."""
    return {name: each for name, each in module.named_parameters() if each.requires_grad}


def _norms(module: Any) -> list[Any]:
    """Return the batch norms of a module that keep running statistics."""
    kind = import_torch().nn.modules.batchnorm._BatchNorm
    return [each for each in module.modules() if isinstance(each, kind) and each.running_mean is not None]


def _refuse(place: str, module: Any, trainable: Mapping[str, Any]) -> None:
    """Raise ConfigError for a module whose state is more than a vector of real numbers."""
    if not trainable:
        raise ConfigError(f"{place} has no parameter that requires a gradient.")
    odd = next((name for name, each in trainable.items() if each.dtype != import_torch().float32), None)
    if odd:
        raise ConfigError(f"{place} has {odd!r} of {trainable[odd].dtype}, and messages hold real numbers only.")
    known = {id(buffer) for norm in _norms(module) for buffer in norm.buffers()}
    running = [
        name
        for name, buffer in module.named_buffers()
        if name.split(".")[-1].startswith("running_") and id(buffer) not in known
    ]
    if running:
        raise ConfigError(
            f"{place} keeps running statistics, {running[0]!r}, which are no parameters: messages do not contain them. "
            f"Use GroupNorm or LayerNorm, or track_running_stats=False."
        )


def _show(value: Any) -> str:
    shape = getattr(value, "shape", None)
    return f"a {type(value).__name__}" if shape is None else f"a tensor of shape {tuple(shape)}"
