"""Run the steps of several simulated ranks side by side, so that they share their calls to a GPU.

A step is an ordinary function, which runs in a thread until it calls ``serve_together``. Then the next step runs. Once
all wait, the caller's thread serves equal requests in one call. The threads only keep the places in the steps: exactly
one runs at any time, and always in the same order.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from contextvars import copy_context
from enum import IntEnum
from functools import partial
from itertools import pairwise
from queue import SimpleQueue
from typing import Any, NamedTuple, TypeVar
from weakref import finalize

_T = TypeVar("_T")
_current = threading.local()

_COHORT_BYTES = 2**29
"""The memory for the steps that run side by side. Larger steps keep a GPU busy by themselves."""
_MAX_COHORT = 32
"""The most steps that run side by side. cuBLAS reserves up to 32 MB for each thread."""


class Stage(IntEnum):
    """The order in which requests are served.

    A pass or a gradient waits until no step needs a download. So the ranks that share it, on which its last bits
    depend, do not change if a cache saves one of them a download.
    """

    DOWNLOAD = 0
    PASS = 1
    GRADIENT = 2


class _Request(NamedTuple):
    stage: Stage
    serve: Callable[[list[Any]], Sequence[Any]]
    key: Hashable
    argument: Any


class _Closed(BaseException):
    """Unwinds a step whose results are no longer wanted."""


def serve_together(stage: Stage, serve: Callable[[list[Any]], Sequence[_T]], key: Hashable, argument: Any) -> _T:
    """Return ``serve([argument])[0]``. In lockstep, ``serve`` gets the arguments of all steps with an equal ``key``.

    Other steps run meanwhile, so the caller must not be in a context that changes PyTorch's global state.
    """
    worker = getattr(_current, "worker", None)
    if worker is None:
        return serve([argument])[0]
    worker.request = _Request(stage, serve, key, argument)
    result: _T = worker.pause()
    return result


class _Worker:
    """A thread that runs one step at a time. ``ready`` has the workers that can go on, each with its message."""

    def __init__(self, ready: deque[tuple[_Worker, Any]], idle: SimpleQueue[None]) -> None:
        self.messages: SimpleQueue[Any] = SimpleQueue()
        self.request: _Request | None = None
        self.result: Any = None
        self.error: BaseException | None = None
        self._ready = ready
        self._idle = idle
        threading.Thread(target=self._work, name="dmtl-lockstep", daemon=True).start()

    def pause(self) -> Any:
        """Let the next worker run, and return the message with which this one is woken."""
        _wake_next(self._ready, self._idle)
        return self._wait()

    def _wait(self) -> Any:
        message = self.messages.get()
        if message is _Closed:
            raise _Closed
        return message

    def _work(self) -> None:
        _current.worker = self
        while True:
            try:
                self.result = self._wait()()
            except _Closed:
                return
            except BaseException as error:  # The caller's thread raises it.
                self.error = error
            _wake_next(self._ready, self._idle)


def _wake_next(ready: deque[tuple[_Worker, Any]], idle: SimpleQueue[None]) -> None:
    if ready:
        worker, message = ready.popleft()
        worker.messages.put(message)
    else:
        idle.put(None)


def _close_workers(workers: list[_Worker]) -> None:
    for worker in workers:
        worker.messages.put(_Closed)
    workers.clear()


class Lockstep:
    """The threads for the steps of a round. They last as long as this object, because each has its own GPU handles."""

    def __init__(self) -> None:
        self._workers: list[_Worker] = []
        self._ready = deque[tuple[_Worker, Any]]()
        self._idle: SimpleQueue[None] = SimpleQueue()
        finalize(self, _close_workers, self._workers)

    def run(self, steps: Sequence[Callable[[], _T]], step_bytes: int) -> list[_T]:
        """Return the results of the ``steps``, or raise the error of the first that fails.

        They run in nearly equal cohorts. ``step_bytes`` is the size of the arrays on which one step works.
        """
        capacity = min(max(_COHORT_BYTES // max(step_bytes, 1), 1), _MAX_COHORT)
        count = -(-len(steps) // capacity)
        ends = [index * len(steps) // max(count, 1) for index in range(count + 1)]
        return [result for start, stop in pairwise(ends) for result in self._run_cohort(steps[start:stop])]

    def _run_cohort(self, steps: Sequence[Callable[[], _T]]) -> list[_T]:
        if len(steps) < 2:
            return [step() for step in steps]
        while len(self._workers) < len(steps):
            self._workers.append(_Worker(self._ready, self._idle))
        workers = self._workers[: len(steps)]
        self._ready += [
            (worker, partial(copy_context().run, step)) for worker, step in zip(workers, steps, strict=True)
        ]
        try:
            while self._ready:
                _wake_next(self._ready, self._idle)
                self._idle.get()
                self._serve_requests(workers)
            for worker in workers:
                if worker.error:
                    raise worker.error
        except BaseException:
            for worker in workers:
                worker.error = None  # Its traceback refers to this frame, and the cycle would keep the nodes alive.
            _close_workers(self._workers)
            self._ready = deque()
            self._idle = SimpleQueue()
            raise
        results = [worker.result for worker in workers]
        for worker in workers:
            worker.result = None
        return results

    def _serve_requests(self, workers: Sequence[_Worker]) -> None:
        """Serve the requests of the earliest stage, and mark their workers as ready."""
        stage = min((worker.request.stage for worker in workers if worker.request), default=None)
        groups: dict[tuple[Any, Hashable], dict[_Worker, Any]] = {}
        for worker in workers:
            if worker.request and worker.request.stage == stage:
                _, serve, key, argument = worker.request
                groups.setdefault((serve, key), {})[worker] = argument
                worker.request = None
        for (serve, _), arguments in groups.items():
            self._ready += zip(arguments, serve([*arguments.values()]), strict=True)
