"""Images are measured in blocks and scaled in place, with the bits of the plain formulas."""

import numpy as np
import pytest

import dmtl
from dmtl.data.pool import Pool, take_features
from dmtl.data.scale import compute_image_statistics, compute_statistics


@pytest.mark.parametrize("order", "CF")
@pytest.mark.parametrize(("count", "side"), [(1, 2), (40000, 2), (500, 28), (3, 300)])
def test_statistics_in_blocks_have_the_bits_of_those_of_the_whole_table(count, side, order):
    rng = np.random.default_rng(0)
    x = rng.integers(0, 256, (count + 2, side * side), np.uint8).copy(order)
    x[:, 0] = 77
    indices = np.arange(len(x))
    pool = Pool(x, np.zeros(len(x)), 0 * indices, indices, image_shape=(1, side, side))
    rows = rng.permutation(len(x))[:count]
    expected = compute_statistics(take_features(pool, rows))
    assert np.array(compute_image_statistics(pool, rows)).tobytes() == np.array(expected).tobytes()


@pytest.mark.parametrize("dtype", [np.uint8, np.float64])
def test_scaling_and_the_users_writes_leave_the_images_of_a_plan_as_they_were_read(tmp_path, dtype):
    rng = np.random.default_rng(0)
    np.savez(tmp_path / "images.npz", x=rng.integers(0, 256, (60, 8, 8)).astype(dtype), y=np.arange(60) % 3)
    plan = dmtl.plan(dmtl.load({"data": str(tmp_path / "images.npz"), "rounds": 1, "test": 0.0}), ranks=3)
    (mean, deviation), _ = plan.scaling(0)
    expected = (take_features(plan.pool, plan.rows[0]) - mean) / deviation
    plan.dataset(0).x[:] = 0
    assert plan.pool.image_shape
    assert plan.dataset(0).x.tobytes() == expected.tobytes()
