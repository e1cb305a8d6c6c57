"""What is prepared for many ranks at once has the bits of what each rank prepares alone."""

from __future__ import annotations

import hashlib
from dataclasses import fields, replace

import numpy as np
import pytest

from dmtl.core import random
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, make_rng, make_rngs
from dmtl.data.pool import Pool
from dmtl.data.split import draw_parts, draw_parts_of_ranks
from dmtl.planner.building.builder import Builder
from dmtl.planner.common.caches import BatchedCache
from dmtl.planner.plan import plan
from dmtl.planner.preprocessing.datasets import Datasets
from dmtl.results.storage.checkpoints import flatten_to_arrays
from dmtl.settings.config import parse_config
from dmtl.tasks import LeastSquares, least_squares

RANKS = 20
SETTINGS = {
    "more rows than features": {"data": "synthetic:features=7", "held_out": 0.2},
    "more features than rows": {"data": "synthetic:rows=9,features=12"},
    "own scales": {"data": "synthetic:features=1", "standardise": "own", "targets": "own"},
    "odd sizes in float32": {"data": "synthetic:features=7,rows=9", "task": "least-squares:bias=false"}
    | {"dtype": "float32", "targets": "common"},
    "logistic": {"data": "synthetic:classes=2", "byzantine": [{"ranks": [3], "poison": "label-flip"}]},
    "softmax": {"data": "synthetic:classes=2,rows=10", "task": "softmax"},
}


def job_of(settings):
    return plan(parse_config({"ranks": RANKS, "algorithm": "diffusion", "topology": "complete", **settings}))


def bits(task) -> dict:
    own = flatten_to_arrays(tuple(getattr(task, field.name) for field in fields(task) if field.name != "settings"))
    return {"": task.settings} | {name: (a.dtype, a.shape, a.flags.fnc, a.tobytes("A")) for name, a in own.items()}


@pytest.mark.parametrize("seed", [0, 7, 2**40, 2**130])
def test_streams_that_are_hashed_together_are_those_of_numpy(seed, monkeypatch):
    ranks = [0, 1, 5, 99_999, 2**32 - 2]
    expected = [make_rng(seed, Purpose.DATA, rank).random(3).tolist() for rank in ranks]
    if seed < 2**128:
        monkeypatch.setattr(random, "make_rng", None)
    assert [rng.random(3).tolist() for rng in make_rngs(seed, Purpose.DATA, ranks)] == expected


@pytest.mark.parametrize(("classes", "fixed"), [(0, False), (3, False), (3, True)])
def test_ranks_are_divided_together_as_each_is_alone(classes, fixed):
    rng = np.random.default_rng(0)
    group = rng.integers(40, size=600)  # neighbouring ranks share groups
    pool = Pool(np.zeros((600, 1)), group % 3.0, 0 * group, group, classes, test=group % 4 == 0 if fixed else None)
    rows = np.split(rng.permutation(600), [25, 90, 110, 400])
    together = draw_parts_of_ranks(pool, rows, 0.3, 0.25, 1, range(3, 8))
    alone = [draw_parts(pool, own, 0.3, 0.25, 1, rank) for rank, own in enumerate(rows, 3)]
    assert [*map(list, together)] == [*map(list, alone)]


@pytest.mark.parametrize("tuned", [False, True])
@pytest.mark.parametrize("name", SETTINGS)
def test_tasks_that_are_built_in_batches_have_the_bits_of_single_ones(name, tuned, monkeypatch):
    planned, builder, single = job_of(SETTINGS[name]), Builder(tuned), []
    ridges = [replace(planned.task, l2=l2) for l2 in (0.5, 1e-3)[: 1 + tuned]]
    with monkeypatch.context() as patch:
        original = Datasets.prepare_dataset
        patch.setattr(Datasets, "prepare_dataset", lambda self, rank: single.append(rank) or original(self, rank))
        batched = [bits(builder.task(planned._data, settings, rank)) for settings in ridges for rank in range(RANKS)]
    assert single == [0, *planned.byzantine]  # the one that is compared, and those with rows of their own
    monkeypatch.setattr(Datasets, "block_size", 1)
    alone = job_of(SETTINGS[name])
    assert batched == [bits(settings.build(alone.dataset(rank))) for settings in ridges for rank in range(RANKS)]


def test_a_batch_of_tasks_with_other_bits_is_not_used(monkeypatch):
    planned, exact = job_of(SETTINGS["more rows than features"]), least_squares.compute_second_moment
    monkeypatch.setattr(
        least_squares, "compute_second_moment", lambda x: exact(x) * (1 + 1e-15 * (type(x) is not np.ndarray))
    )
    assert bits(Builder(False).task(planned._data, LeastSquares(), 5)) == bits(LeastSquares().build(planned.dataset(5)))


def test_the_digest_of_a_rank_is_that_of_its_own_rows():
    planned = job_of({"data": "digits", "partition": "dirichlet"})
    for rows, digest in zip(planned.rows, planned._data.gather_row_hashes(), strict=True):
        pool, groups = planned.pool, np.unique(planned.pool.group[rows], return_inverse=True)[1]
        parts = pool.x[rows], pool.y[rows], pool.task[rows], groups
        assert digest == hashlib.sha256(b"".join(part.tobytes() for part in parts)).hexdigest()


def test_an_error_in_a_block_is_raised_for_the_rank_that_has_it():
    def one(rank):
        if rank == 11:
            raise ConfigError("rank 11")
        return -rank

    blocks = []
    value = BatchedCache(one, lambda block: blocks.append(block) or [(rank, one(rank)) for rank in block], range(24), 8)
    assert [value(rank) for rank in (9, 10, 0, 1, 0, 30)] == [-9, -10, 0, -1, 0, -30]
    assert blocks == [range(8, 16), range(8)]
    with pytest.raises(ConfigError, match="rank 11"):
        value(11)


@pytest.mark.parametrize("order", ["C", "F"])
@pytest.mark.parametrize("dtype", [np.float64, np.float32])
@pytest.mark.parametrize("features", [1, 5])
def test_the_common_scale_has_the_bits_of_single_ranks_however_the_rows_are_stored(order, dtype, features):
    planned = job_of({"data": f"synthetic:rows=200,features={features}", "targets": "common"})
    pool = replace(planned.pool, x=np.array(planned.pool.x + 3, dtype, order=order))
    together, alone = replace(planned._data, pool=pool), replace(planned._data, pool=pool)
    vars(alone)["block"] = 1
    ours, theirs = (
        np.concatenate([*data.get_feature_scaling(0)[0], data.get_target_units(0)]) for data in (together, alone)
    )
    assert ours.tobytes() == theirs.tobytes()
