"""Feature maps: kernels as inner products, and linear methods on them."""

from __future__ import annotations

import json
from math import comb, log, sqrt
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.cli.main import cli
from dmtl.core.errors import ConfigError
from dmtl.data.features import MAX_MAPPED_FEATURES, RBF, Polynomial
from dmtl.planner.plan import Plan, plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config

RANKS = 5
ROUNDS = 4
"""more than enough for the exact average on a ring of five"""


def gaussian(x: np.ndarray, z: np.ndarray, width: float) -> np.ndarray:
    """exp(-|x - z|^2 / (2 width^2)) of all pairs of rows."""
    return np.exp(-((x[:, None] - z[None]) ** 2).sum(axis=-1) / (2 * width**2))


def points(count: int, columns: int, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).standard_normal((count, columns))


def inner(component: RBF | Polynomial, x: np.ndarray, seed: int = 0) -> np.ndarray:
    phi = component.drawn(x.shape[1], seed)(x)
    return phi @ phi.T


# rbf


@pytest.mark.parametrize(("count", "columns", "width"), [(100, 1, 0.5), (2000, 4, 1.5)])
def test_random_features_approximate_the_kernel_within_the_bound_of_hoeffding(
    count: int, columns: int, width: float
) -> None:
    x, pairs = points(30, columns), comb(30, 2)
    bound = sqrt(4 * log(2 * pairs / 1e-3) / count)  # for all pairs together with a probability of 0.999
    for orthogonal in (False, True):  # the bound is for independent draws, and the others vary less
        error = inner(RBF(count, width, orthogonal), x) - gaussian(x, x, width)
        assert 0 < np.abs(error).max() < bound
        assert np.abs(np.diag(error)).max() < 1e-12


def test_random_features_are_unbiased_and_orthogonal_ones_vary_less() -> None:
    x = points(6, 10) / sqrt(20)  # about 1 apart
    off, variance = ~np.eye(6, dtype=bool), {}
    for orthogonal in (False, True):
        kernels = np.array([inner(RBF(40, 1.0, orthogonal), x, seed) for seed in range(500)])
        error = kernels.mean(axis=0) - gaussian(x, x, 1.0)
        assert (np.abs(error) < 4.5 * kernels.std(axis=0) / sqrt(500))[off].all()
        variance[orthogonal] = kernels.var(axis=0)[off].mean()
    assert variance[True] < 0.5 * variance[False]


def test_the_default_width_is_the_root_of_the_number_of_columns() -> None:
    x = points(8, 9)
    assert np.array_equal(inner(RBF(20), x), inner(RBF(20, width=3.0), x))
    assert not np.isclose(RBF(20).drawn(9, 0)(x), RBF(20).drawn(9, 1)(x)).all(axis=0).any()


# polynomial


@settings(max_examples=30)
@given(
    columns=st.integers(1, 6),
    degree=st.sampled_from([2, 3]),
    offset=st.sampled_from([0.0, 0.3, 2.5]),
    seed=st.integers(0, 2**32 - 1),
)
def test_polynomial_features_give_the_polynomial_kernel(columns: int, degree: int, offset: float, seed: int) -> None:
    x = np.random.default_rng(seed).uniform(-1, 1, (7, columns))
    exact, tolerance = (offset + x @ x.T) ** degree, 1e-12 * (offset + columns) ** degree
    np.testing.assert_allclose(inner(Polynomial(degree, offset), x), exact, rtol=0, atol=tolerance)


def test_every_product_is_one_feature_and_their_number_is_limited() -> None:
    for degree in (2, 3):
        for offset, count in ((0.0, comb(4 + degree - 1, degree)), (1.0, comb(4 + degree, degree))):
            phi = Polynomial(degree, offset).drawn(4, 0)(points(50, 4))
            assert phi.shape == (50, count)
            assert np.linalg.matrix_rank(phi) == count
    assert Polynomial().drawn(198, 0)(np.ones((1, 198))).shape == (1, comb(200, 2))
    with pytest.raises(ConfigError, match=f"degree=2 makes 20100 features of 199, more than {MAX_MAPPED_FEATURES}"):
        Polynomial().drawn(199, 0)


# in a run


def curved(folder: Path) -> str:
    """A file with a task per rank: sin(2 x_1) x_2 and a bend that differs between tasks."""
    rng = np.random.default_rng(0)
    task = np.repeat(np.arange(RANKS), 60)
    x = rng.uniform(-2, 2, (len(task), 2))
    y = np.sin(2 * x[:, 0]) * x[:, 1] + 0.3 * np.cos(x[:, 0] + task) + 0.05 * rng.standard_normal(len(task))
    np.savez(folder / "curved.npz", x=x, y=y, task=task)
    return f"file:{folder}/curved.npz"


def job(data: str, features: str | None, l2: float = 0.0, bias: bool = False) -> Plan:
    task = f"least-squares:l2={l2},bias={str(bias).lower()}"
    raw = {"data": data, "algorithm": "dinuzzo:strength=0.01,share=0.6", "task": task, "test": 0.3, "targets": "none"}
    return plan(parse_config({**raw, "features": features} if features else raw))


