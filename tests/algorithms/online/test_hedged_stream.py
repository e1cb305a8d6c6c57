"""'auto', its baseline and the published methods on streams."""

from __future__ import annotations

import re
import shlex

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.online._filters import Filters, NewRows
from dmtl.algorithms.online._hedged_stream import AloneOnStream, HedgedStream
from dmtl.core.loop import Stop
from dmtl.data.collective import Collective
from dmtl.formats.host_files import HostFiles
from dmtl.planner.derived.accepted import list_supported_options
from dmtl.planner.methods.alone import score_baseline
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.checkpoints import Checkpointer, Saved, flatten_to_arrays, make_checkpoint
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.settings.settings import merge_options
from dmtl.study._references import make_baseline_config
from tests.algorithms.online.test_online_bound import build_task, follow
from tests.support.commands import dmtl as run_command
from tests.support.node_batches import compare
from tests.support.runs import final

RUN = {"data": "synthetic:rows=50,features=8,clusters=1", "ranks": 8, "topology": "complete", "stream": 1}
ALONE = "local:best=true"
DIGITS = {"data": "digits", "stream": 2, "rounds": 8}


def make_plan(algorithm="auto", **settings):
    return dmtl.plan(dmtl.load(RUN | {"algorithm": algorithm} | settings))


def make_nodes(plan):
    return [plan.node(rank) for rank in range(plan.topology.size)]


def run(algorithm="auto", **settings):
    plan = make_plan(algorithm, **settings)
    return [state.model for state in run_nodes(make_nodes(plan), plan.config.rounds)]


def test_a_filter_that_does_not_forget_is_ridge_regression_around_any_centre():
    rng = np.random.default_rng(0)
    x, y, centres = rng.normal(size=(30, 4)), rng.normal(size=(30, 1)), rng.normal(size=(1, 4, 1))
    filters = Filters.start(centres, False).learn(NewRows(x, y, True), -centres)
    for index, ridge in enumerate([0.01, 1, 8, 60]):
        expected = np.linalg.solve(x.T @ x + ridge * np.eye(4), x.T @ y + ridge * centres[0])
        np.testing.assert_allclose(filters._replace(weights=np.eye(8)[[index]]).fit(centres)[0], expected)


def test_every_filter_stays_at_a_centre_that_fits_all_rows():
    rng = np.random.default_rng(0)
    x, centres = rng.normal(size=(30, 4)), rng.normal(size=(1, 4, 1))
    filters = Filters.start(centres, True).learn(NewRows(x, x @ centres[0], True), 0 * centres)
    np.testing.assert_allclose(filters.fit(centres), centres)


@pytest.mark.parametrize(("noise", "level", "late_sign"), [(0.01, 0, 1), (0.5, 0, -1), (1, 1000, 1), (1e6, 0, 1)])
def test_learning_alone_nears_the_noise_in_any_units_and_after_a_jump(noise, level, late_sign):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(600, 5))
    y = level + np.repeat([1, late_sign], 300) * x.sum(axis=1) + noise * rng.normal(size=600)
    states = follow(AloneOnStream(best=True), build_task(x, y), rows=5)
    assert np.sqrt((states[-1].online.wrong - states[-21].online.wrong) / 100) < 1.3 * noise


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"topology": "exponential"},
        {"link": "drop=0.3,delay=2"},
        {"time_varying": "matching"},
        {"screen": "krum"},
        {"screen": "auto"},
        {"byzantine": [7], "attack": "nan"},
        {"byzantine": [7], "attack": "ipm"},
    ],
    ids=str,
)
def test_auto_gains_on_related_tasks(settings):
    states = run(**settings)[:7]
    assert sum(state.online.loss for state in states) < 0.97 * sum(state.inner.baseline.loss for state in states)


def test_without_messages_auto_learns_alone():
    lonely = run(byzantine=[*range(1, 8)], attack="silent", standardise="none")[0]
    np.testing.assert_allclose(lonely.x, run(ALONE, standardise="none")[0].x)


