"""A column that a few rows make steep keeps its short step to itself, and the pooled scale removes it."""

from __future__ import annotations

import pickle
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
from scipy import sparse

import dmtl
from dmtl.algorithms.one_model.diffusion import Diffusion, State
from dmtl.cli.check import build_check_sections
from dmtl.data.pool import Dataset
from dmtl.data.scale import Statistics, compute_pooled_scale, compute_statistics
from dmtl.formats.table import FORMAT
from dmtl.planner.building.rank_tasks import RankTasks
from dmtl.planner.common.batching import collect_fallbacks
from dmtl.planner.common.saved_models import read_models
from dmtl.planner.preprocessing.scaling import ScaledRows
from dmtl.results.earlier.states import list_upgrades
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.tasks import LeastSquares, Logistic, Softmax
from dmtl.tasks.linear import compute_shrunken_smoothness
from tests.support.commands import dmtl as command
from tests.support.runs import final

pytestmark = pytest.mark.filterwarnings("ignore:the column .* is on another scale", "ignore:a few ranks with large")

RANKS = 12
ROWS = 40
GOSSIP = {"algorithm": "diffusion", "topology": "complete"}


def draw_rows(classes=0):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(RANKS * ROWS, 5))
    y = x @ np.array([1.0, -1.0, 0.5, 0.5, 0.0]) + 0.3 * rng.normal(size=len(x))
    return x, np.digitize(y, np.linspace(-2, 2, classes + 1)[1:-1]) if classes else y


