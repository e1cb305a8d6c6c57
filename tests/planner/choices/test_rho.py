"""The penalty parameter of a primal-dual method follows the graph and the losses, where it changes only the speed."""

import copy
import pickle
import tomllib
from dataclasses import dataclass, replace

import msgspec
import numpy as np
import pytest

import dmtl
from dmtl.algorithms import PDMM, NetworkLasso
from dmtl.settings.config import parse_config, to_toml
from dmtl.study.runs import compute_run_key

pytestmark = pytest.mark.filterwarnings("ignore")

DENSE = {"topology": "complete", "ranks": 16, "algorithm": "pdmm"}
RELATED = {"data": "synthetic:features=5,clusters=1", "task": "least-squares"}


def plan_method(**settings):
    return dmtl.plan(parse_config(DENSE | settings)).method


def make_tasks(ranks):
    plan = dmtl.plan(parse_config(RELATED), ranks)
    return [plan.node(rank).task for rank in range(ranks)]


@pytest.mark.parametrize(
    ("graph", "method", "declared"),
    [
        ("complete", "pdmm", "pdmm:rho=1"),
        ("ring", "pdmm", "pdmm:rho=1"),
        ("ring", "dadmm", "dadmm:rho=0.5"),
        ("complete", "network-lasso:strength=0.1", "network-lasso:strength=0.1,sigma=0.3"),
    ],
)
def test_the_chosen_value_reaches_the_same_minimiser_sooner(graph, method, declared):
    tasks = make_tasks(24)
    hessian = sum(task.curvature(np.zeros(6)) for task in tasks)
    minimiser = -np.linalg.solve(hessian, sum(task.grad(np.zeros(6)) for task in tasks))
    rounds = 90 if graph == "ring" else 30
    chosen = plan_method(**RELATED, topology=graph, ranks=24, algorithm=method)
    chosen_error, declared_error = (
        np.abs(dmtl.simulate(graph, tasks, spec, rounds=rounds, curves=False).models - minimiser).max()
        for spec in (chosen, declared)
    )
    assert chosen_error < min(2e-3, declared_error / 5)


def test_rho_follows_the_degree_and_the_curvature_at_the_local_model():
    assert plan_method().rho == pytest.approx(1.75 / 15, rel=0.1)
    assert plan_method(link="drop=0.2").rho == plan_method().rho
    # The curvature of the logistic loss is a quarter at the zero model, and less at a trained one.
    assert plan_method(data="synthetic:classes=2").rho < 0.6 * plan_method().rho / 4


def test_uneven_curvatures_keep_rho_lower_on_a_long_ring():
    even, uneven = (plan_method(topology="ring", ranks=32, data=f"synthetic:rows={rows}").rho for rows in (600, 8))
    assert 1 < uneven < 0.7 * even


@pytest.mark.every_case
@pytest.mark.parametrize(("method", "data"), [("pdmm", "synthetic"), ("dadmm", "synthetic"), ("dadmm", "digits")])
def test_a_short_run_keeps_the_declared_rho_also_when_it_is_resumed(method, data, monkeypatch):
    settings = {"ranks": 24, "algorithm": method, "data": data, "rounds": 5}
    first = dmtl.plan(parse_config(settings))
    with monkeypatch.context() as patch:
        patch.setattr("dmtl.planner.refinements.rho._is_exact", lambda *_: False)
        declared = dmtl.simulate("ring", **settings)
    np.testing.assert_allclose(dmtl.simulate("ring", **settings).models, declared.models)
    assert dmtl.plan(parse_config(tomllib.loads(to_toml(first.config)) | {"rounds": 500})).method == first.method


