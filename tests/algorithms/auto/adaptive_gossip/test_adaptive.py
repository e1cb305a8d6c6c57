"""``adaptive-gossip``: its posteriors against dense oracles, and what its rounds gain and withstand."""

import tomllib

import networkx as nx
import numpy as np
import pytest
from scipy.optimize import minimize
from scipy.special import logsumexp, softmax

import dmtl
from dmtl.algorithms._alone import fit_alone, fit_baseline_models
from dmtl.algorithms.auto.adaptive_gossip import posteriors
from dmtl.algorithms.auto.adaptive_gossip.method import AdaptiveGossip
from dmtl.algorithms.auto.adaptive_gossip.posteriors import make_posterior
from dmtl.algorithms.coupled.in_a_loop import Coupling, get_loop_form
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.wrappers._personalised.limiting_step import limit_model
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.core.node import Node
from dmtl.data import Dataset
from dmtl.formats.migration import migrate_settings
from dmtl.formats.table import FORMER_GOSSIP
from dmtl.screens.average import Average
from dmtl.settings.config import hash_config, parse_config, to_toml
from dmtl.tasks import LeastSquares, Logistic, Softmax
from tests.support import commands
from tests.support.node_batches import compare, linear_tasks
from tests.support.runs import check_equal, final

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

METHOD = "adaptive-gossip"
SIX_NEIGHBOURS = nx.circulant_graph(12, [1, 2, 3])


def build_task(settings, features, targets, classes=0):
    return settings.build(Dataset(features, targets, features[:0], targets[:0], features[:0], targets[:0], classes))


def draw_regressions(rows=8, features=6, spread=0.1, levels=0.0, tasks=12):
    """Return tasks with noise of deviation 1, and their true models."""
    rng = np.random.default_rng(0)
    slopes = rng.normal(size=features) + spread * rng.normal(size=(tasks, features))
    truths = np.column_stack((slopes, levels * rng.normal(size=tasks)))
    tables = rng.normal(size=(tasks, rows, features))
    targets = np.einsum("tmp,tp->tm", tables, slopes) + truths[:, -1:] + rng.normal(size=(tasks, rows))
    return [build_task(LeastSquares(), *pair) for pair in zip(tables, targets, strict=True)], truths


def measure_error(models, truths, ignored=()):
    """Return the root of the mean squared error of new rows, with their noise."""
    return np.sqrt(1 + np.delete(np.square(np.array(models) - truths).sum(axis=1), ignored).mean())


def compare_with_alone(tasks, truths, graph=SIX_NEIGHBOURS, algorithm=METHOD, **options):
    models = dmtl.simulate(graph, tasks, algorithm, every=10**6, force=True, **options).models
    ignored = options.get("byzantine", [])
    return measure_error(models, truths, ignored) / measure_error(fit_baseline_models(tasks), truths, ignored)


@pytest.mark.parametrize(("rows", "features"), [(12, 3), (5, 9)])
@pytest.mark.parametrize("bias", [True, False])
def test_the_posterior_of_numbers_is_that_of_the_dense_formulas(rows, features, bias):
    rng = np.random.default_rng(1)
    table = rng.normal(size=(rows, features)) + 2
    targets = rng.normal(size=rows)
    task = build_task(LeastSquares(bias=bias), table, targets)
    centre = rng.normal(size=task.dim)
    vote = np.array([0.5, -1.0])
    scales = rng.uniform(0.5, 2, features)

    design = task.parts.train.x
    residuals = targets - design @ centre
    to_model = np.eye(task.dim)
    if bias:  # The level deviates independently of the slopes, and the intercept follows from both.
        to_model[-1, :-1] = -table.mean(axis=0)
    slope_prior = posteriors._compute_grid_prior(posteriors._SLOPE_GRID, vote[0])
    level_prior = posteriors._compute_grid_prior(posteriors._LEVEL_GRID, vote[1])
    log_weights, means = [], []
    for slope_variance, slope_weight in zip(np.exp(posteriors._SLOPE_GRID), slope_prior, strict=True):
        for level_variance, level_weight in zip(np.exp(posteriors._LEVEL_GRID), level_prior, strict=True):
            prior = to_model * np.append(scales**2 * slope_variance / features, [level_variance] * bias)
            gain = prior @ to_model.T @ design.T
            covariance = np.eye(rows) + design @ gain
            dual = np.linalg.solve(covariance, residuals)
            log_density = -(rows * np.log(residuals @ dual) + np.linalg.slogdet(covariance)[1]) / 2
            log_weights.append(log_density + np.log(slope_weight * level_weight))
            means.append(centre + gain @ dual)

    posterior = make_posterior(task, *fit_alone([task])).rescale(scales).condition(centre, vote, centre)
    np.testing.assert_allclose(posterior.mode, softmax(log_weights) @ means, atol=1e-5)


