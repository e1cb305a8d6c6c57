"""Every penalty of the registry against what defines its proximal map, its dual norm and its sums."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.penalties.penalty import Gauge, Linked, Placed, Summed
from dmtl.algorithms.penalties.spectral import Clustered, Relationship
from dmtl.algorithms.penalties.tree import Tree
from dmtl.core.errors import ConfigError
from dmtl.core.strengths import resolve_relative_strengths
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.specs import make_from_spec
from tests.support.networks import GRAPHS
from tests.support.shortcuts import make_graph_info

T, D = 8, 5
GRAPH = make_graph_info(GRAPHS["random"])


def known(name: str):
    """A penalty with the settings of its example, for gradients of size 1, on the edges of a graph if it needs them."""
    component = find_component("penalty", name)
    penalty = resolve_relative_strengths(component(**component.example), np.eye(D, T))
    return penalty.linked(GRAPH) if isinstance(penalty, Linked) else penalty


PENALTIES = {name: known(name) for name in list_component_names("penalty")}


def of(kind: type) -> list[str]:
    return [name for name, penalty in PENALTIES.items() if isinstance(penalty, kind)]


@pytest.mark.parametrize("name", PENALTIES)
@given(seed=st.integers(0, 10**6), step=st.floats(0.01, 20.0), scale=st.floats(0.01, 5.0))
@settings(max_examples=8)
def test_the_proximal_map_leaves_a_subgradient(name, seed, step, scale):
    """g(U) >= g(P) + <(V - P) / step, U - P> for all U: (V - P) / step is in dg(P), so P is the proximal point."""
    penalty, rng = PENALTIES[name], np.random.default_rng(seed)
    v = scale * rng.standard_normal((penalty.copies * D, T))
    p = penalty.prox(v, step)
    slope, value = (v - p) / step, penalty.value(p)
    tried = [0 * p, v, -p, p / 2, 2 * p, *(p + scale * 10.0**-e * rng.standard_normal(p.shape) for e in (0, 2, 4))]
    for u in tried:
        room = 1e-9 * (1 + abs(value) + abs(np.sum(slope * p)))
        assert penalty.value(u) >= value + np.sum(slope * (u - p)) - room


@pytest.mark.parametrize("name", of(Gauge))
def test_the_dual_norm_is_the_smallest_step_that_shrinks_a_matrix_to_zero(name):
    penalty, rng = PENALTIES[name], np.random.default_rng(0)
    g = rng.standard_normal((D, T))
    dual = penalty.dual(g)
    assert max(np.sum(g * w) / penalty.value(w) for w in rng.standard_normal((100, D, T))) <= dual
    assert not penalty.prox(g, dual * (1 + 1e-12)).any()
    assert penalty.prox(g, dual * (1 - 1e-6)).any()
    assert type(penalty)(0.0).dual(g) == np.inf
    assert type(penalty)(0.0).dual(0 * g) == 0


@pytest.mark.parametrize("name", of(Summed))
@pytest.mark.parametrize("d", [D, 12])
def test_a_task_finds_its_column_from_one_sum(name, d):
    penalty = PENALTIES[name]
    each = [penalty.bind_rank(rank) if isinstance(penalty, Placed) else penalty for rank in range(T)]
    v = 2 * np.random.default_rng(d).standard_normal((penalty.copies * d, T))
    total = np.sum([local.summary(column) for local, column in zip(each, v.T, strict=True)], axis=0)
    assert total.shape == (penalty.length(penalty.copies * d),)
    columns = np.stack([local.shrink(column, total, 0.6) for local, column in zip(each, v.T, strict=True)], axis=1)
    assert np.allclose(columns, penalty.prox(v, 0.6), rtol=0, atol=1e-11)


def test_learned_relations_are_the_squared_trace_norm():
    """min_Omega tr(W Omega^-1 W') over Omega >= 0 with trace 1 is |W|_*^2, at Omega = (W'W)^(1/2) / trace."""
    w = np.random.default_rng(3).standard_normal((D, 4))
    values, vectors = np.linalg.eigh(w.T @ w)
    best = (vectors * np.sqrt(values)) @ vectors.T / np.sqrt(values).sum()
    assert Relationship(2.0, 3.0).value(w) == pytest.approx(
        np.trace(w @ np.linalg.solve(best, w.T)) + 1.5 * np.sum(w * w)
    )


def test_the_clustered_penalty_is_the_minimum_over_relaxed_clusters_of_tasks_or_of_features():
    penalty, w = Clustered(2, 0.7, 0.3), np.random.default_rng(3).standard_normal((D, T))
    sigma, value = np.linalg.svd(w, compute_uv=False), penalty.value(w)
    for rows in (w, w.T):
        _, _, vectors = np.linalg.svd(rows, full_matrices=False)
        m = (vectors.T * penalty.members(sigma)) @ vectors  # M, which shares the singular vectors
        assert np.trace(m) == pytest.approx(2)
        cost = 0.7 * 0.3 * 1.3 * np.trace(rows @ np.linalg.solve(0.3 * np.eye(len(m)) + m, rows.T))
        assert cost == pytest.approx(value)


@pytest.mark.parametrize("k", [1, 2, 4, 5, 9])
def test_relaxed_clusters_meet_their_optimality_conditions(k):
    sigma = np.array([5.0, 3.0, 2.0, 1.0, 0.5])
    members = Clustered(k, 1.0, 0.2).members(sigma)
    assert members.sum() == pytest.approx(min(k, 5))
    assert members.min() >= 0
    assert members.max() <= 1
    slopes = sigma / (0.2 + members)
    inside = (members > 0) & (members < 1)
    assert np.allclose(slopes[inside], slopes[inside][:1])  # equal multipliers
    assert slopes[members == 1].min(initial=np.inf) >= slopes[members < 1].max(initial=0) - 1e-9


def test_a_hierarchy_is_the_ridge_of_its_parts_at_the_best_ones():
    """min over the parts with sum W of own/2 |u_t|^2 + group/2 |u_g|^2 + common/2 |u_0|^2, by least squares."""
    penalty = Tree("0-3|4-6/0-1|2-3", 0.8, 0.3, 0.2).linked(GRAPH)
    groups, w = ([0, 1, 2, 3], [4, 5, 6], [0, 1], [2, 3]), np.random.default_rng(0).standard_normal((D, T))
    parts = [np.eye(T)[:, [t]] for t in range(T)]
    parts += [np.isin(np.arange(T), group).astype(float)[:, None] for group in groups]
    parts += [np.eye(T)[:, [7]], *(np.eye(T)[:, [t]] for t in (4, 5, 6, 7)), np.ones((T, 1))]
    ridge = np.concatenate(([0.8] * T, [0.3] * (len(parts) - T - 1), [0.2]))
    scaled = np.concatenate(parts, axis=1) / np.sqrt(ridge)
    u = np.linalg.lstsq(scaled, w.T, rcond=None)[0]  # the solution of smallest norm
    assert penalty.value(w) == pytest.approx(np.sum(u * u) / 2)


def test_a_group_with_a_rank_beyond_the_last_is_refused():
    with pytest.raises(ConfigError, match="rank 9"):
        Tree("0-9").linked(GRAPH)


@pytest.mark.parametrize(
    ("spec", "named"),
    [
        ({"name": "l21", "strength": "-1"}, "strength=-1.0"),
        ({"name": "clustered", "k": "0"}, "k=0"),
        ({"name": "clustered", "k": "2", "eta": "0"}, "eta=0.0"),
        ({"name": "sparse-low-rank", "radius": "nan"}, "radius=nan"),
        ({"name": "dirty", "own": "inf"}, "own=inf"),
        ({"name": "tree", "groups": "0-3|2-4"}, "'0-3|2-4' has a rank twice"),
        ({"name": "tree", "groups": "0-3|4-7/2-5"}, "'0-3|4-7/2-5' cross"),
        ({"name": "tree", "groups": "a-b"}, "'a-b'"),
        ({"name": "tree", "groups": "3-1"}, "'3-1'"),
        ({"name": "tree", "own": "0"}, "own=0.0"),
    ],
)
def test_an_error_about_a_setting_names_its_value(spec, named):
    with pytest.raises(ConfigError) as caught:
        make_from_spec("penalty", spec)
    assert named in str(caught.value)
