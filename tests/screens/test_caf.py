"""CAF: its definition, the outputs of ByzFL, two bounds, hostile rows and equal bits."""

import tracemalloc
from itertools import combinations

import numpy as np
import pytest

import dmtl
from dmtl.screens import CAF
from tests.support import commands
from tests.support.runs import check_equal

BYZFL_OUTPUTS = [
    (1, [[0, -3, 4, 2, 9]], [1.5197657394]),
    (1, [[1, -1, 4, 2, 5], [0, 1, -1, 0, 4], [2, 2, -4, 3, 1]], [1.9616606542, 1.3112367337, 1.9785001891]),
    (2, [[0, 2, -3, 3, -1, 6, 7], [1, 3, 1, -2, 3, 5, 5]], [1.2653281319, 1.4601484495]),
    (3, [[-2, 4, 4, -3, 2, 2, 1, 5], [-4, -2, 2, 2, -3, 4, 4, 6]], [2.5253416508, 2.9170674839]),
    # For these two, ByzFL's maximum of tau was also restricted to the vectors with c > 0.
    (2, [[-3, -4, -1, -3, 2, 9, 2], [-4, -3, -2, -2, -2, 6, 9]], [-1.5041668971, -2.4857117298]),
    (3, [[3, -3, 2, 2, -1, 9, 4, 6], [2, 3, 2, 1, 4, 7, 5, 1]], [2.3843570638, 1.7393464692]),
]
"""f, the columns of the input, and the output of ByzFL 0.0.11 with 3000 power steps in place of one."""
SHAPES = [(3, 1), (5, 1), (5, 2), (8, 2), (7, 3)]
"""The number of vectors, and f."""


def mix(f, rows):
    return CAF(f)(rows, np.full(len(rows), 1 / len(rows)), (), None, None)


def filter_by_covariance(f, rows):
    """Follow the definition in d dimensions."""
    shares = np.ones(len(rows))
    passes = []
    while shares.sum() > len(rows) - 2 * f:
        mean = np.average(rows, axis=0, weights=shares)
        eigenvalues, eigenvectors = np.linalg.eigh((rows - mean).T * shares @ (rows - mean) / shares.sum())
        passes.append((eigenvalues[-1], mean))
        tau = ((rows - mean) @ eigenvectors[:, -1]) ** 2
        shares = shares * (1 - tau / tau[shares > 0].max())
    return min(passes, key=lambda entry: entry[0])[1]


def draw_attacked_rows(m, f):
    """Yield honest vectors in clusters, followed by f malicious ones at distances from 0.3 to 30."""
    rng = np.random.default_rng([m, f])
    for d in (1, 2, 6) * 20:
        rows = rng.choice([-1.0, 0.0, 1.0], (m, d)) + 0.01 * rng.standard_normal((m, d))
        rows[m - f :] = 10 ** rng.uniform(-0.5, 1.5, (rng.choice([1, f]), 1)) / np.sqrt(d)
        yield rows


@pytest.mark.parametrize(("f", "columns", "expected"), BYZFL_OUTPUTS)
def test_it_gives_the_outputs_of_byzfl_with_exact_eigenvectors(f, columns, expected):
    np.testing.assert_allclose(mix(f, np.array(columns, float).T).value, expected, rtol=0, atol=1e-9)


@pytest.mark.parametrize(("m", "f"), [*SHAPES, (21, 6)])
@pytest.mark.parametrize("d", [1, 4, 160])
def test_it_is_its_definition(m, f, d):
    rng = np.random.default_rng([m, f, d])
    rows = rng.standard_normal((m, d)) * rng.uniform(0.5, 5, (m, 1))
    np.testing.assert_allclose(mix(f, rows).value, filter_by_covariance(f, rows), rtol=0, atol=1e-10)


@pytest.mark.parametrize(("m", "f"), SHAPES)
def test_the_squared_error_is_within_kappa_times_the_top_eigenvalue_of_any_m_minus_f_vectors(m, f):
    kappa = 6 * f / (m - f) * (1 + f / (m - 2 * f)) ** 2
    for rows in draw_attacked_rows(m, f):
        subsets = rows[list(combinations(range(m), m - f))]
        means = subsets.mean(axis=1)
        eigenvalues = np.linalg.norm(subsets - means[:, None], 2, axis=(1, 2)) ** 2 / (m - f)
        assert np.all(np.sum((mix(f, rows).value - means) ** 2, axis=1) <= kappa * eigenvalues + 1e-20)