@pytest.mark.parametrize(
    "settings", [{"test": 0}, {"stream": 3, "rounds": 5}, {"standardise": "none"}, DIGITS], ids=str
)
def test_the_baseline_of_any_method_is_the_streamed_best_model(settings):
    plan = make_plan("dmtc", **settings)
    scores = score_baseline(plan, make_nodes(plan))
    for rank, (alone, hedged) in enumerate(zip(run(ALONE, **settings), run(**settings), strict=True)):
        assert scores[rank]["online_rows"] == alone.online.rows
        assert scores[rank]["online_loss"] == pytest.approx(alone.online.loss) == hedged.inner.baseline.loss


def test_a_costly_stream_does_not_wait_for_its_baseline():
    plan = make_plan("dmtc", data="synthetic:rows=200,features=900", ranks=2)
    assert not score_baseline(plan, make_nodes(plan))


@pytest.mark.parametrize("settings", [{}, DIGITS], ids=str)
def test_batches_and_resumed_runs_have_equal_bits_and_a_state_does_not_grow(settings, tmp_path):
    nodes = make_nodes(make_plan(**settings))
    (batch,) = compare(nodes, 7)
    assert batch.rounds == 7 or settings, batch.failure
    stopped = run_nodes(nodes, 7, stop=Stop(4))
    Checkpointer(HostFiles(tmp_path, 1), lambda round: round).save(*stopped)
    resumed = run_nodes(nodes, 7, states=[Saved(tmp_path).load(node, 4) for node in nodes])
    early, late, whole = (
        flatten_to_arrays(make_checkpoint(states[0])) for states in (stopped, resumed, run_nodes(nodes, 7))
    )
    np.testing.assert_equal(late, whole)
    assert [*map(np.shape, early.values())] == [*map(np.shape, late.values())]


@pytest.mark.mpi
def test_mpi_ranks_have_the_bits_of_one_process(shared_job, tmp_path):
    options = "--data exam --tasks 0-8 --stream 1 --rounds 40 --algorithm auto --topology complete --link drop=0.2"
    command = ["run", "-q", *options.split(), "--byzantine", "2", "--attack", "sign-flip", "--out"]
    shared_job(3, *command, str(tmp_path / "mpi"))
    assert run_command(*command, str(tmp_path / "one")).code == 0
    for rank in range(9):
        np.testing.assert_array_equal(*(final(tmp_path / name, rank)["model.x"] for name in ("mpi", "one")))


def write_table(path, late_shift=0):
    """Write four interleaved tasks whose column ``position`` counts the rows, and return the settings to read them."""
    rng = np.random.default_rng(0)
    lines = [
        f"{'dbca'[row % 4]},{rng.normal()},{row / 100},{rng.normal() + late_shift * (row >= 100)}" for row in range(200)
    ]
    path.write_text("\n".join(["task,x,position,y", *lines]))
    return {"data": f"{path},target=y,task=task", "ranks": 4, "standardise": "none"}


@pytest.mark.parametrize("settings", [{}, {"held_out": 0.3}, {"partition": "iid"}], ids=str)
def test_rows_keep_the_order_of_the_file(settings, tmp_path):
    for node in make_nodes(make_plan(**write_table(tmp_path / "rows.csv"), **settings)):
        assert (np.diff(node.task.parts.train.x[:, 1]) > 0).all()


@pytest.mark.parametrize(("standardise", "is_causal"), [("none", True), ("common", False)])
def test_only_standardising_looks_at_later_rows(standardise, is_causal, tmp_path):
    settings = {"standardise": standardise, "test": 0, "rounds": 20}
    first, second = (run(**write_table(tmp_path / f"{shift}.csv", shift) | settings)[0] for shift in (0, 5))
    assert (first.online.wrong == second.online.wrong) == is_causal


def test_a_screen_sees_only_the_latest_rows_that_have_been_predicted():
    nodes = make_nodes(make_plan(data="synthetic:rows=200,features=2", stream=60))
    task = nodes[0].algorithm.message_task(run_nodes(nodes, 2)[0].model, nodes[0].task)
    np.testing.assert_array_equal(task.parts.train.y, nodes[0].task.parts.train.y[20:120])


def test_a_simulation_takes_the_average_if_it_is_named():
    def simulate(algorithm, **screen):
        return dmtl.simulate("complete", data=RUN["data"], algorithm=algorithm, stream=1, rounds=5, **screen).models

    np.testing.assert_array_equal(simulate("auto", screen="average"), simulate("hedged-stream"))
    np.testing.assert_array_equal(simulate("auto"), simulate("hedged-stream", screen="median"))


