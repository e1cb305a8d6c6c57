"""The default interval of evaluations, and the default precision."""

from __future__ import annotations

import tomllib

import numpy as np
import pytest

import dmtl
from dmtl.settings.config import is_stated, parse_config, to_toml

GOSSIP = {"algorithm": "diffusion:0.1", "topology": "ring", "ranks": 3}


@pytest.mark.parametrize(
    ("task", "rows", "rounds", "interval", "sample"),
    [
        *[("least-squares", 40, rounds, every, 0) for rounds, every in [(39, 1), (60, 3), (200, 5), (1000, 20)]],
        ("least-squares:batch=4", 40, 1000, 50, 0),
        ("mlp", 40, 200, 5, 0),
        ("mlp", 3000, 1000, 20, 0),
        ("mlp:batch=32", 3000, 200, 10, 100),
    ],
)
def test_a_curve_has_twenty_intervals_or_more_if_they_are_cheap(task, rows, rounds, interval, sample):
    settings = GOSSIP | {"task": task, "data": f"synthetic:rows={rows}", "rounds": rounds}
    config = dmtl.plan(parse_config(settings)).config
    assert (config.eval_every, config.curve_rows) == (interval, sample)
    config = dmtl.plan(parse_config(settings | {"eval_every": 2})).config
    assert (config.eval_every, config.curve_rows) == (2, 0)


@pytest.mark.parametrize(
    ("settings", "dtype"),
    [
        ({"task": "mlp"}, "float32"),
        ({"task": dmtl.tasks.MLP()}, "float32"),
        ({"task": "mlp", "dtype": "float64"}, "float64"),
        ({"task": "least-squares"}, "float64"),
    ],
)
def test_neural_networks_have_single_precision_unless_another_is_stated_or_stored(settings, dtype):
    config = parse_config(GOSSIP | settings)
    assert config.dtype == dmtl.Config(**settings).dtype == dtype
    stored = parse_config(tomllib.loads(to_toml(dmtl.plan(config).config)))
    assert dmtl.plan(stored).node(0).start().x.dtype == dtype
    assert is_stated(config, "dtype") or "dtype" not in settings  # A study passes only stated settings to MPI ranks.
    arguments = {"loss" if key == "task" else key: value for key, value in settings.items()}
    tasks = [(np.eye(4), np.arange(4) / 3)] * 3
    assert dmtl.simulate("ring", tasks, algorithm="diffusion:0.1", rounds=1, **arguments).models.dtype == dtype
