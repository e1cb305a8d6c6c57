"""Steps in lockstep share their requests, run one at a time, and leave no thread behind."""

import threading
from functools import partial
from weakref import ref

import pytest

from dmtl.core.device.lockstep import Lockstep, Stage, serve_together
from tests.support.waiting import wait_until


def count_threads():
    return sum(thread.name == "dmtl-lockstep" for thread in threading.enumerate())


def test_a_gradient_is_shared_by_all_steps_however_many_downloads_come_first():
    calls = []

    def serve(arguments):
        calls.append(arguments)
        return [10 * argument for argument in arguments]

    def step(index):
        for _ in range(index):
            serve_together(Stage.DOWNLOAD, serve, None, -index)
        return serve_together(Stage.GRADIENT, serve, None, index)

    assert Lockstep().run([partial(step, index) for index in range(3)], 0) == [0, 10, 20]
    assert calls == [[-1, -2], [-2], [0, 1, 2]]


def test_large_steps_form_small_cohorts():
    step = partial(serve_together, Stage.PASS, lambda arguments: [len(arguments)] * len(arguments), None, None)
    assert Lockstep().run([step] * 5, 2**27) == [2, 2, 3, 3, 3]
    assert Lockstep().run([step] * 2, 2**40) == [1, 1]


def test_the_error_of_the_first_step_is_raised_and_an_interruption_ends_all_threads():
    def fail(index, waits):
        for _ in range(waits):
            serve_together(Stage.DOWNLOAD, list, None, None)
        raise ValueError(index)

    def interrupt(arguments):
        raise KeyboardInterrupt

    threads = count_threads()
    lockstep = Lockstep()
    with pytest.raises(ValueError, match="0"):
        lockstep.run([partial(fail, 0, 2), partial(fail, 1, 0)], 0)
    with pytest.raises(KeyboardInterrupt):
        lockstep.run([partial(serve_together, Stage.PASS, interrupt, None, None)] * 3, 0)
    assert lockstep.run([int, float], 0) == [0, 0.0]
    reference = ref(lockstep)
    del lockstep
    assert reference() is None
    wait_until(lambda: count_threads() <= threads)