def test_the_median_is_only_a_default():
    assert make_plan().config.screen == [{"name": "median"}]
    assert make_plan(screen="average").config.screen == [{"name": "average"}]


@pytest.mark.parametrize(
    ("method", "settings", "message"),
    [
        ("auto", {"data": "digits-one-vs-rest", "ranks": 10, "task": "hinge"}, "'auto' takes streams of 'least-sq"),
        ("auto", {"data": "synthetic:rows=5,features=1001"}, "'auto' takes streams of up to 1,000 features"),
        (ALONE, {"data": "synthetic:rows=5,features=1001"}, "has 1,001. Use fewer features"),
        ("auto:folds=3", {}, "needs none on a stream"),
        ("hedged-stream", {"stream": 0}, "Add --stream 1"),
        *((method, {}, "'auto'") for method in ("mixed-model", "empirical-bayes", "laplacian:strength=auto")),
    ],
)
def test_a_refusal_names_the_way_out(method, settings, message):
    with pytest.raises(dmtl.CompatibilityError, match=message):
        make_plan(method, **settings)


def test_only_an_open_warm_up_that_takes_over_half_of_the_stream_is_shortened():
    for rows, warm_up in ((40, 10), (399, 99), (400, None)):
        plan = make_plan("resilient-mtl", data=f"synthetic:rows={rows},features=2", test=0)
        assert plan.method.warm_up == warm_up
        assert any("warm_up" in note for note in plan.notes) == bool(warm_up)
    stated = make_plan("resilient-mtl:warm_up=200")
    assert stated.method.warm_up == 200
    assert any("learns alone" in note for note in stated.notes)


@pytest.mark.parametrize(
    ("settings", "probation"), [("", 400), (":warm_up=4", 0), (":worst=0", 0), (":probation=0", 0)]
)
def test_only_a_warm_up_that_was_shortened_is_followed_by_a_probation(settings, probation):
    assert make_plan(f"resilient-mtl{settings}").method.probation == probation


def test_sensors_with_a_short_stream_do_not_follow_those_of_other_targets():
    def measure_loss(method):
        plan = make_plan(method, data="localisation:rows=150", task="bearing", standardise="none")
        nodes = make_nodes(plan)
        states = run_nodes(nodes, plan.config.rounds)
        return np.mean([node.task.loss(state.x) for node, state in zip(nodes, states, strict=True)])

    assert measure_loss("resilient-mtl") < 0.8 * measure_loss("resilient-mtl:rule=none")


@pytest.mark.parametrize("form", ["sums=exact", "sums=gossip", "sums=local", "cap=1e30"])
def test_only_a_stated_step_size_of_drom_overshoots(form):
    def measure_loss(method):
        return sum(state.online.loss for state in run(method, data="synthetic:rows=15,features=600"))

    assert (
        measure_loss(f"drom:{form}") < 1.5 * measure_loss("dmtc") < measure_loss(f"drom:{form},step_size=0.1/sqrt(t)")
    )


def test_a_stated_ridge_is_not_ignored_in_silence():
    assert any("l2" in warning for warning in make_plan(task="least-squares:l2=5").warnings)


def test_an_unscaled_timestamp_does_not_break_the_filters():
    rng = np.random.default_rng(0)
    x = np.column_stack((rng.normal(size=(300, 3)), 1.7e9 + 60 * np.arange(300)))
    last = follow(AloneOnStream(best=True), build_task(x, x[:, :3].sum(axis=1) + rng.normal(size=300)))[-1]
    assert last.online.wrong / 300 < 1.5


def test_the_history_of_auto_has_learning_alone_in_every_row():
    settings = {"data": "exam", "tasks": "0-3", "stream": 1, "rounds": 6, "every": 2, "baseline": False}
    hedged, alone = (dmtl.simulate("complete", algorithm=method, **settings).history for method in ("auto", ALONE))
    np.testing.assert_allclose(hedged["alone_online_error"], alone["online_error"])


def test_a_distant_level_costs_only_the_first_rows():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(70, 5))
    last = follow(AloneOnStream(best=True), build_task(x, 500 + x.sum(axis=1) + rng.normal(size=70)))[-1]
    assert np.linalg.norm(last.x - [1, 1, 1, 1, 1, 500]) < 0.7


