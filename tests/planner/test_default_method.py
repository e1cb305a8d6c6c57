"""The method, the defence and the graph of a run that does not name them."""

import json
import tomllib
from pathlib import Path

import numpy as np
import pytest

import dmtl
from dmtl.formats.studies import migrate_grid
from dmtl.settings.config import hash_config, is_stated, parse_config, to_toml
from dmtl.settings.settings import combine_settings
from tests.support import commands
from tests.support.runs import final

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

BASE = {"data": "synthetic:rows=20,features=3", "ranks": 4, "rounds": 2}
CLASSES = {"data": "synthetic:rows=20,features=3,classes=2"}
HUBER = f"{Path(__file__).parents[2]}/examples/huber.py:Huber"
EVEN = {"partition": "iid"}
DIRECTED = {"topology": "pull"}
TABLE = [
    ({}, "empirical-bayes"),
    ({"stop": "stalled=20"}, "empirical-bayes"),
    ({"compress": "top-k"}, "empirical-bayes"),
    ({"link": "drop=0.2"}, "empirical-bayes"),
    ({"time_varying": "matching"}, "empirical-bayes"),
    ({"transport": "simulated-async"}, "empirical-bayes"),
    ({"ranks": 1}, "empirical-bayes"),
    (EVEN | {"shift": "rotation", "data": "digits"}, "adaptive-gossip"),
    ({"data": "synthetic:rows=12,features=400"}, "adaptive-gossip"),
    (DIRECTED, "adaptive-gossip"),
    (CLASSES | {"loss": "hinge"}, "laplacian"),
    ({"stream": 2}, "hedged-stream"),
    (CLASSES | {"loss": "hinge", "stream": 2}, "resilient-mtl"),
    ({"loss": HUBER}, "median-pull"),
    (EVEN | {"loss": HUBER}, "diffusion"),
    ({"loss": "mlp:hidden=2"}, "median-pull"),
    ({"loss": "mlp:hidden=2", "stream": 2}, "median-pull"),
    ({"loss": "mlp:hidden=2", "private": "head"}, "diffusion"),
    (EVEN | {"loss": "mlp:hidden=2"}, "diffusion"),
    (EVEN, "diffusion"),
    ({"test_set": "common"}, "diffusion"),
    ({"test_set": "common", "stream": 2}, "diffusion"),
    ({"algorithm": "primal-dual"}, "empirical-bayes"),
    (EVEN | {"algorithm": "Primal_Dual"}, "pdmm"),
    (EVEN | {"algorithm": "primal-dual", "transport": "simulated-async"}, "empirical-bayes"),
    ({"algorithm": "primal-dual:rho=2"}, "pdmm"),
    ({"algorithm": "primal-dual", "personalise": True}, "pdmm"),
    ({"algorithm": "gossip"}, "adaptive-gossip"),
    (EVEN | {"algorithm": "gossip"}, "diffusion"),
    ({"screen": "median"}, "adaptive-gossip"),
    (EVEN | {"screen": "median"}, "diffusion"),
    ({"tune": "auto"}, "adaptive-gossip"),
    ({"personalise": True}, "adaptive-gossip"),
    ({"step_size": 0.1}, "diffusion"),
    ({"algorithm": "gossip", "step_size": 0.1}, "diffusion"),
]
UNDEFENDED = [
    ({"screen": "none"}, "adaptive-gossip"),
    (EVEN | {"screen": "average"}, "diffusion"),
    (DIRECTED | {"screen": "average"}, "adaptive-gossip"),
    ({"stop": "gap=1e-3"}, "mocha"),
    (CLASSES | {"stop": "gap=1e-3", "loss": "softmax"}, "joint-sparse"),
    ({"algorithm": "diffusion", "loss": "mlp:hidden=2"}, "diffusion"),
    ({"algorithm": "global"}, "diffusion"),
]


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def to_flags(options):
    flags = [(f"--{key.replace('_', '-')}", value) for key, value in options.items() if value is not None]
    return [flag if value is True else f"{flag}={value}" for flag, value in flags]


def make_plan(options):
    flags = {"task" if key == "loss" else key: value for key, value in (BASE | options).items()}
    return dmtl.plan(parse_config(combine_settings({}, flags)))


def read_stored():
    return tomllib.loads(Path("run/config.toml").read_text())


def run_command(options):
    done = commands.dmtl("run", *to_flags(BASE | options), "--no-baseline", "--out=run")
    assert done.code == 0, done.stderr
    assert done.stderr.splitlines()[1].startswith(f"dmtl: the method is {read_stored()['algorithm']['name']}")
    return read_stored()