def plan_ring(folder, change_rows, rows=60, **settings):
    """Return the plan of 24 ranks on a ring, whose three features are independent and standard until they change."""
    x, y = np.split(np.random.default_rng(0).normal(size=(24 * rows, 4)), [3], axis=1)
    np.savez(folder / "rows.npz", x=change_rows(x), y=y[:, 0], task=np.arange(len(x)) // rows)
    data = {"data": str(folder / "rows.npz"), "task": "least-squares", "standardise": "none"}
    return dmtl.plan(parse_config(DENSE | {"topology": "ring", "ranks": 24} | data | settings))


def plan_objects(plan):
    tasks = [plan.node(rank).task for rank in range(plan.topology.size)]
    return dmtl.plan(parse_config({"topology": "ring", "algorithm": "pdmm"}), tasks=tasks)


@pytest.mark.parametrize("rows", [60, 8])
def test_standardised_tasks_get_the_same_rho_as_objects_and_by_name(rows):
    plan = dmtl.plan(parse_config(DENSE | {"topology": "ring", "ranks": 32, "data": f"synthetic:rows={rows}"}))
    assert plan_objects(plan).method.rho == plan.method.rho > 1


@pytest.mark.parametrize(
    ("mixing", "may_rise"),
    [
        (np.eye(3), True),
        (np.diag([30, 1, 1]), False),
        (np.diag([0.1, 1, 1]), False),
        (3 * np.eye(3), False),
        ([[1, 1, 0], [0, 0.2, 0], [0, 0, 1]], False),
    ],
    ids=["even", "one large", "one small", "all large", "nearly collinear"],
)
def test_rho_rises_only_if_the_columns_have_no_flat_direction(tmp_path, mixing, may_rise):
    plan = plan_ring(tmp_path, lambda x: x @ mixing)
    assert plan.method.rho == plan_objects(plan).method.rho
    assert plan.method.rho > 1 if may_rise else plan.method.rho == 1


@pytest.mark.parametrize(("unscaled_count", "may_rise"), [(11, True), (13, False)])
def test_a_minority_of_ranks_cannot_decide_whether_rho_rises(tmp_path, unscaled_count, may_rise):
    def change_rows(x):
        x[: 60 * unscaled_count, 0] *= 0.01
        return x

    assert (plan_ring(tmp_path, change_rows).method.rho > 1) == may_rise


def test_rho_falls_on_unscaled_rows_too():
    assert plan_method(standardise="none").rho < 0.2


def test_dadmm_moves_far_only_in_a_run_that_is_long_enough():
    digits = {"algorithm": "dadmm", "data": "digits", "ranks": 8, "partition": "shards"}
    declared, short, long = (plan_method(**digits, rounds=rounds).rho for rounds in (5, 30, 60))
    assert declared == short > 100 * long
    # A shorter distance needs fewer rounds, and so do the exact local solves of 'pdmm'.
    assert (
        plan_method(algorithm="dadmm", data="synthetic:rows=8", rounds=12).rho
        < plan_method(algorithm="dadmm", data="synthetic:rows=8", rounds=5).rho
    )
    assert plan_method(**digits | {"algorithm": "pdmm"}, rounds=12).rho < 0.02


def choose_rho(folder, factors, **settings):
    """Return rho for 16 ranks without a ridge, if the three features of the first are multiplied by ``factors``."""
    x, y = np.split(np.random.default_rng(0).normal(size=(480, 4)), [3], axis=1)
    x[:30] *= factors
    np.savez(folder / "rows.npz", x=x, y=y[:, 0], task=np.arange(480) // 30)
    return plan_method(data=str(folder / "rows.npz"), task="least-squares:l2=0", standardise="none", **settings).rho


def test_one_steep_loss_does_not_set_rho_for_all(tmp_path):
    assert choose_rho(tmp_path, 100) == choose_rho(tmp_path, 3) < 0.5


def test_dadmm_needs_more_rounds_for_a_still_longer_distance(tmp_path):
    assert choose_rho(tmp_path, 1000, algorithm="dadmm", rounds=100) > 1000
    assert choose_rho(tmp_path, 1000, algorithm="dadmm", rounds=1000) < 2


def test_one_loss_without_strong_convexity_keeps_the_declared_rho(tmp_path):
    assert choose_rho(tmp_path, [1, 1, 0]) == 1 > choose_rho(tmp_path, 1)


def test_sigma_is_never_raised():
    assert plan_method(topology="ring", algorithm="network-lasso").sigma == 0.3


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "pdmm:rho=1"},
        {"algorithm": "pdmm:1"},
        {"algorithm": PDMM(rho=1.0)},
        {"algorithm": "pdmm:cap=1"},
        {"algorithm": "network-lasso", "screen": "median"},
        {"algorithm": "network-lasso", "link": "drop=0.1"},
        {"algorithm": "network-lasso", "task": "least-squares:batch=4"},
        {"algorithm": "network-lasso", "task": "mlp", "data": "synthetic:classes=2"},
        {"algorithm": "network-lasso:step_size=0.01"},
        {"algorithm": "dadmm:penalty=(l21)"},
        {"screen": "auto"},
        {"byzantine": 1},
        {"tune": True},
        {"time_varying": "matching"},
        {"task": "logistic:l2=0", "data": "synthetic:classes=2"},
        {"topology": "ring", "ranks": 1},
    ],
)
def test_a_stated_value_stays_and_so_does_one_on_which_the_result_could_depend(settings):
    method = plan_method(**settings)
    setting = "rho" if hasattr(method, "rho") else "sigma"
    assert getattr(method, setting) == getattr(type(method)(), setting)


