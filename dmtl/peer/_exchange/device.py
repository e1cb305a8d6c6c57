"""The mailbox of a tensor group that is screened on its GPU.

Theory of operation
-------------------
MPI reads and writes host memory only. So the rank's own message is copied into a pinned buffer, from which it is sent
in the usual chunks, and a neighbour cannot tell where the rank computes. The neighbours' chunks arrive in two small
pinned *windows* in turn: the GPU copies one while MPI fills the other. The pinned buffers are kept. The block that
holds all messages on the GPU exists only during an exchange, because the training needs its memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core.device.array import OnDevice, to_device, to_host
from dmtl.core.device.transfers import TRAFFIC, Tensor, load_torch
from dmtl.peer._exchange.backend import Wire

_State = TypeVar("_State")

_WINDOW_CHUNKS = 4
"""The chunks of a window. With 8 MB from each neighbour, starting a copy takes little time beside the copy itself."""
_SPARE_MESSAGES = 4
"""The room for a screen's result and state, in messages. It also gets a second block, as a pre-screen needs one."""
_MAX_TILE_BYTES = 2**29
"""The room for the two temporary tiles in double precision of a pass over long rows."""
_WORKSPACE_BYTES = 2**25
_MAX_WORKSPACES = 32
"""cuBLAS takes a workspace for each thread, and a multi-task method may treat so many chunks side by side."""


def move_state(state: _State, former_device: Any, device: Any) -> _State:
    """Return nested tuples of arrays with the long ones on a ``device``. For both devices, None is the host."""
    if former_device not in (None, device):
        state = to_host(state)
    moved_state: _State = state if device is None else to_device(state, device)
    return moved_state


@contextmanager
def compute_on(device: Any) -> Iterator[None]:
    """Undo the settings of the user's code within a block: autocast, gradients, and its choice of GPU and stream."""
    torch = load_torch()
    with ExitStack() as stack:
        stack.enter_context(torch.inference_mode(False))  # The buffers and states outlast the user's block.
        stack.enter_context(torch.no_grad())
        stack.enter_context(torch.autocast(device.type, enabled=False))
        if device.type == "cuda":
            stack.enter_context(torch.cuda.device(device))
            user_stream = torch.cuda.current_stream()
            stream = torch.cuda.default_stream()
            if user_stream != stream:
                stream.wait_stream(user_stream)
                stack.callback(user_stream.wait_stream, stream)
                stack.enter_context(torch.cuda.stream(stream))
        yield


def _allocate(shape: tuple[int, ...], dtype: Any, device: Any, is_pinned: bool = False) -> Tensor:
    """Return an empty tensor on a device, or in the pinned memory that serves it; raise RuntimeError if it is full."""
    if is_pinned:
        return load_torch().empty(shape, dtype=dtype, device="cpu", pin_memory=device.type == "cuda")
    return load_torch().empty(shape, dtype=dtype, device=device)


def _view_bytes(tensor: Tensor) -> NDArray[np.uint8]:
    """Return the memory of a contiguous tensor on the host. Numpy has no type for bfloat16."""
    memory: NDArray[np.uint8] = tensor.view(load_torch().uint8).numpy()
    return memory