def test_a_distant_level_neither_hides_drift_nor_widens_the_radius():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(150, 3))
    y = x.sum(axis=1) + rng.normal(size=150).cumsum()
    near, far = (follow(AloneOnStream(best=True), build_task(x, y + level)) for level in (0, 1013))
    assert far[-1].online.wrong - far[1].online.wrong < 1.1 * near[-1].online.wrong
    assert far[30].inner.filters.recent_error < 1.5 * near[30].inner.filters.recent_error


def test_standardised_targets_keep_the_prior_mean_0():
    centres = np.zeros((1, 1, 1))
    row = NewRows(np.ones((1, 1)), np.full((1, 1), 3.0), True)
    moved, fixed = (Filters.start(centres, True, flag).learn(row, centres).fit(centres) for flag in (True, False))
    assert moved == fixed


@pytest.mark.parametrize("method", ["auto", ALONE])
@pytest.mark.parametrize("jump", [0, 20])
def test_a_model_that_suits_only_the_last_rows_gets_a_warning(method, jump, tmp_path, recwarn):
    data = write_table(tmp_path / "rows.csv", jump)["data"] + ",drop=position"
    run = run_command("run", f"--data={data}", "--stream", f"--algorithm={method}", "--test=0", f"--out={tmp_path}/run")
    report = run_command("report", f"{tmp_path}/run")
    for text in (run.stderr, report.stdout + report.stderr):
        assert ("only the last rows" in " ".join(text.split())) == bool(jump)
        assert "online error (MSE)" in text
    dmtl.simulate("complete", data=data, algorithm=method, stream=1, test=0, baseline=False)
    assert sum("only the last rows" in str(warning.message) for warning in recwarn) == bool(jump)


