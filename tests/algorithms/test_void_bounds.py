"""Defaults of primal-dual methods beside a screen or Byzantine ranks, and bounds that say nothing on the data."""

from __future__ import annotations

import re

import numpy as np
import pytest

import dmtl
from dmtl.cli.main import cli
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Needs
from dmtl.formats.migration import migrate_settings
from dmtl.planner.common.saved_models import read_models
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from tests.algorithms.test_bounded_duals import ALONE, GRAPH, TASKS
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")  # the result has them too

FEW, MANY = "synthetic:rows=10,features=14", "synthetic:rows=400,features=4"
ATTACKED = {"ranks": 6, "topology": "ring", "rounds": 5, "byzantine": [{"ranks": [2], "attack": "sign-flip"}]}


def void(warnings):
    return [warning for warning in warnings if "has no guarantee" in warning]


@pytest.mark.parametrize("name", ["pdmm", "dadmm", "mocha"])
def test_a_screen_brings_a_cap_and_a_stored_run_keeps_its_unbounded_duals(name):
    raw = {**ATTACKED, "data": MANY, "algorithm": {"name": name}, "screen": "median"}
    planned = plan(parse_config(raw))
    assert planned.config.algorithm["cap"] == 0.1
    assert Needs.UNSCREENED not in planned.algorithm.needs
    assert not planned.warnings
    assert plan(parse_config(migrate_settings(raw | {"format": 1}))).method.cap is None
    assert plan(parse_config({**raw, "screen": "average"})).method.cap is None


@pytest.mark.parametrize(
    ("options", "has_one_model", "announces_cap"),
    [("pdmm", True, False), ("pdmm --screen median", False, True), ("dadmm:cap=0.1", False, False)],
)
def test_a_run_with_a_cap_claims_no_common_model(options, has_one_model, announces_cap, tmp_path):
    said = commands.dmtl(*f"run --ranks 4 --rounds 2 --out {tmp_path / 'run'} --algorithm {options}".split()).stderr
    assert ("one model" in said) == has_one_model
    assert {model.facts.one_model for model in read_models(tmp_path / "run").values()} == {has_one_model}
    assert ("each pull to cap=0.1" in said) == announces_cap


def test_a_certificate_is_refused_with_a_screen():
    with pytest.raises(CompatibilityError, match="leave out cap and screen"):
        plan(parse_config({"data": MANY, "ranks": 4, "algorithm": "mocha", "screen": "median", "stop": "gap=1"}))


@pytest.mark.parametrize("method", ["network-lasso", "pdmm:cap=0.1", "dadmm:cap=0.1", "mocha:cap=0.1"])
def test_the_bound_is_void_with_few_rows_and_only_beside_byzantine_ranks(method):
    (warning,) = void(plan(parse_config({**ATTACKED, "data": FEW, "algorithm": method})).warnings)
    assert warning.endswith("; try --screen auto.")
    advised = {**ATTACKED, "data": FEW, "algorithm": method, "screen": "auto"}
    assert plan(parse_config(advised)).guarantee
    (warning,) = void(plan(parse_config({**advised, "personalise": False})).warnings)
    assert warning.endswith("; try --algorithm auto.")
    assert not void(plan(parse_config({**ATTACKED, "data": MANY, "algorithm": method})).warnings)
    assert not void(plan(parse_config({**ATTACKED, "data": FEW, "algorithm": method, "byzantine": []})).warnings)


def test_the_warning_has_the_numbers_of_the_bound():
    def warnings(cap):
        return void(dmtl.simulate(GRAPH, TASKS, f"pdmm:cap={cap}", byzantine={0: "nan"}, rounds=1).warnings)

    rank, size, reach = re.search(r"rank (\d): its weights have the norm (\S+), .* by (\S+);", warnings(5)[0]).groups()
    largest_cap = 5 * float(size) / float(reach)
    least = np.linalg.eigvalsh(TASKS[int(rank)].curvature(ALONE[0]))[0]
    assert float(reach) == pytest.approx(3 * 5 / least, rel=0.01)
    assert float(size) == pytest.approx(np.linalg.norm(ALONE[int(rank)]), rel=0.02)
    assert warnings(1.05 * largest_cap)
    assert not warnings(0.95 * largest_cap)


def test_check_reports_a_void_bound(capsys):
    options = f"check --data {FEW} --ranks 6 --algorithm network-lasso --byzantine 1 --attack drift"
    cli.main(options.split(), standalone_mode=False)
    assert "has no guarantee" in " ".join(capsys.readouterr().out.split())


def test_beside_byzantine_ranks_the_network_lasso_is_no_worse_than_alone():
    def error(**more):
        planned = plan(
            parse_config({"data": "synthetic:rows=110,features=14,tasks=10", "test": 0.9, "topology": "ring", **more})
        )
        nodes = [planned.node(rank) for rank in range(10)]
        metrics = [node.task.evaluate(state.x) for node, state in zip(nodes, run_nodes(nodes, 300), strict=True)]
        return np.mean([metrics[rank]["test_rmse"] ** 2 for rank in range(10) if rank % 5 != 2])

    attacked = {"byzantine": [{"ranks": [2, 7], "attack": "drift"}], "rounds": 300}
    guarded, bare = (error(algorithm=name, **attacked) for name in ("network-lasso", "network-lasso:guard=0"))
    assert guarded <= error(algorithm="local", rounds=300) < bare