@pytest.fixture
def table(tmp_path):
    """Return the settings of a table in which the first ``rows`` of rank 0 have a ``value`` in the first column."""

    def write(value=300.0, rows=2, classes=0, **settings):
        x, y = draw_rows(classes)
        x[:rows, 0] += value
        path = tmp_path / f"{value}-{rows}-{classes}.npz"
        np.savez(path, x=x, y=y, task=np.arange(len(x)) // ROWS)
        return GOSSIP | {"data": str(path), "test": 0, "rounds": 100, "baseline": False} | settings

    return write


@contextmanager
def take_plain_steps():
    """Make 'diffusion' take one step size for all columns."""
    with mock.patch.object(RankTasks, "_has_column_steps", return_value=False):
        yield


def plan(settings):
    return dmtl.plan(dmtl.load(GOSSIP | settings))


def train(settings):
    settings = dict(settings)
    return dmtl.simulate(settings.pop("topology"), every=1000, **settings)


def get_method(planned, rank=0):
    method = planned.node(rank).algorithm
    return getattr(method, "inner", method)


def list_steps(planned, rank):
    method = get_method(planned, rank)
    return method.step_size * getattr(method, "column_shares", np.ones(6))


def test_check_lists_the_steps_that_the_columns_take(table):
    def find_records(planned):
        return [line.value for line in build_check_sections(planned)["decisions"] if line.key == "column_steps"]

    planned = plan(table())
    (record,) = find_records(planned)
    assert record["value"] == pytest.approx(list_steps(planned, 1).max(), rel=0.05)
    assert f"at least {list_steps(planned, 1).min():.2g}: x[:, 0]." in record["reason"]
    assert not planned.notes
    for settings in (table(value=0), table(algorithm="diffusion:step_size=0.001")):
        assert not find_records(plan(settings))


def test_a_rare_value_neither_slows_the_run_nor_moves_its_minimiser(table):
    planned = plan(table())
    tasks = [planned.node(rank).task for rank in range(RANKS)]
    zero = np.zeros(6)
    minimiser = np.linalg.solve(sum(task.curvature(zero) for task in tasks), -sum(task.grad(zero) for task in tasks))
    least_losses = np.array([task.loss(minimiser) for task in tasks])
    assert np.allclose(train(table(rounds=300)).summary()["loss"], least_losses, rtol=1e-6)
    with take_plain_steps():
        assert train(table(rounds=300)).summary()["loss"].mean() > 1.5 * least_losses.mean()


@dataclass(frozen=True)
class OwnDiffusion(dmtl.Algorithm):
    step_size: float | None = None
    radius: float = np.inf
    consensus = True
    common_step = True

    def init(self, x0, task, view):
        gradient = np.clip(task.grad(x0), -self.radius, self.radius)
        return State(x0, x0 - self.step_size * gradient, np.zeros(0))

    def send(self, state, view):
        return (state.psi,)

    def step(self, state, inbox, mix, task, view):
        return self.init(mix(), task, view)


def test_a_users_diffusion_takes_the_same_steps_unless_it_clips_its_gradients(table):
    expected = train(table(rounds=10)).models
    np.testing.assert_array_equal(train(table(rounds=10, algorithm=OwnDiffusion())).models, expected)
    assert not hasattr(get_method(plan(table(algorithm=OwnDiffusion(radius=1e3)))), "column_shares")
    method = get_method(plan(table()))
    assert pickle.loads(pickle.dumps(method)) == method


@pytest.mark.parametrize("method", ["fedavg-gossip", "local-gossip", "local-tracking", "scaffold-gossip"])
def test_methods_with_local_steps_gain_too(table, method):
    losses = train(table(rounds=30, algorithm=method)).summary()["loss"]
    with take_plain_steps():
        assert losses.mean() < 0.7 * train(table(rounds=30, algorithm=method)).summary()["loss"].mean()


def test_the_longer_step_does_not_diverge_on_single_rows(table):
    losses = train(table(loss="least-squares:batch=1", topology="ring", rounds=200)).summary()["loss"]
    assert losses.median() < 0.3


def test_huge_values_against_the_trend_give_no_wild_model(table):
    losses = train(table(1e5, rows=6, classes=2)).summary()["loss"]
    assert losses.max() < np.log(2)
    assert losses.mean() < 0.8 * np.log(2)


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({"value": 0.0}, id="no steep column"),
        pytest.param({"rows": 30}, id="most rows of a site are large"),
        pytest.param({"algorithm": "diffusion:step_size=0.0001"}, id="a stated step"),
        pytest.param({"algorithm": "ditto"}, id="personal models"),
        pytest.param({"algorithm": "fedavg-gossip:optimizer=adam"}, id="Adam"),
        pytest.param({"algorithm": "fedavg-gossip:weight_decay=0.1"}, id="weight decay"),
        pytest.param({"standardise": "none"}, id="another scale"),
        pytest.param({"features": "polynomial"}, id="a feature map"),
        pytest.param({"screen": "median"}, id="no gain"),
    ],
)
def test_other_runs_keep_their_method(table, settings):
    method = get_method(plan(table(**settings)))
    with take_plain_steps():
        assert method == get_method(plan(table(**settings)))
    assert not hasattr(method, "column_shares")