def predicted(run: Plan) -> np.ndarray:
    """The predictions of each rank's model on its test rows."""
    nodes = [run.node(rank) for rank in range(run.topology.size)]
    states = run_nodes(nodes, ROUNDS)
    return np.concatenate([node.task.parts.test.x @ state.x for node, state in zip(nodes, states, strict=True)])


def exact(run: Plan, kernel, l2: float = 0.0, strength: float = 0.01, share: float = 0.6) -> np.ndarray:
    """The same of (K o C + strength diag(n_t)) c = y over the rows of all ranks; ``run`` has no feature map."""
    parts = [run.dataset(rank) for rank in range(run.topology.size)]
    sizes = [len(part.y) for part in parts]
    owner = np.repeat(np.arange(len(parts)), sizes)
    x, y = (np.concatenate([getattr(part, key) for part in parts]) for key in "xy")
    tasks = share + (1 - share) * np.eye(len(parts))
    tasks = np.linalg.solve(np.eye(len(parts)) + l2 / strength * tasks, tasks)  # C (I + l2 / strength C)^-1
    c = np.linalg.solve(kernel(x, x) * tasks[np.ix_(owner, owner)] + strength * np.diag(np.repeat(sizes, sizes)), y)
    return np.concatenate([(kernel(part.test_x, x) * tasks[t, owner]) @ c for t, part in enumerate(parts)])


@pytest.mark.parametrize(("degree", "offset", "l2", "bias"), [(2, 1.0, 0.0, False), (3, 0.5, 0.02, True)])
def test_a_linear_method_on_polynomial_features_is_kernel_ridge_regression(
    tmp_path: Path, degree: int, offset: float, l2: float, bias: bool
) -> None:
    data = curved(tmp_path)
    kernel = exact(job(data, None), lambda x, z: (offset + x @ z.T) ** degree + bias, l2)
    ours = predicted(job(data, f"polynomial:degree={degree},offset={offset}", l2, bias))
    np.testing.assert_allclose(ours, kernel, rtol=0, atol=1e-8)


def test_random_features_learn_a_curve_and_approach_the_kernel_method(tmp_path: Path) -> None:
    data = curved(tmp_path)
    line = job(data, None, bias=True)
    targets = np.concatenate([line.dataset(rank).test_y for rank in range(RANKS)])
    kernel = exact(line, lambda x, z: gaussian(x, z, 0.7))
    few, many = (predicted(job(data, f"rbf:count={count},width=0.7")) for count in (20, 300))
    assert np.linalg.norm(many - targets) < np.linalg.norm(predicted(line) - targets) / 2
    assert np.linalg.norm(many - kernel) < np.linalg.norm(few - kernel) / 2


def test_features_are_mapped_after_standardisation_and_poison_and_before_rounding() -> None:
    raw = {
        "data": "synthetic:features=4,rows=20",
        "ranks": 4,
        "byzantine": [{"ranks": [2], "poison": "noise-features"}],
    }
    plain = plan(parse_config(raw))
    run = plan(parse_config({**raw, "features": "rbf:count=6", "dtype": "float32"}))
    for rank in (0, 2):
        x = run.dataset(rank).x
        assert x.dtype == np.float32
        assert np.array_equal(x, run.features(plain.dataset(rank).x).astype(np.float32))
        assert run.dataset(rank).truth is None


@pytest.mark.parametrize(
    ("component", "setting", "value"),
    [
        *((RBF, "count", 0), (RBF, "count", 7), (RBF, "width", 0.0), (RBF, "width", np.inf)),
        *((Polynomial, "degree", 1), (Polynomial, "offset", -1.0), (Polynomial, "offset", np.nan)),
    ],
)
def test_settings_out_of_range_are_refused(component: type, setting: str, value: float) -> None:
    with pytest.raises(ConfigError, match=rf"^'\w+' has {setting}={value}"):
        component(**{setting: value})


def dmtl(*arguments: str) -> str:
    done = CliRunner().invoke(cli, arguments)
    assert done.exit_code == 0, done.output
    return done.stdout


def test_a_report_compares_runs_with_the_baseline_on_the_same_features(tmp_path: Path) -> None:
    folders = []
    for method in ("local", "dinuzzo"):
        for name, features in {"linear": (), "mapped": ("--features", "polynomial")}.items():
            folders.append(str(tmp_path / f"{method}-{name}"))
            flags = ("--algorithm", method, "--ranks", "4", "--rounds", "3", "--data", "synthetic:features=3")
            dmtl("run", "-q", *flags, *features, "--name", f"{method}-{name}", "--out", folders[-1])
    config = (tmp_path / "dinuzzo-mapped" / "config.toml").read_text()
    assert '[features]\nname = "polynomial"\ndegree = 2\noffset = 1.0\n' in config
    runs = json.loads(dmtl("report", *folders, "--json"))["runs"]
    assert [run["features"] for run in runs] == ["", "polynomial:degree=2,offset=1.0"] * 2
    assert "local-linear" in runs[2].values()
    assert "local-mapped" in runs[3].values()
