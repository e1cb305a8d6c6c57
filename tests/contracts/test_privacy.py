"""A row reaches the messages of a private run only through its clipped gradient, or the run says otherwise.

Two tables differ in one row, which is so extreme in both that its clipped gradient is the same. A simulation draws
the same noise for both, so all messages must be equal.
"""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms import PrivateCoordinateDescent
from dmtl.core.errors import CompatibilityError
from dmtl.core.node import Node
from dmtl.data import Dataset
from dmtl.data.collective import Collective
from dmtl.planner.common.privacy_budget import list_leaks
from dmtl.runtime.runner import Runner
from dmtl.settings.registry import BUILTIN, find_component
from dmtl.settings.specs import make_screen
from dmtl.tasks import LeastSquares, Logistic, NegativeBinomial, Poisson, Softmax

pd = pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

METHOD = "private-coordinate-descent:epsilon=0.9,step_size=0.1"
SETTINGS = {"algorithm": METHOD, "topology": "complete", "test": 0, "standardise": "none", "rounds": 6}
LOSSES = {
    "gp-features:count=4": "target",
    "hinge:bias=false": "features",
    "least-squares": "target",
    "least-squares:batch=4": "target",
    "logistic": "weight",
    "many:inner=least-squares": "target",
    "negative-binomial:dispersion=1": "target",
    "poisson": "target",
    "softmax": "weight",
}
"""the part of the row that is extreme, for each loss"""


def draw_table(size, extreme="target", sites=7):
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.normal(size=(20 * sites, 2)), columns=["a", "b"])
    table["y"] = rng.poisson(np.exp(table.a / 2)) if extreme == "target" else rng.integers(2, size=len(table))
    table["task"] = np.arange(sites).repeat(20)
    if extreme in ("weight", "trials"):
        table["w"] = 1.0
    table.loc[0, {"target": ["y"], "features": ["a", "b"]}.get(extreme, ["w"])] = size
    return table


@pytest.fixture
def compare(tmp_path, monkeypatch):
    """A function that returns whether both tables give the same messages, and the warnings of the run."""
    monkeypatch.delenv("DMTL_SITE_SECRET", raising=False)
    monkeypatch.setenv("DMTL_BATCHING", "off")
    heard = []

    def record(step):
        def record_step(owner, state, inbox, *arguments):
            if inbox.messages.dtype.kind == "f":  # Bytes differ by rounding, and count once they are decompressed.
                heard[-1] += inbox.messages.ravel().tolist()
            return step(owner, state, inbox, *arguments)

        return record_step

    def run_both(settings, extreme="target", reading=""):
        reading += {"target": ",target_kind=numbers", "weight": ",row_weights=w", "trials": ",trials=w"}.get(
            extreme, ""
        )
        for size in (2**6, 2**10) if extreme == "target" else (2**10, 2**11):
            draw_table(size, extreme).to_csv(tmp_path / f"{size}.csv", index=False)
            plan = dmtl.plan(dmtl.load(SETTINGS | {"data": f"file:{tmp_path}/{size}.csv{reading}"} | settings))
            heard.append([])
            Runner(plan).run()
        first, second = heard[-2:]
        assert np.any(first)
        tolerance = 1e-6 if "dtype" in settings else 1e-11
        return len(first) == len(second) and np.allclose(first, second, 0, tolerance, True), " ".join(plan.warnings)

    for receiver in (Node, PrivateCoordinateDescent):
        monkeypatch.setattr(receiver, "step", record(receiver.step))
    return run_both


def list_examples(kind):
    return [{"name": name, **getattr(find_component(kind, name), "example", {})} for name in BUILTIN[kind]]


SCREENS = [[spec] for spec in list_examples("screen")]
JUDGING_SCREENS = [specs for specs in SCREENS if make_screen(specs).judges]
OPTIONS = [
    *({"screen": specs} for specs in SCREENS if specs not in JUDGING_SCREENS),
    *({"screen": [spec, "median"]} for spec in list_examples("pre-screen")),
    *({"compressor": spec} for spec in list_examples("compressor")),
    *({"algorithm": f"{METHOD},{setting}"} for setting in ("delta=0.01", "wake=0.5", "updates=3", "full_rows=40")),
    *({"features": name} for name in ("polynomial", "rbf:count=4", "stumps")),
    {"rounds": 0},
    {"rounds": 0, "byzantine": {5: "sign-flip"}, "screen": "median"},
    {"screen": "auto"},
    {"screen": "auto", "force": True, "time_varying": "matching"},
    {"stream": 4},
    {"test": 0.1, "held_out": 0.1},
    {"partition": "iid"},
    {"shift": "noise"},
    {"dtype": "float32"},
    {"link": "drop=0.3,age=2"},
    {"join": "0@2", "splits": ["0-2|3-6@3-5"]},
    {"transport": "simulated-async"},
]


def test_every_loss_is_tried_or_does_not_clip():
    assert set(BUILTIN["task"]) - {loss.partition(":")[0] for loss in LOSSES} == {"bearing", "cnn", "mlp", "torch"}


@pytest.mark.parametrize("loss", LOSSES)
def test_each_loss_gives_equal_messages(compare, loss):
    assert compare({"task": loss}, LOSSES[loss])[0]


@pytest.mark.parametrize("settings", OPTIONS, ids=str)
def test_each_option_gives_equal_messages(compare, settings):
    is_equal, warnings = compare(settings)
    assert is_equal
    assert "epsilon" not in warnings


