"""A component takes numpy's numbers as it takes Python's."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.algorithms import Diffusion
from dmtl.attacks import ALIE, Sleeper
from dmtl.results.storage.files import read_config
from dmtl.screens import TrimmedMean
from dmtl.settings.specs import parse_spec

SETTINGS = {
    "method": lambda real, whole: {"algorithm": Diffusion(real(0.125))},
    "screen": lambda real, whole: {"screen": TrimmedMean(whole(1))},
    "dictionary": lambda real, whole: {"algorithm": {"name": "diffusion", "step_size": real(0.125)}},
    "nested": lambda real, whole: {"byzantine": 1, "attack": Sleeper(t0=whole(1), inner=ALIE(z=real(1.5)))},
}


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
@pytest.mark.parametrize("kind", SETTINGS)
def test_numpys_numbers_give_the_same_models_and_the_same_stored_settings(kind, tmp_path):
    models = []
    configs = []
    for types in ((float, int), (np.float64, np.int64), (np.float32, np.int32)):
        job = {"data": "synthetic:rows=20,features=3", "ranks": 4, "rounds": 3, "out": tmp_path, "overwrite": True}
        models.append(dmtl.simulate("complete", **job, **SETTINGS[kind](*types)).models)
        configs.append(read_config(tmp_path))
    np.testing.assert_array_equal(models[1:], models[:1] * 2)
    assert configs[1:] == configs[:1] * 2


def test_numpys_numbers_in_a_sequence_become_those_of_python():
    widths = parse_spec({"name": "own.py:Network", "widths": tuple(np.arange(1, 3))}, "loss")["widths"]
    assert [*map(type, widths)] == [int, int]