def print_config(options):
    return tomllib.loads(commands.dmtl("run", *to_flags(BASE | options), "--print-config").stdout)


def run_simulate(options):
    options = BASE | options
    dmtl.simulate(options.pop("topology", None), out="run", baseline=False, **options)
    return read_stored()


@pytest.mark.parametrize("start", [run_command, print_config, run_simulate])
@pytest.mark.parametrize(("options", "method"), TABLE + UNDEFENDED)
def test_the_table_holds_and_the_choice_is_defended(start, options, method):
    stored = start(options)
    assert stored["algorithm"]["name"] == method
    has_own_defence = method in ("empirical-bayes", "median-pull", "resilient-mtl")
    assert (has_own_defence or stored["screen"][-1]["name"] != "average") == ((options, method) in TABLE)


@pytest.mark.parametrize(("options", "method"), TABLE + UNDEFENDED)
def test_check_makes_the_same_choice(options, method):
    report = json.loads(commands.dmtl("check", *to_flags(BASE | options), "--json").stdout)
    assert method in str(report["run"]["algorithm"])


@pytest.mark.parametrize(("options", "method"), TABLE + UNDEFENDED)
def test_stored_settings_plan_the_same_run_without_choosing(options, method):
    config = make_plan(options).config
    again = dmtl.plan(parse_config(tomllib.loads(to_toml(config))))
    assert hash_config(again.config) == hash_config(config)
    assert not any("chosen method" in note for note in again.notes)


@pytest.mark.parametrize(
    ("options", "method"),
    [
        ({}, "empirical-bayes"),
        ({"algorithm": "primal-dual"}, "empirical-bayes"),
        ({"algorithm": "gossip"}, "adaptive-gossip"),
        ({"screen": "median"}, "adaptive-gossip"),
        ({"tune": "auto"}, "adaptive-gossip"),
        ({"personalise": True}, "adaptive-gossip"),
        ({"loss": "mlp:hidden=2"}, "median-pull"),
        ({"algorithm": "gossip:step_size=0.1"}, "diffusion"),
        ({"columns": 2}, "adaptive-gossip"),
    ],
    ids=str,
)
def test_estimators_make_the_same_choice(options, method):
    pytest.importorskip("sklearn")
    x = np.random.default_rng(0).normal(size=(40, 2))
    parameters = {key: value for key, value in options.items() if key != "columns"}
    model = dmtl.MultiTaskRegressor(rounds=2, **parameters)
    model.fit(x, x + 1) if "columns" in options else model.fit(x, x[:, 0], np.arange(40) % 4)
    assert any(f"the chosen method is {method!r}" in note for note in model.notes_)


class Location:
    dim = 1

    def __init__(self, observed):
        self.observed = observed

    def loss(self, w, rng=None):
        return float(w[0] - self.observed) ** 2 / 2

    def grad(self, w, rng=None):
        return w - self.observed

    def evaluate(self, w):
        return {}


def test_task_objects_need_no_method():
    observed = [4.8, 4.9, 5.0, 5.1, 5.2]
    result = dmtl.simulate(tasks=[*map(Location, observed)])
    np.testing.assert_allclose(result.models[:, 0], observed, rtol=0.1)
    plan = make_plan({})
    assert dmtl.plan(dmtl.Config(), tasks=[plan.node(rank).task for rank in range(4)]).config.algorithm["name"] == (
        "empirical-bayes"
    )


@pytest.mark.parametrize(
    ("options", "named"),
    [
        (EVEN, {"algorithm": "diffusion"}),
        (EVEN | {"algorithm": "primal-dual"}, {"algorithm": "pdmm"}),
        ({"algorithm": "gossip"}, {"algorithm": "laplacian:strength=auto"}),
    ],
)
def test_a_chosen_method_is_planned_as_if_it_were_named_with_the_screen_auto(options, named):
    options = options | {"data": "digits", "ranks": 5, "rounds": 0, "byzantine": 1, "attack": "alie"}
    options.setdefault("partition", "dirichlet")
    assert hash_config(make_plan(options).config) == hash_config(make_plan(options | named | {"screen": "auto"}).config)


def test_a_stated_average_is_another_request_than_none():
    for stated in (
        dmtl.Config(algorithm="gossip", screen="average"),
        parse_config({"algorithm": "gossip", "screen": "none"}),
    ):
        assert dmtl.plan(stated, ranks=4).config.screen == [{"name": "average"}]
        assert hash_config(stated) != hash_config(dmtl.Config(algorithm="gossip"))