@pytest.mark.parametrize("classes", [2, 4])
@pytest.mark.parametrize("most_rotated", [0, 200])
def test_the_searches_of_classes_reach_the_posterior_mode(classes, most_rotated, monkeypatch):
    monkeypatch.setattr("dmtl.stats.linear.classifier._MAX_ROTATED_AXES", most_rotated)
    monkeypatch.setattr(posteriors, "_FACTORS", np.ones(3))
    rng = np.random.default_rng(2)
    table = rng.normal(size=(20, 5))
    labels = np.arange(20) % classes
    task = build_task(Logistic() if classes == 2 else Softmax(), table, labels, classes)
    centre = rng.normal(size=task.dim)
    scales = rng.uniform(0.5, 2, 5)

    def compute_cost(model):
        deviation = (model - centre).reshape(6, -1)
        level = deviation[-1] + table.mean(axis=0) @ deviation[:-1]
        return task.misfit(model) + np.square(deviation[:-1].T / scales).sum() * 5 / 3 / 2 + level @ level / 2 / 2

    posterior = make_posterior(task, *fit_alone([task])).rescale(scales)
    mode = centre
    for _ in range(40):
        mode = posterior.condition(centre, np.log([3.0, 2.0]), mode).mode
    np.testing.assert_allclose(mode, minimize(compute_cost, centre, tol=1e-10).x, atol=1e-4)


def test_the_evidence_of_two_classes_is_near_the_integral():
    table = np.linspace(-2, 2, 30)[:, None]
    labels = (table[:, 0] + np.random.default_rng(3).logistic(size=30) > 0).astype(int)
    task = build_task(Logistic(bias=False), table, labels, 2)
    slopes = np.linspace(-20, 20, 8001)
    variances = posteriors._FACTORS[:, None]
    log_priors = posteriors._LOG_FACTOR_PRIOR[:, None] - (slopes**2 / variances + np.log(2 * np.pi * variances)) / 2
    integral = logsumexp(log_priors - [task.misfit(slope[None]) for slope in slopes]) + np.log(slopes[1] - slopes[0])

    posterior = make_posterior(task, *fit_alone([task]))
    mode = np.zeros(1)
    for _ in range(5):
        mode, _, log_evidence = posterior.condition(np.zeros(1), np.zeros(2), mode)
    assert log_evidence == pytest.approx(integral, abs=0.1)


@pytest.mark.parametrize("screen", ["average", "median", "trimmed-mean:b=1"])
def test_tasks_with_their_own_levels_share_their_slopes(screen):
    """Whoever knew the common slopes would have 0.8."""
    tasks, truths = draw_regressions(levels=10)
    assert compare_with_alone(tasks, truths, screen=screen) < 0.87
    assert compare_with_alone(tasks, truths, algorithm="laplacian:strength=1", screen=screen, rounds=60) > 1


def test_unrelated_tasks_lose_nothing_and_a_long_run_keeps_its_gain():
    assert compare_with_alone(*draw_regressions(rows=15, spread=5), screen="median") < 1.02
    tasks, truths = draw_regressions()
    short, long = (compare_with_alone(tasks, truths, screen="median", rounds=rounds) for rounds in (60, 600))
    assert long < 1.02 * short


def test_tasks_that_one_feature_decides_lose_nothing():
    rng = np.random.default_rng(4)
    truths = np.zeros((12, 16))
    truths[:, 0] = 10 * rng.normal(size=12)
    tables = rng.normal(size=(12, 12, 15))
    targets = tables[:, :, 0] * truths[:, :1] + rng.normal(size=(12, 12))
    tasks = [build_task(LeastSquares(), *pair) for pair in zip(tables, targets, strict=True)]
    assert compare_with_alone(tasks, truths, screen="median") < 1.05