@pytest.mark.parametrize(("m", "f"), SHAPES)
def test_the_declared_bound_holds(m, f):
    factor = CAF(f).bound(np.full(m, 1 / m), f, 1).factor
    for rows in draw_attacked_rows(m, f):
        radius = np.linalg.norm(rows[: m - f] - rows[0], axis=1).max()
        assert np.linalg.norm(mix(f, rows).value - rows[0]) <= factor * radius


@pytest.mark.parametrize("sizes", [(1e20, 1e20), (1e20, -1e20), (1e97, 1e97), (1e97, 1e30)])
@pytest.mark.parametrize("d", [3, 2000])
def test_huge_vectors_are_dropped_and_cost_the_others_no_digits(sizes, d):
    rows = np.random.default_rng(1).standard_normal((9, d))
    rows[[2, 5]] = np.array(sizes)[:, None]
    mixed = mix(2, rows)
    assert not mixed.trust[[1, 4]].any()
    honest = np.delete(rows, [2, 5], axis=0)
    assert np.linalg.norm(mixed.value - honest.mean(axis=0)) < np.linalg.norm(honest.std(axis=0))


def test_equal_vectors_are_returned_and_outvote_f_others():
    rows = np.full((7, 3), 2.5)
    np.testing.assert_array_equal(mix(3, rows).trust, np.ones(6))
    np.testing.assert_allclose(mix(3, rows).value, rows[0], rtol=1e-15)
    rows[4:] = -1e6
    np.testing.assert_array_equal(mix(3, rows).trust, [1, 1, 1, 0, 0, 0])
    np.testing.assert_allclose(mix(3, rows).value, rows[0], rtol=1e-15)


@pytest.mark.parametrize(("m", "f", "feasible"), [(6, 0, 0), (1, 1, 0), (2, 1, 0), (4, 5, 1)])
def test_f_shrinks_to_what_the_vectors_allow_and_0_gives_the_mean(m, f, feasible):
    rows = np.random.default_rng(2).standard_normal((m, 3))
    expected = filter_by_covariance(feasible, rows) if feasible else rows.mean(axis=0)
    np.testing.assert_allclose(mix(f, rows).value, expected, rtol=0, atol=1e-12)


def test_eigenvectors_that_tie_prefer_no_vector():
    angles = 2 * np.pi * np.arange(3) / 3
    triangle = np.stack([np.cos(angles), np.sin(angles)], axis=1)
    mixed = mix(3, np.concatenate([triangle, triangle, 9 * triangle]))
    np.testing.assert_array_equal(mixed.trust, [1, 1, 1, 1, 1, 0, 0, 0])
    np.testing.assert_allclose(mixed.value, 0, atol=1e-14)


def test_long_vectors_need_less_memory_than_a_copy_of_them():
    rows = np.random.default_rng(3).standard_normal((9, 200_000))
    mix(2, rows)  # A first call may import modules.
    tracemalloc.start()
    try:
        mix(2, rows)
        assert tracemalloc.get_traced_memory()[1] < rows.nbytes / 2
    finally:
        tracemalloc.stop()


def test_the_name_in_byzfl_is_accepted():
    assert dmtl.load({"screen": "NNM:f=1+CAF:f=2"}).screen == dmtl.load({"screen": "nnm:f=1+caf:f=2"}).screen


@pytest.mark.mpi
def test_mpi_ranks_have_the_bits_of_the_simulator(shared_job, tmp_path):
    command = ("run", "--ranks=7", "--topology=complete", "--byzantine=2", "--attack=alie", "--screen=CAF")
    command += ("--algorithm=diffusion",)
    shared_job(3, *command, "--rounds=8", "--out", str(tmp_path / "ranks"))
    commands.dmtl(*command, "--rounds=8", "--out", str(tmp_path / "simulated"))
    check_equal(tmp_path / "ranks", tmp_path / "simulated", 7)