def test_a_subclass_gets_the_chosen_value_unless_it_has_its_own_default():
    class Empty(PDMM):
        pass

    @dataclass(frozen=True)
    class Firm(PDMM):
        rho: float = 3.0

    class Stepping(PDMM):
        def step(self, *arguments):
            return super().step(*arguments)

    assert plan_method(algorithm=Empty()).rho == plan_method().rho
    assert plan_method(algorithm=Stepping()).rho == plan_method().rho != 1
    assert plan_method(algorithm=Firm()).rho == 3


def test_a_subclass_that_accepts_stale_messages_keeps_the_declared_rho_where_they_occur():
    class Patient(PDMM):
        needs = PDMM().needs & ~dmtl.Needs.FRESH

    assert plan_method(algorithm=Patient(), link="age=2").rho == 1 != plan_method(algorithm=Patient()).rho


def test_an_object_without_a_stated_value_gets_the_chosen_one():
    assert plan_method(algorithm=PDMM()) == plan_method() != PDMM()


@pytest.mark.parametrize("clone", [copy.deepcopy, replace, lambda method: pickle.loads(pickle.dumps(method))])
def test_a_copied_object_is_planned_like_the_original(clone):
    for method in (PDMM(), NetworkLasso()):
        assert plan_method(algorithm=clone(method)) == plan_method(algorithm=method) != method
    assert plan_method(algorithm=clone(PDMM(rho=1.0))).rho == 1


def test_a_subclass_may_say_itself_how_it_is_copied():
    class Reduced(PDMM):
        def __reduce__(self):
            return Reduced, (self.rho,)

    assert copy.deepcopy(Reduced()) == Reduced()


def test_a_study_tells_an_unstated_value_from_the_same_stated_one():
    assert len({compute_run_key(DENSE | {"algorithm": method}) for method in (PDMM(), PDMM(1.0))}) == 2


def test_an_unstated_value_is_a_plain_number_that_any_library_can_store():
    assert msgspec.json.decode(msgspec.json.encode(PDMM()))["rho"] == 1
    assert msgspec.json.schema(dmtl.Config)["$defs"]["Config"]["properties"]["truthful_scales"]["default"] is None


def test_rho_does_not_rise_on_the_unscaled_rows_of_an_earlier_run(tmp_path):
    settings = {"data": "produc", "tasks": "0-5", "ranks": 6}
    dmtl.simulate("ring", **settings, algorithm="pdmm", standardise="none", rounds=1, out=tmp_path / "first")
    assert plan_method(**settings, topology="ring", start_from=str(tmp_path / "first")).rho == 1


@pytest.mark.parametrize("method", ["pdmm", "dadmm", "network-lasso"])
def test_stored_settings_plan_the_same_run(method):
    first = dmtl.plan(parse_config(DENSE | {"algorithm": method, "ranks": 12}))
    second = dmtl.plan(parse_config(tomllib.loads(to_toml(first.config))))
    assert (second.method, second.run_identity) == (first.method, first.run_identity)
