"""An operation on batched values is that on each node's value, bit for bit, or it is refused."""

from __future__ import annotations

import math

import numpy as np
import pytest

import dmtl.core._batched.functions  # noqa: F401
from dmtl.core._batched.values import (
    Batched,
    BatchError,
    SplitError,
    apply_batched_if_exact,
    each,
    either,
    from_batch,
    number,
    to_batch,
)

N = 5


def written(a, v, s, i):
    array = np.zeros(a.shape, a.dtype, like=a)
    array[i], array[:, 0] = v, s
    array[a > 1] = 0
    array[np.arange(2), np.arange(2)] = v[:2]
    array[:, np.array([2, 1])] += a[:, :2]
    return array


EXPRESSIONS = {
    "numbers": lambda a, v, s, i: (
        s * a,
        v / s,
        1 / (s + 2),
        s**0.5,
        i % 2,
        (s > 1) + (s > 2),
        np.exp(s) * v,
        a[0, 0] * s,
    ),
    "functions": lambda a, v, s, i: (each(math.exp, s), number(v[0]), either(s > 1, 1.0, s) * v, v.tolist()),
    "products": lambda a, v, s, i: (
        a @ v,
        a.dot(v),
        a.T @ a,
        a @ a.T,
        v @ v,
        a[:, 0] @ a,
        np.ones(4) @ a,
        a[:, ::2] @ v[::2],
    ),
    "more products": lambda a, v, s, i: (np.vecdot(a, v), np.vdot(a, a), np.outer(v, v), np.tensordot(v, a.T, 1)),
    "sums": lambda a, v, s, i: (a.sum(), a.sum(axis=0), a.T.sum(axis=-1), a.mean(), (a > 0).sum(axis=1), v.cumsum()),
    "norms": lambda a, v, s, i: (np.linalg.norm(v), np.linalg.norm(a), np.linalg.norm(a, axis=1), a.max(initial=0.0)),
    "orders": lambda a, v, s, i: (np.sort(a, axis=0), np.sort(a), v[np.argsort(v)], v.argmax(), a.argmin(axis=0)),
    "zeros and NaN": lambda a, v, s, i: (np.sort(a * (a > 0), axis=0), np.sort(np.where(a > 1, np.nan, a), axis=0)),
    "indices": lambda a, v, s, i: (
        a[i],
        a[i, 1:],
        a[:, i],
        a[..., None],
        v[v >= np.sort(v)[3]],
        a[:, [2, 0]].sum(axis=1),
    ),
    "diagonals": lambda a, v, s, i: (np.diag(v), np.diag(a), a.diagonal()),
    "writing": written,
    "joining": lambda a, v, s, i: (
        np.concatenate(([s], v)),
        np.vstack((v, a)),
        np.append(v, s),
        np.stack((v, v), axis=1),
    ),
    "choosing": lambda a, v, s, i: (np.where(a > 0, s, v), np.clip(a, -s, v * v), np.maximum(s, v), np.full_like(v, s)),
    "matrices": lambda a, v, s, i: (
        *np.linalg.eigh(a @ a.T),
        np.linalg.solve(a[:, :4], v[:4]),
        np.diagonal(np.tril(a)),
    ),
}


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("name", EXPRESSIONS)
def test_each_node_gets_what_it_would_alone(name, dtype):
    rng = np.random.default_rng(0)
    own = [
        (rng.normal(size=(4, 11)).astype(dtype), rng.normal(size=11).astype(dtype), 0.7 * i + 0.1, i % 4)
        for i in range(N)
    ]
    by_node = from_batch(EXPRESSIONS[name](*to_batch(own)), N)
    for arguments, values in zip(own, by_node, strict=True):
        for index, (value, expected) in enumerate(zip(values, EXPRESSIONS[name](*arguments), strict=True)):
            assert (type(value), np.shape(value)) == (type(expected), np.shape(expected)), index
            assert np.asarray(value).tobytes() == np.asarray(expected).tobytes(), index


def test_nodes_that_take_other_branches_are_told_apart():
    with pytest.raises(SplitError) as error:
        bool(to_batch([1.0, -1.0, 2.0]) > 0)
    assert sorted(group.tolist() for group in error.value.list_groups()) == [[0, 2], [1]]
    with pytest.raises(SplitError):
        float(to_batch([0.0, -0.0]))
    with pytest.raises(SplitError):
        to_batch([np.zeros(2), np.zeros(3)])


@pytest.mark.parametrize(
    "wrong",
    [
        np.asarray,
        lambda v: np.add(v, 1, out=np.zeros(3)),
        lambda v: np.zeros(3).__setitem__(..., v),
        lambda v: np.copyto(np.zeros(3), v),
        lambda v: f"{v}",
    ],
)
def test_values_of_several_nodes_never_pass_for_one(wrong):
    with pytest.raises(BatchError):
        wrong(Batched(np.arange(9.0).reshape(3, 3)))


def test_a_sum_in_another_order_is_noticed_although_the_first_values_are_zeros():
    def backwards(rows):
        return rows[:, ::-1].cumsum(axis=1)[:, -1]

    def forwards(row):
        return row.cumsum()[-1]

    apply_batched_if_exact(forwards, backwards, backwards, Batched(np.zeros((40, 3))))
    rows = np.random.default_rng(1).normal(size=(40, 3))
    expected = [forwards(row) for row in rows]
    assert backwards(rows).tolist() != expected
    assert apply_batched_if_exact(forwards, backwards, backwards, Batched(rows)).rows.tolist() == expected


@pytest.mark.parametrize("lines", range(2, 13))
def test_exchanges_sort_every_column_of_zeros_and_ones(lines):
    columns = (np.arange(2**lines) >> np.arange(lines)[:, None] & 1).astype(float)  # and so they sort any
    assert np.array_equal(np.sort(Batched(np.array([columns] * 2)), axis=0).rows[1], np.sort(columns, axis=0))
