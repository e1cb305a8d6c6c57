"""How the ranks of a run agree on the dictionary of ``--features auto``, and keep it."""

from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data._auto_features import coarsen_report
from dmtl.data._dictionary import GRID, agree_on_marginals, describe_marginals
from dmtl.data.collective import Recalled
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from tests.data.test_disclosure import plan_apart, sites  # noqa: F401  # a fixture
from tests.support.commands import dmtl as command
from tests.support.planted import DATA, find_planted

SMALL = {"data": "synthetic:features=2,rows=40", "ranks": 4, "features": "auto", "algorithm": "auto"}
OPEN_SITES = f"{DATA},min_count=1"


def run(out, *options, data=SMALL["data"]):
    done = command("run", "--data", data, "--ranks", "4", "--algorithm", "auto", "--out", out, *options)
    assert done.code == 0, done.stderr
    return dmtl.load(out)


@pytest.mark.parametrize("false_value", [-1e300, 0.0, 0.5, 1.0, 1e300, np.nan, np.inf])
def test_a_quarter_of_the_sites_cannot_move_the_marginals_beyond_honest_reports(false_value):
    rng = np.random.default_rng(0)
    honest = np.array([describe_marginals(rng.standard_t(3, (50, 2)).round(1)) for _ in range(9)])
    agreed = agree_on_marginals([*honest, *np.full((3, *honest.shape[1:]), false_value)])
    assert (honest.min(axis=0) - 1e-6 <= agreed).all()
    assert (agreed <= honest.max(axis=0) + 1e-6).all()


def test_the_shares_of_a_guarded_site_do_not_show_its_extreme_row():
    rows = np.append(np.linspace(-1, 1, 29), 3.0)[:, None]
    shares = coarsen_report(describe_marginals(rows), len(rows), min_count=3)[:-1, 0]
    assert (shares[GRID > 1] == 1).all()
    steps = np.diff(shares) * len(rows)
    assert steps[steps > 0].min() == pytest.approx(3)


def test_sites_apart_agree_with_the_simulation_and_a_rank_that_returns_with_both():
    settings = {"features": "auto", "algorithm": "auto"}
    plans, sent = plan_apart(**settings)
    assert find_planted(sent) == []
    config = parse_config({"data": DATA, "topology": "complete", **settings})
    whole = plan(config, 4)
    for rank, planned in enumerate(plans):
        assert np.array_equal(planned.dataset(rank).x, whole.dataset(rank).x)
    returned = plan(config, seat=Recalled(plans[0].answers(), 1))
    assert np.array_equal(returned.dataset(1).x, whole.dataset(1).x)
    # The fourth site has two rows, and no say.
    assert np.array_equal(
        whole._data.agree_on_dictionary().marginals, plan(config, 3)._data.agree_on_dictionary().marginals
    )


def test_an_attacker_has_no_say_and_blocks_nobody():
    attack = {"features": "auto", "algorithm": "auto", "byzantine": [{"ranks": [0], "attack": "sign-flip"}]}
    attack["truthful_scales"] = False
    plans, _ = plan_apart(**attack)
    data = plan(parse_config({"data": DATA, "topology": "complete", **attack}), 4)._data
    expected = agree_on_marginals([data._report_marginals(rank) for rank in (1, 2)])
    assert all(np.array_equal(planned._data.agree_on_dictionary().marginals, expected) for planned in plans)


def test_sites_that_withhold_their_summaries_are_told_how_to_share_them():
    guarded = plan(parse_config({**SMALL, "data": DATA}))
    assert guarded.config.algorithm["name"] == "empirical-bayes"
    assert "too few rows" in guarded.notes[0]
    assert "min_count=1" in guarded.notes[0]
    planned = plan(parse_config({**SMALL, "data": OPEN_SITES}))
    assert planned.config.algorithm["name"] == "mixed-model"
    assert planned.algorithm.session.design.groups == planned._data.agree_on_dictionary().groups


def test_auto_counts_the_free_parameters_of_softmax():
    table = np.random.default_rng(0).normal(size=(80, 9))
    rows = [",".join([*map(str, row), "ab"[index % 2], "pqrs"[index // 20]]) for index, row in enumerate(table)]
    Path("wide.csv").write_text("\n".join([",".join([*"abcdefghi", "y", "task"]), *rows]))
    planned = plan(parse_config({**SMALL, "data": "file:wide.csv,target=y", "task": "softmax"}))
    assert planned.node(0).task.dim > 400
    assert planned.config.algorithm["name"] == "mixed-model"


def test_columns_must_be_standardised():
    with pytest.raises(CompatibilityError, match="Leave out --standardise none"):
        plan(parse_config({**SMALL, "standardise": "none"}))
    own = plan(parse_config({**SMALL, "standardise": "own"}))
    assert len({own.dataset(rank).x.shape[1] for rank in range(4)}) == 1


def test_a_run_that_starts_from_another_keeps_its_dictionary():
    first = run("first", "--features", "auto")
    options = ("--features", "auto", "--start-from", "first", "--seed", "5")
    second = run("second", *options, data="synthetic:features=2,rows=25")
    rows = np.random.default_rng(0).normal(size=(20, 2))
    earlier, later = (trained.model(trained.tasks[0]).dictionary for trained in (first, second))
    assert np.array_equal(earlier(rows), later(rows))
    run("linear")
    with pytest.raises(ConfigError, match="did not have --features auto"):
        plan(parse_config({**SMALL, "start_from": "linear"}))


def test_curves_of_a_method_without_a_population_have_no_band():
    summary = run("bayes", "--features", "auto", "--algorithm", "empirical-bayes", "--rounds", "20").summary()
    assert {curve.column for curve in summary.curves} == {"x0", "x1"}
    assert all(point.low is None for curve in summary.curves for point in curve.points)
    assert "have no band" in " ".join(str(summary).split())
    pytest.importorskip("matplotlib", reason="figures need the optional package matplotlib")
    assert {axes.get_title() for axes in summary.plot().axes} >= {"x0", "x1"}


def test_a_resumed_run_has_the_bits_of_an_unbroken_one():
    options = ("--features", "auto", "--algorithm", "laplacian", "--checkpoint-every", "5")
    whole = run("whole", *options, "--rounds", "10")
    run("broken", *options, "--rounds", "5")
    done = command("run", "--resume", "broken", "--rounds", "10")
    assert done.code == 0, done.stderr
    resumed = dmtl.load("broken")
    assert all(np.array_equal(resumed.model(task).models, whole.model(task).models) for task in whole.tasks)


@pytest.mark.slow
@pytest.mark.mpi
def test_mpi_processes_get_the_bits_of_one_process(shared_job):
    options = ("--data", OPEN_SITES, "--algorithm", "auto", "--features", "auto", "--out", "apart")
    shared_job(4, "run", *options)
    apart = dmtl.load("apart")
    whole = run("whole", "--features", "auto", data=OPEN_SITES)
    for ours, theirs in zip(map(apart.model, apart.tasks), map(whole.model, whole.tasks), strict=True):
        assert np.array_equal(ours.marginals, theirs.marginals)
        assert np.array_equal(ours.models, theirs.models)
