"""The gradients of several simulated ranks in one pass of their module, by ``torch.func.vmap``.

A GPU computes the gradient of a small network faster than Python can ask for it, so ranks in lockstep ask once. Their
results agree with single gradients within rounding. A module that ``vmap`` refuses is computed rank by rank, as for
dropout or a branch on a tensor's value. So is one that keeps a GPU busy by itself.

Which ranks share a pass depends only on the module and the shapes, never on free memory: a resumed run has equal bits.
"""

from __future__ import annotations

import warnings
from collections.abc import Hashable
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from dmtl.core.device.array import OnDevice
from dmtl.core.device.lockstep import Stage, serve_together
from dmtl.tasks._torch_model import Criterion, Tensor, TorchModel, call_module, import_torch, set_training

_PASS_BYTES = 2**30
"""The most memory that the parameters and the saved activations of one pass may take."""
_MIN_RANKS = 4
"""If fewer ranks fit into a pass, the GPU is busy enough with one, and its kernels for single ranks are faster."""


class GradientRequest(NamedTuple):
    """The arguments of ``TorchModel.gradient``, and the neural network that they are for."""

    network: TorchModel
    loss: Criterion
    w: Any
    x: Tensor
    y: Tensor
    l2: float
    weights: Any
    seed: int | None


class _JointModule:
    """A further copy of a rank's module, so that whatever ``vmap`` leaves in its attributes harms no rank."""

    def __init__(self, network: TorchModel) -> None:
        self.module = network.build_module(0).to(network.device)
        self.capacities: dict[Hashable, int] = {}
        """The number of ranks in a pass, by the shape of their rows and the mode of the module."""


_joint_modules = WeakKeyDictionary[TorchModel, _JointModule]()


def compute_gradient(request: GradientRequest, kind: Hashable) -> Any:
    """Return the gradient (d,) on the device. Requests of one ``kind`` have equal modules, losses and ridges."""
    key = kind, request.x.shape, request.seed is None, request.weights is None
    return serve_together(Stage.GRADIENT, _serve_requests, key, request)


def _serve_requests(requests: list[GradientRequest]) -> list[Any]:
    capacity = _count_ranks_in_pass(requests[0]) if len(requests) > 1 else 1
    if capacity < _MIN_RANKS:
        return [request.network.gradient(*request[1:]) for request in requests]
    joint_module = _joint_modules[requests[0].network]
    gradients = []
    for start in range(0, len(requests), capacity):
        gradients += _compute_in_one_pass(joint_module.module, requests[start : start + capacity]).unbind()
    return [
        OnDevice(gradient).astype(request.w.dtype, copy=False)
        for gradient, request in zip(gradients, requests, strict=True)
    ]


def _count_ranks_in_pass(request: GradientRequest) -> int:
    """Return how many requests like this one can share a pass. The first call tries the module."""
    network = request.network
    module_bytes = sum(tensor.nbytes for tensor in network.tensors.values())
    if request.weights is not None or network.is_recurrent or _MIN_RANKS * module_bytes > _PASS_BYTES:
        return 1
    if network not in _joint_modules:
        _joint_modules[network] = _JointModule(network)
    joint_module = _joint_modules[network]
    key = request.x.shape, request.seed is None
    if key not in joint_module.capacities:
        joint_module.capacities[key] = _try_module(joint_module.module, request, module_bytes)
    return joint_module.capacities[key]


def _try_module(module: Any, request: GradientRequest, module_bytes: int) -> int:
    """Return how many ranks fit into a pass, or 1 if the module is too large or ``vmap`` refuses it."""
    torch = import_torch()
    saved_bytes = {}

    def count_saved(tensor: Tensor) -> Tensor:
        storage = tensor.untyped_storage()
        saved_bytes[storage.data_ptr()] = storage.nbytes()
        if _MIN_RANKS * sum(saved_bytes.values()) > 2 * _PASS_BYTES:
            raise MemoryError  # The rest of the trial might fill the GPU.
        return tensor.detach()

    try:
        with torch.autograd.graph.saved_tensors_hooks(count_saved, lambda tensor: tensor):
            _compute_in_one_pass(module, [request, request])  # A view may fit one rank, but not several.
    except Exception:  # The user's code may raise anything. If the fault is not vmap's, a single gradient shows it.
        return 1
    return _PASS_BYTES // (2 * module_bytes + sum(saved_bytes.values()) // 2)


def _compute_in_one_pass(module: Any, requests: list[GradientRequest]) -> Tensor:
    """Return the gradients (n, d) of n requests of one kind."""
    torch = import_torch()
    network, loss, _, _, _, l2, _, seed = requests[0]
    models = torch.stack([request.w.tensor for request in requests]).float()
    parts = models.split([parameter.numel() for parameter in network.trainable.values()], dim=1)
    parameters = {
        name: part.reshape(len(models), *parameter.shape).contiguous().requires_grad_()
        for (name, parameter), part in zip(network.trainable.items(), parts, strict=True)
    }
    constants = {
        name: torch.stack([request.network.tensors[name] for request in requests])
        for name in network.tensors
        if name not in parameters
    }

    def compute_loss(tensors: dict[str, Tensor], x: Tensor, y: Tensor) -> Tensor:
        return loss.mean(call_module(lambda rows: torch.func.functional_call(module, tensors, (rows,)), x), y)

    x = torch.stack([request.x for request in requests])
    y = torch.stack([request.y for request in requests])
    set_training(module, seed is not None)
    with warnings.catch_warnings(), network.use_exact_arithmetic(), network.autocast():
        warnings.filterwarnings("ignore", "There is a performance drop")  # Such a layer is computed rank by rank.
        losses = torch.func.vmap(compute_loss, randomness="error")(parameters | constants, x, y)
        gradients = torch.autograd.grad(losses.sum(), [*parameters.values()], materialize_grads=True)
    flat_gradients = torch.cat([gradient.reshape(len(models), -1) for gradient in gradients], dim=1)
    return flat_gradients.add_(models, alpha=l2) if l2 else flat_gradients