class DeviceMailbox:
    """The buffers for messages of a ``shape`` (f, d) between a rank on a ``device`` and its k ``sources``.

    The messages travel in ``chunks``, and in the format ``half_precision`` if that is not empty.
    """

    block: Any = None
    """During an exchange, the rank's own message and those of its sources, as an ``OnDevice`` (1 + k, f, d)."""

    def __init__(
        self,
        device: Any,
        sources: int,
        shape: tuple[int, int],
        dtype: np.dtype[Any],
        half_precision: str,
        chunks: Sequence[tuple[int, int]],
    ) -> None:
        self.device = device
        self._block_shape = (1 + sources, *shape)
        self._dtype = getattr(load_torch(), dtype.name)
        self._wire_dtype = getattr(load_torch(), half_precision or dtype.name)
        self._chunks = chunks
        self._sent: Tensor = None
        self._windows: Tensor = None

    def open(self) -> bool:
        """Allocate the block, and return whether it fits beside the pinned buffers and the room for a screen."""
        rows, f, d = self._block_shape
        message_bytes = f * d * self._dtype.itemsize
        spare_bytes = (rows + _SPARE_MESSAGES) * message_bytes + min(4 * (rows + 2) * message_bytes, _MAX_TILE_BYTES)
        spare_bytes += min(len(self._chunks), _MAX_WORKSPACES) * _WORKSPACE_BYTES
        try:
            block = _allocate(self._block_shape, self._dtype, self.device)
            _allocate((spare_bytes,), load_torch().uint8, self.device)  # PyTorch keeps it for the next tensors.
            if self._windows is None:
                window_shape = (2, rows - 1, f, min(_WINDOW_CHUNKS * self._chunks[0][1], d))
                self._sent = _allocate((f, d), self._wire_dtype, self.device, is_pinned=True)
                self._windows = _allocate(window_shape, self._wire_dtype, self.device, is_pinned=True)
        except RuntimeError:  # PyTorch has no class for a lack of pinned memory.
            self._sent = self._windows = None
            return False
        self.block = OnDevice(block)
        return True

    def send(self, wire: Wire, targets: Sequence[int]) -> int:
        """Start to send the first row of the block, and return the number of bytes for all targets."""
        self._sent.copy_(self.block.tensor[0].to(self._wire_dtype))  # This waits, so MPI reads a finished message.
        TRAFFIC.update(waits=1, bytes_down=self._sent.nbytes)
        size = self._wire_dtype.itemsize
        vectors = _view_bytes(self._sent)
        for offset, length in self._chunks:
            for vector in vectors:
                wire.post(targets, vector[offset * size : (offset + length) * size])
        return vectors.nbytes * len(targets)

    def receive(self, wire: Wire, source_rows: Mapping[int, int]) -> NDArray[np.bool_]:
        """Receive into the block, finish sending, and return the mask (k,) of the complete messages.

        The other rows become NaN. The windows are free again once the caller has waited for the device.
        """
        received = self.block.tensor[1:]
        is_complete = np.zeros(len(received), bool)
        is_complete[list(source_rows.values())] = True
        copies: dict[int, Any] = {}
        for index, first in enumerate(range(0, len(self._chunks), _WINDOW_CHUNKS)):
            chunks = self._chunks[first : first + _WINDOW_CHUNKS]
            if index % 2 in copies:
                copies[index % 2].synchronize()
            window = self._windows[index % 2]
            is_complete[self._fill_window(wire, window, chunks, source_rows)] = False
            start = chunks[0][0]
            stop = sum(chunks[-1])
            for row in np.flatnonzero(is_complete).tolist():
                for vector, part in zip(received[row, :, start:stop], window[row, :, : stop - start], strict=True):
                    # The device converts 16 bits, so that only those are copied.
                    arrival = part if part.dtype == vector.dtype else part.to(self.device, non_blocking=True)
                    vector.copy_(arrival, non_blocking=True)
                    TRAFFIC["bytes_up"] += part.nbytes
            if received.is_cuda:
                copies[index % 2] = load_torch().cuda.current_stream().record_event()
        wire.collect({})
        for row in np.flatnonzero(~is_complete).tolist():
            received[row].fill_(np.nan)
        return is_complete

    def _fill_window(
        self, wire: Wire, window: Tensor, chunks: Sequence[tuple[int, int]], source_rows: Mapping[int, int]
    ) -> list[int]:
        """Receive consecutive chunks into a window (k, f, n), and return the rows in which any is missing or short."""
        size = self._wire_dtype.itemsize
        memory = _view_bytes(window)
        faulty_rows = []
        for offset, length in chunks:
            start = (offset - chunks[0][0]) * size
            for vector in range(memory.shape[1]):
                buffers = {
                    rank: memory[row, vector, start : start + length * size] for rank, row in source_rows.items()
                }
                lengths = wire.collect(buffers, flush=False)
                faulty_rows += [row for rank, row in source_rows.items() if lengths.get(rank) != length * size]
        return faulty_rows