def test_a_rank_whose_screen_uses_no_message_learns_alone():
    tasks, _ = draw_regressions()
    result = dmtl.simulate("ring", tasks, METHOD, screen="trimmed-mean:b=2", force=True)
    np.testing.assert_array_equal(result.models, fit_baseline_models(tasks))


def test_a_screen_that_mostly_returns_the_own_proposal_does_not_let_a_rank_overfit():
    tasks, truths = draw_regressions(rows=8, spread=1.5)
    assert compare_with_alone(tasks, truths, screen="centred-clipping:tau=1e-6") < 0.96


@pytest.mark.parametrize("attack", ["gaussian:1e6", "extreme", "constant:1e30"])
def test_without_a_screen_a_centre_that_fits_no_rows_gets_no_weight(attack):
    tasks, truths = draw_regressions(rows=12)
    assert compare_with_alone(tasks, truths, byzantine=[0, 6], attack=attack) < 1.05


class FalseVotes(dmtl.Attack):
    def __init__(self, vote):
        self.vote = vote

    def __call__(self, outbox, inbox, memory, task, view):
        forged = outbox.copy()
        forged[:, 1:] = self.vote
        return forged, memory


@pytest.mark.parametrize(("spread", "vote"), [(2.0, -1e30), (0.05, 1e30)])
def test_a_minority_of_false_votes_costs_little(spread, vote):
    tasks, truths = draw_regressions(spread=spread)
    honest, attacked = (
        compare_with_alone(tasks, truths, screen="median", byzantine=[0, 6], attack=attack)
        for attack in ("boost:1", FalseVotes(vote))
    )
    assert attacked < 1.1 * honest


@pytest.mark.parametrize(("rows", "features", "bias"), [(1, 3, True), (2, 3, True), (6, 1, False), (6, 0, True)])
def test_tiny_tasks_gain(rows, features, bias):
    rng = np.random.default_rng(5)
    tables = rng.normal(size=(12, rows, features))
    targets = 3 * tables.sum(axis=2) + bias + rng.normal(size=(12, rows))
    tasks = [build_task(LeastSquares(bias=bias), *pair) for pair in zip(tables, targets, strict=True)]
    assert compare_with_alone(tasks, np.append(np.full(features, 3.0), [1.0] * bias)) < 1


def test_it_runs_on_a_directed_graph():
    graph = nx.DiGraph([(rank, (rank + hop) % 12) for rank in range(12) for hop in (1, 2, 4)])
    assert compare_with_alone(*draw_regressions(), graph, screen="median") < 0.85


def test_wide_classes_gain_in_log_loss_also_after_the_last_step():
    data = {"data": "synthetic:rows=100,features=60,classes=2,clusters=1,noise=0.1", "ranks": 10, "test": 0.8}
    alone = dmtl.simulate("complete", algorithm="local:best=true", **data).history["test_loss"][-1].mean()
    history = dmtl.simulate("complete", algorithm="laplacian", screen="auto", **data).history
    assert history["test_loss"][-1].mean() < 0.8 * alone


def test_the_last_step_keeps_a_near_model_and_limits_a_far_one():
    (task, *others), truths = draw_regressions()
    (local,) = fit_alone([task])
    own = OwnRows(task, local)
    neighbours = np.array(fit_baseline_models(others[:6]))
    near = local.model + 0.01
    np.testing.assert_allclose(limit_model(task, local, near, None, neighbours, 12), near)
    for first_models in (None, neighbours, 1e9 * neighbours):
        limited = limit_model(task, local, truths[0] + 1e6, first_models, neighbours, 12)
        assert own.geometry.measure(limited - local.model) <= 2 * own.error


def test_the_last_step_discards_the_model_of_rounds_in_which_a_neighbour_has_echoed_the_rows():
    (task, *others), truths = draw_regressions()
    (local,) = fit_alone([task])
    first_models = np.array(fit_baseline_models(others[:6]))
    last_models = np.vstack((local.model, first_models[1:]))

    def measure_influence(last_models):
        results = [limit_model(task, local, truths[0] + shift, first_models, last_models, 12) for shift in (0, 0.1)]
        return np.linalg.norm(np.subtract(*results))

    assert measure_influence(last_models) < 1e-12 < 0.01 < measure_influence(first_models)


