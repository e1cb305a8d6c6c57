"""What is guaranteed over a run, and the runs that show why no more is."""

import numpy as np
import pytest

import dmtl
from dmtl.cli._resilience import screen_lines
from dmtl.study.runs import run_once

SETTINGS = {
    "data": "synthetic:clusters=1,spread=0.1,rows=30,features=5",
    "ranks": 10,
    "topology": "random-regular:d=6",
    "algorithm": "diffusion",
    "byzantine": [4, 6],
    "attack": "constant:1e6",
    "rounds": 100,
    "twin": False,
}
FEW_ROWS = "synthetic:clusters=1,spread=0.1,rows=8,features=40"


def make_plan(**settings):
    return dmtl.plan(dmtl.load(SETTINGS | settings))


def measure_error(**settings):
    attackers = make_plan(**settings).byzantine
    return np.mean([row["test_rmse"] for row in run_once("", SETTINGS | settings).rows if row["rank"] not in attackers])


@pytest.mark.parametrize(
    ("settings", "is_bounded"),
    [
        ({"screen": "median"}, True),
        ({"screen": "arc:f=2+trimmed-mean:b=2"}, True),
        ({"screen": "arc:f=2+trimmed-mean:b=1"}, False),
        ({"screen": "nnm:f=2+median"}, False),
        ({"screen": "trimmed-mean:b=1"}, False),
        ({"screen": "krum:f=2", "topology": "ring"}, False),
        ({"screen": "median", "algorithm": "local-gossip"}, False),
        ({"screen": "median", "data": f"{FEW_ROWS},classes=2"}, True),
        ({"screen": "gate-cap-anchor", "data": FEW_ROWS}, True),
        ({"screen": "gts:b=2", "personalise": True}, True),
        ({"screen": "median", "topology": "pull:s=4"}, True),
        ({"screen": "median", "topology": "pull:s=3"}, False),
        ({"screen": "median", "time_varying": "matching"}, False),
        ({"screen": "median", "time_varying": "matching", "format": 8}, True),
        ({"screen": "trimmed-mean:b=2", "time_varying": "activation:p=0.7"}, True),
        ({"screen": "gate-cap-anchor", "time_varying": "matching"}, True),
    ],
)
def test_the_plan_its_warnings_and_the_check_agree_on_the_guarantee(settings, is_bounded):
    plan = make_plan(**settings)
    assert (bool(plan.guarantee), bool(plan.weakness)) == (is_bounded, not is_bounded)
    assert sum(warning.startswith("beyond the guarantee") for warning in plan.warnings) == (not is_bounded)
    assert next(line[1] for line in screen_lines(plan) if line[0] == "bounded") == is_bounded


@pytest.mark.parametrize(
    "settings",
    [
        {"screen": "gts:b=3", "attack": "drift", "ranks": 15, "byzantine": "20%", "seed": 3},
        {"screen": "trimmed-mean:b=2", "data": FEW_ROWS, "rounds": 600},
        {"screen": "huber:0.7", "algorithm": "uncertainty-weighted"},
    ],
)
def test_a_screen_that_runs_away_within_its_capacity_has_no_guarantee_and_auto_takes_another(settings):
    named = settings | {"partition": "iid"}
    chosen = named | {"screen": "auto"}
    alone = measure_error(**named | {"algorithm": "local", "screen": "average"})
    assert measure_error(**named) > 3 * alone
    assert make_plan(**named).weakness
    assert measure_error(**chosen) < 1.1 * alone
    assert make_plan(**chosen).guarantee in " ".join(make_plan(**chosen).notes)
    assert not make_plan(**chosen).weakness


def test_a_draw_that_can_outvote_the_median_does_so_and_a_run_without_attackers_is_warned():
    assert measure_error(screen="median", topology="pull:s=3") > 1000
    assert measure_error(screen="median", topology="pull:s=4") < measure_error(algorithm="local")
    honest = {"byzantine": [], "attack": None, "screen": "median"}
    assert "withstands no Byzantine one" in " ".join(make_plan(**honest, time_varying="matching").warnings)
    assert not make_plan(**honest, topology="pull:s=4").warnings


def test_only_a_stored_run_of_format_8_takes_undrawn_links_for_missing_messages():
    sampled = {"screen": "median", "topology": "pull:s=4", "rounds": 30}
    errors = {number: measure_error(**sampled, format=number) for number in (7, 8, 9)}
    assert errors[7] == errors[9] < errors[8]
    assert errors[8] == measure_error(**sampled, inactive_links="missing")


def test_no_message_lengthens_the_rounds_of_fednova():
    attacked = {"screen": "self-centred-clipping:b=2", "rounds": 300}
    reference = measure_error(algorithm="fedavg-gossip", **attacked)
    assert measure_error(algorithm="fednova-gossip", **attacked) < 1.05 * reference


@pytest.mark.parametrize("task", ["least-squares", "least-squares:batch=8"])
def test_the_limit_on_the_steps_changes_no_honest_run(task):
    honest = {"data": "exam", "tasks": "0-5", "screen": "huber:1", "task": task, "rounds": 10}
    runs = [run_once("", honest | {"algorithm": name}) for name in ("fednova-gossip", "fednova-gossip:most_steps=0")]
    limited, free = ([row["test_rmse"] for row in run.rows] for run in runs)
    assert len(limited) == 6
    assert limited == free