@pytest.mark.parametrize("settings", [{"test": 0.8}, {"held_out": 0.3, "stream": 4}], ids=str)
def test_a_run_ends_with_its_last_training_row(settings):
    plan = make_plan(**settings)
    assert plan.config.rounds == -(-max(node.task.training_rows for node in make_nodes(plan)) // plan.config.stream)


@pytest.mark.parametrize("method", ["auto", "hedged-stream", ALONE, "dmtc"])
def test_earlier_models_do_not_flatter_the_online_error_unnoticed(method, tmp_path):
    data = write_table(tmp_path / "rows.csv")["data"]
    command = ("run", f"--data={data}", "--stream", "--rounds=5", f"--algorithm={method}")
    first = run_command(*command, f"--out={tmp_path}/a").stderr
    second = run_command(*command, f"--start-from={tmp_path}/a", f"--out={tmp_path}/b").stderr
    assert ("but no models" if method == "auto" else "needs new rows") in second
    assert (re.search("mean online error.*", first)[0] in second) == (method == "auto")
    settings = {"data": data, "stream": 1, "algorithm": method, "start_from": f"{tmp_path}/a"}
    planned = dmtl.plan(dmtl.load(settings)).config
    baseline = parse_config(make_baseline_config(merge_options(settings), planned))
    for config in (planned, baseline):
        assert dmtl.plan(config).node(0).start().x.any() == (method != "auto")


def test_the_catalogue_gives_a_stream_to_a_method_that_needs_one():
    assert "dmtl run --stream 1" in run_command("show", "hedged-stream").stdout
    assert "lossy links" in list_supported_options("hedged-stream")


@pytest.mark.parametrize("features", [3, 1001])
def test_the_baseline_that_a_report_advises_runs_and_is_fair(features, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command = ("run", f"--data=synthetic:rows=6,features={features}", "--ranks=2", "--no-baseline")
    assert run_command(*command, "--stream=1", "--algorithm=diffusion:step_size=0.0001", "--out=run").code == 0
    report = " ".join(run_command("report", "run").stdout.split())
    options = re.search(r"on the same data with (.*?)\.( |$)", report)[1]
    assert ("best=true" in options.lower()) == (features == 3)
    assert run_command(*command, *shlex.split(options), "--out=alone").code == 0
    assert "fairer" not in run_command("report", "run", "alone").stdout


def list_warnings_on_ranks(settings):
    from mpi4py import MPI

    class World(Collective):
        def exchange(self, topic, fact):
            return MPI.COMM_WORLD.allgather(fact)

    return dmtl.plan(dmtl.load(settings), seat=World(MPI.COMM_WORLD.rank, MPI.COMM_WORLD.size)).warnings


@pytest.mark.mpi
@pytest.mark.parametrize("raw_sites", [[0], [1, 2, 3]], ids=str)
def test_all_sites_count_for_the_warning_on_raw_columns(raw_sites, tmp_path, shared_job):
    for site, (x, y) in enumerate(np.random.default_rng(0).normal(size=(4, 2, 30))):
        rows = np.column_stack((x + 2000 * (site in raw_sites), y))
        np.savetxt(tmp_path / f"site{site}.csv", rows, delimiter=",", header="x,y", comments="")
    settings = {"data": f"file:{tmp_path},target=y", "algorithm": "auto", "stream": 1, "standardise": "none"}
    for warnings in shared_job(4, list_warnings_on_ranks, settings):
        assert any("'x' are far" in warning for warning in warnings) == (len(raw_sites) == 3)


@pytest.mark.parametrize(
    ("settings", "is_followed"),
    [({}, False), (DIGITS, False), ({"byzantine": {1: "sign-flip"}}, True), ({"held_out": 0.3, "rounds": 0}, True)],
    ids=str,
)
def test_auto_learns_alone_again_only_if_its_rows_are_not_those_of_the_baseline(settings, is_followed, monkeypatch):
    settings = {"data": RUN["data"], "ranks": 4, "stream": 2, "rounds": 5} | settings
    expected = dmtl.simulate("complete", algorithm="dmtc", **settings)
    if not is_followed:
        monkeypatch.delattr("dmtl.planner.methods.alone._follow_stream")
    result = dmtl.simulate("complete", algorithm="auto", **settings)
    np.testing.assert_allclose(result.summary()["alone"], expected.summary()["alone"])
    assert re.search(r"learning alone: [\d.]+", repr(expected))[0] in repr(result)


@pytest.mark.parametrize("method", ["auto", "dmtc"])
def test_a_prolonged_stream_is_compared_with_the_baseline_of_all_its_rows(method, tmp_path):
    command = ("run", f"--data={RUN['data']}", "--ranks=3", "--stream=1", f"--algorithm={method}")
    run_command(*command, "--rounds=2", f"--out={tmp_path / 'run'}")
    prolonged = run_command("run", f"--resume={tmp_path / 'run'}", "--rounds=20").stderr
    whole = run_command(*command, "--rounds=20", f"--out={tmp_path / 'whole'}").stderr
    assert re.findall("learning alone: .*", prolonged) == [re.search("learning alone: .*", whole)[0]]
    baseline, whole_baseline = (read_run(tmp_path / name).ranks[0].alone for name in ("run", "whole"))
    assert baseline == whole_baseline != {}


@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
def test_auto_is_not_advised_to_try_itself():
    result = repr(
        dmtl.simulate("ring", algorithm="auto", data="synthetic:rows=30,features=3", ranks=5, stream=1, test=0)
    )
    assert "worse than alone" in result
    assert "--algorithm auto" not in result


@pytest.mark.parametrize(("level", "first_row"), [(0, 0), (1013, 100)])
def test_a_burst_of_false_targets_is_forgotten(level, first_row):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(1000, 3))
    y = level + x.sum(axis=1) + rng.normal(size=1000)
    y[first_row : first_row + 24] = -9999
    states = follow(AloneOnStream(best=True), build_task(x, y), rows=5)
    assert (states[-1].online.wrong - states[-41].online.wrong) / 200 < 1.5


def test_the_final_model_is_a_mean_of_the_changes_that_predictions_have_used():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(21, 3))
    task = build_task(x, x.sum(axis=1) + rng.normal(size=21))
    states = [state.inner for state in follow(HedgedStream(), task, forge=lambda *_: np.array([1.0, 1, 1, 0]))]
    changes = [HedgedStream()._forecast(states[t], task.window(t, t + 1)) - states[t].alone.ravel() for t in range(21)]
    mean = np.average(changes, axis=0, weights=[t * (t + 1) * (t + 2) for t in range(1, 22)])
    assert mean.any()
    np.testing.assert_allclose(states[-1].x - states[-1].alone.ravel(), mean)