@pytest.mark.parametrize("options", [{}, {"compressor": "top-k"}], ids=str)
def test_the_last_step_keeps_the_gain_of_tasks_that_differ_in_one_slope(options):
    rng = np.random.default_rng(4)
    truths = np.zeros((12, 16))
    truths[:, 0] = rng.choice([-1, 1], 12) * rng.uniform(4, 12, 12)
    tables = rng.normal(size=(12, 12, 15))
    targets = tables[:, :, 0] * truths[:, :1] + rng.normal(size=(12, 12))
    tasks = [build_task(LeastSquares(), *pair) for pair in zip(tables, targets, strict=True)]
    rounds_only, personalised = (
        compare_with_alone(tasks, truths, screen="median", personalise=personalise, **options)
        for personalise in (False, True)
    )
    assert personalised < 1.05 * rounds_only


def test_false_scales_neither_hide_an_echo_nor_widen_the_limit_of_the_last_step(monkeypatch):
    (task, *_), truths = draw_regressions(rows=12)
    (local,) = fit_alone([task])
    own = OwnRows(task, local)
    models = local.model + np.geomspace(0.01, 20, 30)[:, None]
    echoes = []

    def move_far(rows, neighbours):
        echoes.append(neighbours.echoes.tolist())
        return truths[0] + 1e6

    monkeypatch.setattr("dmtl.algorithms.wrappers._personalised.limiting_step.personalise_from_neighbours", move_far)
    for scales in (None, *(np.eye(6) + 1e-6)):
        limited = limit_model(task, local, local.model, models, models, 31, scales)
        assert own.geometry.measure(limited - local.model) <= 2 * own.error
        assert echoes[-1] == echoes[0]


def test_the_automatic_screen_still_finds_clusters():
    data = {"data": "synthetic:rows=30", "ranks": 15}
    rounds_only, personalised = (
        dmtl.simulate("complete", algorithm=METHOD, screen=screen, **data).history["test_rmse"][-1].mean()
        for screen in ("median", "auto")
    )
    assert personalised < 0.8 * rounds_only


def plan(**settings):
    usual = {"data": "synthetic:rows=20,features=3", "ranks": 6, "topology": "complete", "algorithm": "laplacian"}
    return dmtl.plan(dmtl.load(usual | settings))


@pytest.mark.parametrize(
    ("settings", "strength"),
    [
        ({}, "auto"),
        ({"data": "digits", "partition": "dirichlet"}, "auto"),
        ({"algorithm": "laplacian:strength=1"}, 1),
        ({"algorithm": "laplacian:solver=gradient"}, pytest.approx(0.14, rel=0.5)),
        ({"screen": "median"}, "auto"),
        ({"personalise": False}, "auto"),
        ({"topology": "ring"}, pytest.approx(0.14, rel=0.5)),
        ({"tune": "strength"}, 1),
    ],
    ids=str,
)
def test_the_automatic_screen_takes_it_only_where_the_strength_is_open(settings, strength):
    method = plan(**{"screen": "auto"} | settings).config.algorithm
    assert method == {"name": METHOD} if strength == "auto" else method["strength"] == strength


@pytest.mark.parametrize(
    ("settings", "budgets"),
    [
        ({}, [2]),
        ({"data": "synthetic:classes=2"}, []),
        ({"byzantine": [{"ranks": [0, 1, 2, 3, 4], "attack": "ipm"}]}, [2]),
        ({"time_varying": "activation:p=0.5"}, [2]),
        ({"topology": "random-regular:d=3"}, [1]),
        ({"topology": "random-regular:d=8"}, [3]),
        ({"topology": "random-regular:d=9"}, [3]),
        ({"topology": "random-regular:d=10"}, []),
        ({"topology": "barabasi-albert:m=3"}, []),
        ({"topology": "complete", "ranks": 7}, []),
        ({"topology": "ring"}, []),
        ({"time_varying": "matching"}, []),
        ({"screen": "arc:f=1+auto"}, [1]),
        ({"algorithm": "laplacian:strength=1"}, []),
        ({"personalise": False}, []),
    ],
    ids=str,
)
def test_the_automatic_screen_mixes_nearest_neighbours_on_sparse_graphs_of_similar_degrees(settings, budgets):
    usual = {"algorithm": METHOD, "screen": "auto", "ranks": 12, "topology": "random-regular:d=6"}
    run = plan(**usual | settings)
    assert [spec["f"] for spec in run.config.screen[:-1]] == budgets
    assert dmtl.plan(run.config).config.screen == run.config.screen
    assert run.guarantee.startswith("personalising limits") or not budgets
    assert any("behind 'nnm' withstands 2" in text for text in run.warnings) == ("byzantine" in settings)