@pytest.mark.parametrize(
    "settings",
    [
        {"stop": "settled=0.1%", "rounds": 60},
        {"tune": "strength=0.1:1", "tune_folds": 2},  # With folds, the extreme row is among those that score a trial.
        {"task": "least-squares:l2=auto"},
        {"task": "negative-binomial"},
        {"screen": "loss-weighted:held_out=false"},
    ],
    ids=str,
)
def test_a_leak_is_refused_and_a_forced_run_says_that_it_is_not_private(compare, settings):
    with pytest.raises(CompatibilityError, match="not private"):
        compare(settings)
    is_equal, warnings = compare(settings | {"force": True})
    assert not is_equal
    assert "not private" in warnings


def test_stored_settings_show_every_screen_that_judges():
    assert [specs for specs in SCREENS if list_leaks({"screen": specs})] == JUDGING_SCREENS


@pytest.mark.parametrize(
    "loss", [LeastSquares("auto", bias=False), Logistic("auto"), Softmax("auto"), Poisson("auto"), NegativeBinomial()]
)
def test_built_tasks_with_an_estimated_setting_are_refused(loss):
    x = np.random.default_rng(0).normal(size=(20, 2))
    y = np.arange(20.0) % 2
    data = Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=0 if isinstance(loss, Poisson) else 2)
    config = dmtl.Config(algorithm=METHOD)
    with pytest.raises(CompatibilityError, match="estimated without noise"):
        dmtl.plan(config, tasks=[loss.build(data)] * 3)
    assert not dmtl.plan(config, tasks=[type(loss)(**loss.example).build(data)] * 3).warnings


@pytest.mark.parametrize(
    ("settings", "reading", "gap"),
    [
        ({"standardise": "common"}, "", "scale the rows"),
        ({"targets": "own"}, "", "scale the rows"),
        ({"standardise": "common", "features": "auto"}, "", "quantiles"),
        ({}, ",missing=mean", "missing values"),
        ({"test": 0.3}, "", "draw of test"),
        ({"partition": "shards"}, "", "partition"),
    ],
    ids=str,
)
def test_preprocessing_that_depends_on_the_rows_is_named(compare, settings, reading, gap):
    assert gap in compare(settings, "target" if "targets" in settings else "weight", reading)[1]


def test_a_binomial_row_is_said_to_cost_twice(compare):
    assert "binomial" in compare({}, "trials")[1]


class Mirror(Collective):
    """The first of several processes, all of which answer as it does."""

    def exchange(self, topic, fact):
        return [fact] * self.size


@pytest.mark.parametrize("reading", ["", ",missing=shrunk,min_count=1"])
@pytest.mark.parametrize(
    "settings", [{}, {"screen": "auto"}, {"screen": "median", "byzantine": {3: "sign-flip"}}], ids=str
)
def test_before_the_rounds_nothing_depends_on_the_values_of_a_row(settings, reading, tmp_path):
    answers = []
    for size in (2, 2**5):
        draw_table(size, "features", 1).drop(columns="task").to_csv(tmp_path / "0.csv", index=False)
        data = {"data": f"file:{tmp_path}/{{rank}}.csv{reading}", "task": "least-squares", "rounds": 0}
        data["standardise"] = "auto"
        plan = dmtl.plan(dmtl.load(SETTINGS | data | settings), seat=Mirror(0, 4))
        plan.agree()
        answers.append(plan.own._cached_answers)
    assert answers[0] == answers[1]


@pytest.mark.parametrize(
    ("settings", "reading", "cause"),
    [
        ({"standardise": "common"}, "", "common scale"),
        ({"standardise": "pooled"}, "", "common scale"),
        ({"targets": "common"}, "", "common scale"),
        ({"features": "auto", "standardise": "auto"}, "", "quantiles"),
        ({}, ",missing=mean", "gaps are filled"),
        ({}, ",formula=y ~ scale(b)", "exact moments"),
    ],
    ids=str,
)
def test_real_sites_refuse_what_would_send_exact_statistics(settings, reading, cause, tmp_path):
    table = draw_table(np.nan if "missing" in reading else 2, "features", 1)
    table.drop(columns="task").to_csv(tmp_path / "0.csv", index=False)
    settings = SETTINGS | {"data": f"file:{tmp_path}/{{rank}}.csv{reading}", "task": "least-squares"} | settings
    with pytest.raises(dmtl.ConfigError, match=cause):
        dmtl.plan(dmtl.load(settings), seat=Mirror(0, 4))
    assert "hashes" in " ".join(dmtl.plan(dmtl.load(settings | {"force": True}), seat=Mirror(0, 4)).warnings)


def test_by_default_rows_keep_their_units_and_large_ones_are_refused(tmp_path):
    settings = SETTINGS | {"data": f"file:{tmp_path}/t.csv", "task": "least-squares", "standardise": "auto"}
    draw_table(2, "features").to_csv(tmp_path / "t.csv", index=False)
    config = dmtl.plan(dmtl.load(settings)).config
    assert (config.standardise, config.targets) == ("none", "none")
    draw_table(2**10, "features").to_csv(tmp_path / "t.csv", index=False)
    with pytest.raises(CompatibilityError, match="by public numbers"):
        dmtl.plan(dmtl.load(settings))
