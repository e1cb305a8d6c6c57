"""The scale of features on which ranks agree before round 0."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.data.pool import Pool
from dmtl.data.scale import Statistics, compute_common_scale, compute_statistics, is_scale_disputed
from dmtl.planner.checks.data_warnings import get_column_name, warn_of_scales
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config


def ranks(seed, count):
    rng = np.random.default_rng(seed)
    return [compute_statistics(rng.normal(rng.normal(0, 3), 2, (rows, 3))) for rows in rng.integers(1, 50, count)]


@pytest.mark.parametrize("claim", [np.inf, -np.inf, np.nan, 1e300, -1e300, 0.0, 1e-300])
@pytest.mark.parametrize(("honest", "liars"), [(6, 5), (2, 1), (5, 4)])
def test_a_minority_of_liars_leaves_the_scale_within_what_honest_ranks_say(claim, honest, liars):
    true = ranks(0, honest)
    for variance in (claim, np.inf, 0.0):
        scale = compute_common_scale([Statistics(np.full(3, claim), np.full(3, variance))] * liars + true, strict=True)
        means = np.array([rank.mean for rank in true])
        assert (means.min(axis=0) <= scale.mean).all()
        assert (scale.mean <= means.max(axis=0)).all()
        around = np.array([rank.variance for rank in true]) + (means - scale.mean) ** 2
        assert (scale.deviation**2 <= around.max(axis=0) * (1 + 1e-12)).all()
        positive = np.where(around > 0, around, np.inf).min(axis=0)
        assert (scale.deviation**2 >= positive * (1 - 1e-12)).all()


def test_ranks_with_a_single_row_have_a_scale_too():
    rows = np.random.default_rng(0).normal(5, 2, (99, 1, 4))
    scale = compute_common_scale([compute_statistics(x) for x in rows])
    assert np.allclose(scale.mean, 5, atol=1)
    assert np.allclose(scale.deviation, 2 * 0.6745, atol=0.5)  # the median of |z| for normal z


def test_a_feature_that_few_ranks_vary_has_their_scale_and_a_constant_one_is_only_shifted():
    constant = Statistics(np.array([7.0, 7.0]), np.zeros(2))
    varying = Statistics(np.array([7.0, 7.0]), np.array([4.0, 0.0]))
    liar = Statistics(np.full(2, np.inf), np.full(2, np.inf))
    scale = compute_common_scale([constant, constant, constant, varying, liar])
    assert scale.mean.tolist() == [7, 7]
    assert scale.deviation.tolist() == [2, 1]


@pytest.mark.parametrize(("algorithm", "scale"), [("diffusion", "common"), ("local", "own")])
def test_the_default_scale_is_common_but_for_ranks_that_do_not_cooperate(algorithm, scale):
    planned = plan(parse_config({"data": "synthetic:rows=20", "ranks": 5, "algorithm": algorithm}))
    assert planned.config.standardise == scale
    other = plan(parse_config({"data": "synthetic:rows=20", "ranks": 5, "algorithm": algorithm, "standardise": scale}))
    means = [abs(planned.dataset(rank).x.mean(axis=0)).max() for rank in range(5)]
    assert (max(means) < 1e-12) == (scale == "own")
    assert np.array_equal(planned.dataset(2).x, other.dataset(2).x)


def site(*deviations):
    return Statistics(np.zeros(len(deviations)), np.square(deviations, dtype=float))


@pytest.mark.parametrize("false", [1e-6, 1e6])
@pytest.mark.parametrize(("constant", "honest"), [(10, 1), (5, 6), (9, 2)])
def test_one_rank_does_not_decide_the_scale_of_a_feature_that_others_have_constant(constant, honest, false):
    scale = compute_common_scale([site(0)] * constant + [site(0.5)] * honest + [site(false)])
    assert scale.deviation.tolist() == [0.5]


def test_ranks_with_other_units_have_no_say_on_a_rare_feature():
    sites = [site(2, 0)] * 14 + [site(2, 0.5)] * 2 + [site(2000, 500)] * 4
    assert compute_common_scale(sites).deviation.tolist() == [2, 0.5]


def test_a_rank_that_tells_nothing_of_a_feature_has_no_say_on_it():
    silent = Statistics(np.full(3, np.nan), np.full(3, np.nan))
    for part, whole in zip(
        compute_common_scale(ranks(0, 3)), compute_common_scale([silent] * 9 + ranks(0, 3)), strict=True
    ):
        assert np.array_equal(part, whole)
    assert np.array_equal(compute_common_scale([silent]), [np.zeros(3), np.ones(3)])


def test_a_skewed_column_whose_sizes_leave_no_gap_is_not_taken_for_another_scale(tmp_path):
    pytest.importorskip("pandas")
    rows = [f"t{task},{2**task * (1 + row)},{row}.5" for task in range(20) for row in range(6)]
    (tmp_path / "t.csv").write_text("\n".join(["task,crime,y", *rows]))
    (warning,) = plan(
        parse_config({"data": str(tmp_path / "t.csv"), "test": 0, "algorithm": "diffusion"})
    ).data_warnings()
    assert "--standardise pooled" in warning


def test_a_column_on_another_scale_is_named_with_its_task(tmp_path):
    pytest.importorskip("pandas")
    doses = {"a": 0, "b": 0, "c": 0, "d": 1, "e": 1e-6}
    rows = [f"{task},{dose * (row % 3 == 0)},{row}.5" for task, dose in doses.items() for row in range(6)]
    (tmp_path / "t.csv").write_text("\n".join(["task,drug,y", *rows]))
    settings = {"data": str(tmp_path / "t.csv"), "test": 0}
    planned = plan(parse_config(settings))
    assert planned.scaling(0)[0].deviation == pytest.approx(3**-0.5)
    assert planned.data_warnings() == [
        "the column 'drug' is on another scale in 'e' than in the other tasks. Check its units."
    ]


def test_the_scale_does_not_depend_on_how_many_features_are_sorted_at_once(monkeypatch):
    rng = np.random.default_rng(1)
    tables = rng.normal(size=(9, 6, 7))
    tables[:6, :, [1, 5]] = 0.0
    tables[7:] *= 1e6  # Their ordinary columns show the other units, and these lie in other blocks.
    reports = [*map(compute_statistics, tables)]
    whole = compute_common_scale(reports)
    assert (whole.deviation[[1, 5]] < 10).all()
    monkeypatch.setattr("dmtl.data.scale._BLOCK_ENTRIES", 9)
    np.testing.assert_array_equal(compute_common_scale(reports), whole)


def test_disputes_and_warnings_do_not_depend_on_the_blocks_of_features(monkeypatch):
    monkeypatch.setattr("dmtl.data.scale._BLOCK_ENTRIES", 9)
    tables = np.random.default_rng(1).normal(size=(9, 20, 3))
    assert not is_scale_disputed([*map(compute_statistics, tables)])
    tables[4, :, 1] *= 1e6
    reports = [*map(compute_statistics, tables)]
    pool = Pool(x=tables[0], y=np.zeros(20), task=np.zeros(20, int), group=np.arange(20))
    (warning,) = warn_of_scales(pool, "abcdefghi", reports, compute_common_scale(reports))
    assert f"{get_column_name(pool, 1)!r} is on another scale in 'e' than" in warning
    tables[:5, :, 0] += 1e9
    assert is_scale_disputed([*map(compute_statistics, tables)])


def plan_rare_column(tmp_path, usual, odd, **settings):
    """Plan five sites. The column varies at the first, and at each other site one cell differs from the usual one."""
    pytest.importorskip("pandas")
    cells = [[usual + 1] * 5 + [usual] * 15] + [[odd] + [usual] * 19] * 4
    rows = [f"s{task},{cell},{row}.5" for task, column in enumerate(cells) for row, cell in enumerate(column)]
    (tmp_path / "t.csv").write_text("\n".join(["task,rare,y", *rows]))
    return plan(parse_config({"data": f"{tmp_path / 't.csv'},missing=shrunk", "test": 0, **settings}))


@pytest.mark.parametrize(("standardise", "unit"), [("common", 0.5), ("own", 1.0)])
@pytest.mark.parametrize(("usual", "odd"), [(0, ""), (0.1, ""), (0.1, float(np.float32(0.1)))])
def test_filled_gaps_and_rounding_set_no_scale(tmp_path, usual, odd, standardise, unit):
    planned = plan_rare_column(tmp_path, usual, odd, standardise=standardise)
    assert planned.scaling(1)[0].deviation == pytest.approx(unit)
    assert np.abs(planned.dataset(1).x).max() < 1e-6


@pytest.mark.parametrize(("mean", "deviation"), [(1.7e9, 20.0), (0.0, 1e-20), (53.0, 1e-4)])
def test_small_but_real_variation_keeps_its_scale_against_a_minority(mean, deviation):
    honest = Statistics(np.array([mean]), np.array([deviation**2]))
    liar = honest._replace(variance=np.array([0.25]))
    assert compute_common_scale([honest] * 5 + [liar] * 4, strict=True).deviation / deviation == pytest.approx(1)


def test_the_unit_of_a_column_with_gaps_is_that_of_its_known_values(tmp_path):
    pytest.importorskip("pandas")
    rows = [f"{task},{cell},{row}.5" for task in "abc" for row, cell in enumerate([-3, 3] * 3 + [""] * 30)]
    (tmp_path / "t.csv").write_text("\n".join(["task,dose,y", *rows]))
    for standardise in ("common", "own"):
        planned = plan(
            parse_config({"data": f"{tmp_path / 't.csv'},missing=mean", "test": 0, "standardise": standardise})
        )
        assert planned.scaling(0)[0].deviation == pytest.approx(3)


@pytest.mark.parametrize("standardise", ["common", "own"])
def test_rotated_pixels_share_one_deviation(standardise):
    def count_deviations(**settings):
        config = parse_config({"data": "digits", "ranks": 4, "standardise": standardise} | settings)
        return len(set(plan(config).scaling(1)[0].deviation))

    assert count_deviations(shift="rotation") == 1
    assert count_deviations(shift="noise") > 32


@pytest.mark.parametrize(
    ("factor", "settings", "warns"),
    [(15, {}, True), (6, {}, False), (15, {"task": "least-squares"}, False), (15, {"standardise": "own"}, False)],
)
def test_a_minority_with_wide_columns_leaves_the_scale_but_warns_a_neural_network(tmp_path, factor, settings, warns):
    rng = np.random.default_rng(0)
    task = np.arange(500) % 5
    x = rng.normal(size=(500, 3)) * np.where(task[:, None] > 2, [1, factor, factor], 1)
    np.savez(tmp_path / "t.npz", x=x, y=rng.normal(size=500), task=task)
    planned = plan(parse_config({"data": str(tmp_path / "t.npz"), "algorithm": "diffusion", "task": "mlp"} | settings))
    assert planned.scaling(0)[0].deviation.max() < 1.3
    assert len(planned.data_warnings()) == warns
    assert all("'3', '4'" in text and "--standardise own" in text for text in planned.data_warnings())


@pytest.mark.parametrize("elsewhere", [(0.0, 0.0), (np.nan, np.nan)], ids=["zero", "missing"])
def test_two_ranks_in_huge_units_do_not_set_the_scale_of_a_column_that_one_honest_rank_has(elsewhere):
    def find_scale(*moments):
        ranks = [*moments, *[elsewhere] * (12 - len(moments))]
        scale = compute_common_scale([Statistics(np.array([0.0, m]), np.array([1.0, v])) for m, v in ranks])
        return scale.mean[1], scale.deviation[1]

    mean, deviation = find_scale((1.0, 4.0), (1e6, 4e12), (1e6, 4e12))
    assert 0 <= mean <= 1
    assert 2 <= deviation <= 5**0.5
    assert 2e6 <= find_scale((1e6, 3e12), (1e6, 4e12), (1e6, 5e12))[1] <= 2.3e6  # All who have it agree.