def test_another_loss_keeps_a_fixed_strength_and_says_so():
    settings = {"data": "synthetic:rows=20,features=3,classes=2", "task": "hinge"}
    planned = plan(**settings, algorithm="laplacian:strength=auto")
    assert planned.config.algorithm["strength"] == 1
    assert any("strength=1 in place of auto" in warning for warning in planned.warnings)
    with pytest.raises(dmtl.CompatibilityError, match="'adaptive-gossip' needs one of the losses"):
        plan(**settings, algorithm=METHOD)


def test_every_way_to_select_it_gives_its_name_and_its_bits():
    settings = {"data": "synthetic:rows=20,features=3", "ranks": 4, "rounds": 8, "screen": "median", "baseline": False}
    method = AdaptiveGossip()
    expected = dmtl.simulate("complete", algorithm=method, **settings).models
    assert not vars(method)
    for spec in (METHOD, "gossip", "laplacian", "laplacian:strength=auto", Laplacian("auto")):
        assert plan(algorithm=spec).config.algorithm == {"name": METHOD}
        np.testing.assert_array_equal(dmtl.simulate("complete", algorithm=spec, **settings).models, expected)


def test_a_subclass_of_laplacian_never_loses_its_step():
    class Idle(Laplacian):
        def step(self, state, *_):
            return state

    assert type(plan(algorithm=Idle()).method) is Idle
    with pytest.raises(dmtl.CompatibilityError, match="would ignore its own 'step'"):
        plan(algorithm=Idle("auto"))


def test_a_stored_run_of_the_former_name_keeps_its_defence_and_its_digest():
    config = plan(screen="auto").config
    stored = tomllib.loads(to_toml(config)) | {"format": 21, "algorithm": dict(FORMER_GOSSIP)}
    stored["planning"]["auto_defence"][0] = "laplacian"
    resumed = dmtl.plan(parse_config(migrate_settings(stored))).config
    assert (resumed.algorithm, resumed.planning.auto_defence) == (config.algorithm, config.planning.auto_defence)
    assert hash_config(resumed) == hash_config(parse_config(stored))


def test_tuning_gives_way_and_no_guarantee_is_stated_without_the_last_step():
    planned = plan(algorithm=METHOD, tune="strength", screen="median", byzantine="1")
    assert not planned.config.tune
    assert any("--tune is left out" in warning for warning in planned.warnings)
    assert planned.weakness
    assert not planned.guarantee
    assert "1.42" in plan(screen="auto").guarantee


def test_a_step_size_and_a_node_without_a_plan_are_refused():
    with pytest.raises(dmtl.ConfigError, match="takes no gradient steps"):
        Laplacian("auto", step_size=0.1)
    task = draw_regressions()[0][0]
    node = Node(plan().topology.view(0), task, Laplacian("auto"), Average())
    state = node.start()
    with pytest.raises(dmtl.ConfigError, match=r"dmtl\.simulate"):
        node.step(state, state.inbox)


def test_a_loop_of_the_user_refuses_it():
    with pytest.raises(dmtl.ConfigError, match="only its parameters"):
        Coupling("laplacian", Laplacian("auto"), ("strength",), get_loop_form(Laplacian))


def test_the_cells_of_a_study_learn_the_strength_as_single_runs_do(tmp_path):
    data = {"data": "synthetic:rows=20,features=3", "ranks": 6, "topology": "complete", "rounds": 5}
    over = {"algorithm": [METHOD, "laplacian", "laplacian:strength=1"], "screen": ["average", "median", "auto"]}
    runs = dmtl.run_study(over, seeds=2, out=tmp_path, **data).runs
    errors = runs.groupby(["algorithm", "screen"])["test_rmse"].mean()
    for screen in over["screen"]:
        assert errors["laplacian", screen] == errors[METHOD, screen] != errors["laplacian:strength=1", screen]