@pytest.mark.parametrize(
    ("options", "methods"),
    [
        ("--over screen=none,median,auto", "diffusion."),
        ("--over byzantine=0,1 --screen median", "diffusion."),
        ("--over attack=alie,ipm --byzantine 1 --screen auto", "diffusion."),
        ("--over byzantine=0,1", "empirical-bayes."),
        ("--over topology=ring,complete --screen median", "adaptive-gossip."),
        ("--over partition=natural,iid", "empirical-bayes or diffusion."),
    ],
)
def test_a_study_of_screens_has_diffusion_and_its_table_names_the_methods(options, methods):
    done = commands.dmtl("study", *to_flags(BASE), *options.split(), "--seeds=1", "--jobs=1", "--out=study")
    assert f"Method: {methods}" in " ".join(done.stdout.split()), done


def test_a_stored_study_keeps_the_defaults_of_its_release():
    settings = {
        "a": {},
        "b": {"algorithm": "primal-dual:rho=2", "topology": "star"},
        "c": {"algorithm": {"name": "gossip"}},
    }
    assert migrate_grid({"format": 20, "settings": settings}, "study")["settings"] == {
        "a": {"algorithm": "diffusion", "topology": "ring"},
        "b": {"algorithm": "pdmm:rho=2", "topology": "star"},
        "c": {"algorithm": {"name": "diffusion"}, "topology": "ring"},
    }
    assert migrate_grid({"format": 21, "settings": settings}, "study")["settings"] == settings


@pytest.mark.parametrize(("ranks", "degree"), [(1, 0), (2, 1), (7, 6), (8, 6), (9, 8), (16, 8), (17, 10), (65, 14)])
def test_the_degree_of_the_default_graph_is_twice_the_logarithm(ranks, degree):
    plan = make_plan({"ranks": ranks})
    assert set(plan.topology.mixing.links.degree.tolist()) == {degree}
    assert not is_stated(plan.request, "topology")


def test_a_named_graph_and_that_of_the_data_stay():
    assert make_plan({"ranks": 20, "topology": "random-regular"}).config.topology["d"] == 6
    assert make_plan({"ranks": 20, "data": "synthetic:shape=graph-smooth"}).config.topology["name"] == "ring"


def test_fit_and_join_have_the_default_graph():
    rng = np.random.default_rng(0)
    rows = (f"s{row % 10},{rng.normal()},{rng.normal()}\n" for row in range(100))
    Path("rows.csv").write_text("".join(["site,x,y\n", *rows]))
    dmtl.fit("rows.csv", "y", "site", folds=0, out="run", progress=False)
    assert read_stored()["topology"] == {"name": "random-regular", "d": 8}

    def count_neighbours():
        with dmtl.join() as peer:
            return len(peer.neighbours)

    assert dmtl.spawn(count_neighbours, ranks=5) == [4] * 5


def test_only_a_fit_warns_of_constant_columns():
    rng = np.random.default_rng(0)
    rows = (f"s{row % 4},{row % 2}.5,{rng.normal()},{rng.normal()}\n" for row in range(60))
    Path("rows.csv").write_text("".join(["site,level,x,y\n", *rows]))
    options = ["--target=y", "--task=site", "--algorithm=empirical-bayes"]
    assert "constant within" not in commands.dmtl("run", "--data=rows.csv", *options).stderr
    assert "constant within" in " ".join("".join(commands.dmtl("fit", "rows.csv", *options, "--folds=0")[1:]).split())


@pytest.mark.parametrize(
    "options", [{}, {"algorithm": "primal-dual"}, {"algorithm": "laplacian"}, {"stream": 2}, DIRECTED]
)
def test_the_chosen_method_continues_the_models_of_an_earlier_run(options):
    final_models = []
    for rounds in (1, 20):
        earlier = {"algorithm": "diffusion", "rounds": rounds, "out": f"earlier-{rounds}"}
        assert commands.dmtl("run", *to_flags(BASE | earlier)).code == 0
        later = {**options, "start_from": earlier["out"], "out": f"later-{rounds}"}
        done = commands.dmtl("run", *to_flags(BASE | later))
        assert done.code == 0, done.stderr
        assert "no effect" not in done.stderr
        final_models.append(final(Path(later["out"]), 0)["model.x"])
    assert not np.array_equal(*final_models)


def test_a_grid_of_the_user_is_tried():
    done = commands.dmtl("run", *to_flags(BASE | {"rounds": 20, "tune": "l2=0.25:4"}), "--out=run")
    assert done.code == 0, done.stderr
    assert read_stored()["tune"] == "l2=0.25:4"
    assert "l2=0.25" in done.stderr