def test_a_site_that_is_large_in_all_columns_has_no_steep_one(tmp_path):
    x, y = draw_rows()
    x[:ROWS] *= 30
    np.savez(tmp_path / "t.npz", x=x, y=y, task=np.arange(len(x)) // ROWS)
    assert type(plan({"data": str(tmp_path / "t.npz"), "rounds": 1}).node(0).algorithm) is Diffusion


@pytest.mark.parametrize("variance", [1e6, 1e300, np.inf, np.nan, -1.0])
def test_false_moments_cannot_make_a_step_shorter_than_the_plain_one(table, monkeypatch, variance):
    gather = ScaledRows._gather_feature_statistics
    lie = Statistics(np.zeros(5), np.array([1, variance, variance, 1, 1]))
    monkeypatch.setattr(ScaledRows, "_gather_feature_statistics", lambda rows: [*gather(rows)[:-1], lie])
    steps = list_steps(plan(table()), 1)
    with take_plain_steps():
        plain_steps = list_steps(plan(table()), 1)
    assert np.all(steps >= plain_steps * (1 - 1e-12))
    assert steps[3] > 100 * plain_steps[3]


def test_behind_a_screen_no_rank_takes_a_step_that_diverges(tmp_path):
    x, y = draw_rows()
    x[::ROWS, 0] = 40
    x[::ROWS, 0][1::2] = 0
    x[ROWS::ROWS, 1][::2] = 40
    x[0, 0] = 1e4  # Only the plain constant of rank 0 is an outlier, and only the shrunken one of rank 1.
    x[ROWS : 2 * ROWS, 3] += 6
    np.savez(tmp_path / "t.npz", x=x, y=y, task=np.arange(len(x)) // ROWS)
    planned = plan(
        {"data": str(tmp_path / "t.npz"), "topology": "complete", "screen": "median", "test": 0, "rounds": 1}
    )
    common_steps = list_steps(planned, 2)
    assert common_steps[2] > 10 * common_steps[0]
    for rank in range(RANKS):
        steps = list_steps(planned, rank)
        hessian = planned.node(rank).task.curvature(np.zeros(6))
        assert np.linalg.eigvals(steps[:, None] * hessian).real.max() < 2
        assert np.allclose(steps / steps.max(), common_steps / common_steps.max())


@pytest.mark.parametrize("form", [np.asarray, sparse.csr_array])
@pytest.mark.parametrize(
    ("loss", "classes"), [(LeastSquares(), 0), (Logistic(bias=False, batch=4), 2), (Softmax(l2=0.5, batch=4), 3)]
)
def test_the_shrunken_constant_is_that_of_the_shrunken_rows(loss, classes, form):
    x, y = draw_rows(classes)
    factors = np.array([0.01, 1, 0.25, 0.5, 0.1])
    data = Dataset(form(x), y, form(x[:0]), y[:0], form(x[:0]), y[:0], classes=classes)
    expected = loss.build(replace(data, x=form(x * np.sqrt(factors)))).smoothness
    assert compute_shrunken_smoothness(loss.build(data), factors) == pytest.approx(expected)


@pytest.mark.parametrize("settings", [{}, {"classes": 3, "dtype": "float32", "algorithm": "diffusion:momentum=0.5"}])
def test_a_batch_has_the_bits_of_single_nodes(table, monkeypatch, settings):
    with collect_fallbacks() as fallbacks:
        batched_models = train(table(rounds=9, **settings)).models
    assert not [line for line in fallbacks if "round" in line]
    monkeypatch.setenv("DMTL_BATCHING", "off")
    assert np.array_equal(batched_models, train(table(rounds=9, **settings)).models)


@pytest.mark.parametrize("scale", ["common", "pooled"])
def test_a_run_that_resumes_on_mpi_has_the_bits_of_a_simulation(table, shared_job, tmp_path, scale):
    settings = table(rounds=8, standardise=scale)
    options = [f"--{name}={settings[name]}" for name in ("data", "algorithm", "topology", "test", "standardise")]
    shared_job(2, "run", *options, f"--ranks={RANKS}", "--rounds=4", "--no-baseline", f"--out={tmp_path / 'run'}")
    shared_job(2, "run", f"--resume={tmp_path / 'run'}", "--rounds=8")
    train(settings | {"out": tmp_path / "simulated"})
    resumed, simulated = (read_models(tmp_path / name).values() for name in ("run", "simulated"))
    assert np.array_equal([model.models for model in resumed], [model.models for model in simulated])


def test_the_pooled_scale_is_that_of_all_observed_training_values(tmp_path):
    x, y = draw_rows()
    x[0, 0] = 1e4
    x[:90:2, 1] = np.nan
    x[:, 4] = 0.1
    rows = [",".join(map(str, (int(index**0.3), y[index], *x[index]))).replace("nan", "") for index in range(len(x))]
    (tmp_path / "t.csv").write_text("\n".join(["task,y,a,b,c,d,e", *rows]))
    planned = plan({"data": f"file:path={tmp_path / 't.csv'},missing=mean", "test": 0, "standardise": "pooled"})
    scale, _ = planned.scaling(1)
    assert np.allclose(scale.mean[:5], np.nanmean(x, axis=0))
    assert np.allclose(scale.deviation[:5], [*np.nanstd(x, axis=0)[:4], 1])
    assert planned.config.targets == "common"
    assert [text for text in planned.data_warnings() if "another scale in '0' than" in text]


@pytest.mark.parametrize("lie", [(np.inf, 1, 1), (0, np.nan, 1), (0, -1, 1), (5, 1, -3), (5, 1, np.inf)])
def test_the_pooled_scale_ignores_impossible_numbers(lie):
    x = draw_rows()[0][:, :1]
    mean, variance, count = np.array(lie, np.float64)[:, None]
    statistics = [compute_statistics(x), Statistics(mean, variance)]
    assert np.allclose(compute_pooled_scale(statistics, [np.array([len(x)]), count], False), [[x.mean()], [x.std()]])


def test_pooled_pixels_share_a_deviation_and_an_overflow_gives_no_scale():
    counts = [np.ones(2)] * 2
    statistics = Statistics(np.zeros(2), np.array([1.0, 7.0]))
    assert compute_pooled_scale([statistics] * 2, counts, True).deviation.tolist() == [2, 2]
    assert compute_pooled_scale([statistics, statistics._replace(mean=np.full(2, 1e300))], counts, False) is None


def test_the_pooled_scale_voids_the_guarantee_and_the_check_says_whom_it_trusts(table):
    settings = table(0.0, classes=2, screen="median", byzantine=[3])
    assert plan(settings).guarantee
    planned = plan(settings | {"standardise": "pooled"})
    assert not planned.guarantee
    assert "pooled trusts" in planned.weakness
    assert "pooled trusts" in command("check", "--data", settings["data"], "--standardise", "pooled").stdout


@pytest.mark.parametrize(
    ("settings", "is_advised"),
    [
        ({"algorithm": "ditto"}, True),
        ({"rows": ROWS}, True),
        ({}, False),
        ({"rows": ROWS, "byzantine": [3]}, False),
        ({"value": 3.0, "rows": ROWS}, False),
        ({"algorithm": "ditto", "standardise": "pooled"}, False),
        ({"algorithm": "diffusion:step_size=0.0001"}, False),
    ],
)
def test_a_step_that_a_few_ranks_keep_short_names_the_pooled_scale(table, settings, is_advised):
    assert any("--standardise pooled" in text for text in plan(table(**settings)).data_warnings()) == is_advised


def test_large_counts_are_not_blamed_on_the_scale(tmp_path):
    x = draw_rows()[0]
    task = np.arange(len(x)) // ROWS
    np.savez(tmp_path / "t.npz", x=x, y=np.random.default_rng(0).poisson(np.where(task, 5, 500)) * 1.0, task=task)
    planned = plan({"data": str(tmp_path / "t.npz"), "task": "poisson", "rounds": 1})
    assert planned._factory.step_shortening > 10
    assert not planned.data_warnings()


def test_a_stored_tracker_of_unscaled_gradients_goes_on_with_the_steps_that_made_it(table, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    options = ("--data", table()["data"], "--algorithm", "local-tracking", "--no-baseline")
    with take_plain_steps():
        for rounds in ("5", "12"):
            assert command("run", *options, "--rounds", rounds, "--out", f"until-{rounds}").code == 0
    config_file = Path("until-5/config.toml")
    config_file.write_text(config_file.read_text().replace(f"format = {FORMAT}", "format = 21"))
    for rounds in ("8", "12"):  # The second start reads settings of today's format.
        assert command("run", "--resume", "until-5", "--rounds", rounds).code == 0
    assert np.array_equal(*(final(Path(folder), 0)["model.x"] for folder in ("until-5", "until-12")))


def test_a_stored_momentum_of_unscaled_gradients_takes_the_same_next_step(table):
    node = plan(table(algorithm="diffusion:momentum=0.9")).node(0)
    arrays = flatten_to_arrays(make_checkpoint(node.start()))
    stored = arrays | {"format": np.array(21), "model.m": node.task.grad(arrays["model.x"])}
    assert not np.allclose(stored["model.m"], arrays["model.m"])
    assert np.allclose(next(list_upgrades(stored, lambda x: arrays, node))["model.m"], arrays["model.m"])