RUN = ("run", "--ranks=10", "--topology=random-regular:d=4", "--link=drop=0.2", "--byzantine=1", "--attack=push")
DATA = ("synthetic:rows=16,features=6", "synthetic:rows=16,features=6,classes=2")


@pytest.mark.parametrize("data", DATA)
def test_a_resumed_run_and_one_without_batches_have_the_same_bits(data, tmp_path, monkeypatch):
    command = (*RUN, f"--data={data}", "--algorithm=laplacian", "--screen=auto", "--checkpoint-every=4")
    commands.dmtl(*command, "--rounds=8", f"--out={tmp_path / 'whole'}")
    commands.dmtl(*command, "--rounds=4", f"--out={tmp_path / 'parts'}")
    commands.dmtl("run", f"--resume={tmp_path / 'parts'}", "--rounds=8")
    monkeypatch.setenv("DMTL_BATCHING", "off")
    commands.dmtl(*command, "--rounds=8", f"--out={tmp_path / 'single'}")
    assert final(tmp_path / "whole", 0)["model.inner.updates"] > 4
    check_equal(tmp_path / "whole", tmp_path / "parts", 10)
    check_equal(tmp_path / "whole", tmp_path / "single", 10)


def make_nodes(tasks, **settings):
    settings = {"algorithm": METHOD, "screen": "median", "topology": "grid"} | settings
    plan = dmtl.plan(dmtl.load(settings), tasks=tasks)
    return [plan.node(rank) for rank in range(len(tasks))]


@pytest.mark.parametrize(
    ("rows", "settings"),
    [
        ({"p": 9}, {"link": "drop=0.2"}),
        ({"p": 9}, {"compressor": "top-k"}),
        ({"p": 9, "dtype": np.float32}, {"dtype": "float32"}),
        ({"p": 1, "settings": LeastSquares(bias=False)}, {}),
        ({"p": 70}, {}),
        ({"classes": 2, "settings": Logistic()}, {}),
    ],
    ids=["lossy", "compressed", "float32", "one parameter", "wide", "classes"],
)
def test_batches_of_unequal_tasks_and_degrees_have_the_bits_of_single_nodes(rows, settings):
    (batch,) = compare(make_nodes(linear_tasks(16, rows=lambda rank: 2 + rank, **rows), **settings), 10)
    assert batch.rounds == 10


def test_regressions_with_unequal_rows_are_conditioned_together(monkeypatch):
    condition = posteriors._OfNumbers._condition
    calls = []
    monkeypatch.setattr(posteriors._OfNumbers, "_condition", lambda *given: calls.append(1) or condition(*given))
    tasks = linear_tasks(30, rows=lambda rank: 2 + rank, p=20)
    dmtl.simulate("barabasi-albert", tasks, METHOD, screen="median", rounds=20, every=20)
    assert 20 <= len(calls) < 2 * 30  # Single nodes need 30 calls each.


@pytest.mark.mpi
@pytest.mark.parametrize("screen", ["median", "nnm:f=1+auto"])
@pytest.mark.parametrize("data", DATA)
def test_mpi_ranks_have_the_bits_of_the_simulator(data, screen, shared_job, tmp_path):
    command = (*RUN, f"--data={data}", f"--algorithm={METHOD}", f"--screen={screen}", "--rounds=8", "--force")
    shared_job(3, *command, "--out", str(tmp_path / "ranks"))
    commands.dmtl(*command, "--out", str(tmp_path / "simulated"))
    check_equal(tmp_path / "ranks", tmp_path / "simulated", 10)


def test_a_median_that_returns_the_own_proposal_stops_only_a_rank_that_has_never_used_a_neighbour():
    """Silent neighbours make this happen, and rounding then decides whether the two are exactly equal."""
    (task, *_), truths = draw_regressions()
    method = AdaptiveGossip()
    first_state = method.init(np.zeros(task.dim), task, None)
    messages = np.stack((truths[:3], np.tile(first_state.ballot, (3, 1))), axis=1)

    def update(state, centre):
        return method.update(state, centre, messages, np.ones(3, bool), task)

    assert update(first_state, first_state.proposal * (1 + 1e-15)) is first_state
    state = update(first_state, truths[0])
    exact, rounded = (update(state, state.proposal * factor) for factor in (1, 1 + 1e-15))
    assert exact.updates == rounded.updates == 2
    np.testing.assert_allclose(exact.x, rounded.x, rtol=1e-9)
