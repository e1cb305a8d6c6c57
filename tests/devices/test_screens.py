"""Every screen that declares it gives the host's result on a device, and downloads no row."""

from dataclasses import dataclass

import numpy as np
import pytest

from dmtl.core.device.ability import find_host_component
from dmtl.core.device.array import OnDevice, to_device, to_host
from dmtl.screens import NNM, Median, TrimmedMean
from dmtl.screens.piped import Piped
from tests.contracts.test_screen import screens, view
from tests.support.devices import count_traffic, list_untranslated, on_each_device, torch

pytestmark = pytest.mark.every_case

SCREENS = [screen for screen in screens() if not screen.judges]
LENGTH = 40_000  # This is two tiles on CPU tensors.


class Layerless:
    dim = LENGTH
    layers = {}  # noqa: RUF012


def make_rows(neighbours, dtype, seed):
    rows = np.random.default_rng(0).normal(size=LENGTH) / 200
    rows = rows + np.random.default_rng(seed).normal(size=(1 + neighbours, LENGTH)) / 1000
    rows[2:4] = -30 * rows[:1]  # Two attackers send the same message.
    return rows.astype(dtype)


def compare_with_host(screen, neighbours, dtype, device):
    rank_view = view(neighbours)
    rank_view = rank_view._replace(weights=rank_view.weights.astype(dtype))
    memory = device_memory = screen.init(Layerless, rank_view)
    for round in range(2):
        rows = make_rows(neighbours, dtype, round)
        device_rows = to_device(rows, device)
        expected = screen(rows, rank_view.weights, memory, Layerless, rank_view)
        with count_traffic() as traffic, torch.device("meta"):  # A tensor that is made on the default device fails.
            result = screen(device_rows, rank_view.weights, to_device(device_memory, device), Layerless, rank_view)
        assert type(result.value) is OnDevice
        assert result.value.dtype == dtype
        assert not list_untranslated(traffic)
        assert traffic["bytes_down"] < rows[0].nbytes or "SketchGuard" in repr(screen)
        np.testing.assert_array_equal(to_host(device_rows), rows)
        np.testing.assert_allclose(to_host(result.value), expected.value, atol=10 * np.finfo(dtype).eps)
        np.testing.assert_allclose(result.trust, expected.trust, atol=1e-3)
        memory, device_memory = expected.memory, result.memory


@on_each_device
@pytest.mark.parametrize("screen", SCREENS, ids=repr)
def test_a_screen_agrees_with_the_host(screen, device):
    assert find_host_component(screen) is None
    for neighbours, dtype in ((0, np.float32), (1, np.float32), (10, np.float32), (5, np.float64)):
        compare_with_host(screen, neighbours, dtype, device)


@on_each_device
@pytest.mark.parametrize("screen", [Median(), TrimmedMean(3)], ids=repr)
def test_many_rows_are_sorted(screen, device):
    compare_with_host(screen, 35, np.float32, device)


def test_a_subclass_runs_on_a_device_only_if_it_keeps_the_rule_or_declares_it():
    @dataclass(frozen=True)
    class Renamed(Median):
        label: str = ""

    class Changed(Renamed):
        def __call__(self, rows, weights, memory, task, view):
            return np.median(rows, axis=0)

    class Declared(Changed):
        runs_on_device = True

    changed = Changed()
    assert find_host_component(Renamed(), Declared()) is None
    assert find_host_component(Piped((NNM(1),), changed)) is changed
