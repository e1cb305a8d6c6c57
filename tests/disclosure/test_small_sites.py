"""A site that cannot hide its rare rows among others leaves out their columns."""

import numpy as np
import pytest

import dmtl
from dmtl.disclosure.blending import blend_exposed_rows
from dmtl.disclosure.exposure import find_rare_columns
from tests.planner.test_rebuilt_rows import draw_site, plan_sites

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def draw_sites():
    """The first site has 14 rows, of which nine have a level of their own."""
    sites = [(0, np.minimum(np.arange(14), 9)), (1, np.arange(90) % 10), (2, np.arange(90) % 10)]
    tables = [draw_site(len(levels), seed).assign(level=[f"z{level}" for level in levels]) for seed, levels in sites]
    return [table.assign(y=table.y / 2 + table.x1) for table in tables]


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "auto:summaries=false", "gossip", "diffusion"])
def test_no_column_of_the_sums_behind_the_models_is_a_row(algorithm, tmp_path):
    tables = draw_sites()
    for min_count, expected_count in ((1, 9), (3, 0)):
        plan = plan_sites(tables, tmp_path, min_count, algorithm=algorithm)
        scale, _ = plan.scaling(0)
        x = plan.node(0).task._get_observations().x[:, :-1] * scale.deviation + scale.mean
        guesses = x[:, 3:].T @ x[:, :3]
        rows = tables[0][["x1", "x2", "x3"]].to_numpy()
        assert sum(np.isclose(rows, guess).all(axis=1).any() for guess in guesses) == expected_count
    assert "leaves 9 of its features, from 'level', out of the rounds" in " ".join(plan.private_notes([0]))


def test_the_site_does_no_worse_than_alone(tmp_path):
    plan_sites(draw_sites(), tmp_path, 3)
    data = f"{tmp_path},target=y,categories=onehot,min_count=3"
    new_rows = draw_site(200, 5).assign(level="z9")

    def measure(algorithm):
        out = tmp_path / "runs" / algorithm[:5]
        dmtl.simulate("complete", data=data, test=0.0, algorithm=algorithm, out=out)
        return np.square(dmtl.load(out).predict(new_rows, task="0") - new_rows.x1).mean()

    assert measure("empirical-bayes") <= 1.05 * measure("local:best=true")


@pytest.mark.parametrize("seed", range(40))
def test_no_column_of_any_small_table_stays_rare(seed):
    rng = np.random.default_rng(seed)
    rows, visits = rng.integers(3, 25), rng.integers(1, 4)
    x = np.hstack((rng.normal(size=(rows, 2)), rng.random((rows, rng.integers(1, 30))) < rng.uniform(0.02, 0.3)))
    groups = np.arange(rows).repeat(visits)
    targets = np.eye(3)[rng.choice(3, rows, p=[0.8, 0.15, 0.05])][groups]
    blended = blend_exposed_rows(x[groups], targets, 3, rng, groups if visits > 1 else None)
    assert not find_rare_columns(blended.x, groups, 3).any()
    assert not find_rare_columns(np.hstack((blended.x, targets))[blended.cells < 0], groups[blended.cells < 0], 3).any()
    for cell in range(blended.cells.max() + 1):
        assert len({*groups[blended.cells == cell]}) >= 3


def test_no_row_of_a_site_with_more_indicators_than_rows_lies_in_the_span_of_its_sums():
    """Otherwise a search for vectors of 0 and 1 in that span gives each row, with its other columns."""
    rng = np.random.default_rng(0)
    x = np.column_stack([rng.normal(size=12), *(rng.permutation(12) < 6 for _ in range(20))])
    blended = blend_exposed_rows(x, rng.normal(size=(12, 1)), 3, rng).x
    assert np.abs(x - x @ np.linalg.pinv(blended) @ blended).max(axis=1).min() > 0.1
    assert blended.mean(axis=0) == pytest.approx(x.mean(axis=0))
