"""A bad result is pointed to another method or setting, but only where that can take its place."""

from contextlib import suppress

import msgspec
import pytest

import dmtl
from dmtl.results.verdict.advice import advise_if_worse_than_alone, advise_on_neural_network
from dmtl.settings.registry import BUILTIN
from tests.support import commands

STORED = {"algorithm": {"name": "laplacian"}, "task": {"name": "logistic"}, "personalise": True}


def test_linear_tasks_are_advised_auto_and_then_empirical_bayes():
    advice = advise_if_worse_than_alone(STORED, False, True)
    assert advice.endswith("--algorithm auto. If no summary may leave a site, try --algorithm empirical-bayes.")
    assert "empirical-bayes" not in advise_if_worse_than_alone(STORED, False, True, is_directed=True)
    assert advise_if_worse_than_alone(STORED, True, True).count("--algorithm") == 1


@pytest.mark.parametrize(
    "change",
    [
        {"task": {"name": "hinge"}},
        {"topology": {"name": "pull"}},
        {"tune": "auto"},
        {"algorithm": {"name": "private-coordinate-descent", "epsilon": 1.0}},
        {"algorithm": {"name": "empirical-bayes"}},
    ],
)
def test_other_runs_are_not(change):
    assert "empirical-bayes" not in advise_if_worse_than_alone(STORED | change, False, True)


REGRESSION = {"algorithm": {"name": "laplacian", "strength": 1.0}, "task": {"name": "least-squares"}}
NETWORK = {"algorithm": {"name": "diffusion"}, "task": {"name": "mlp"}}


@pytest.mark.parametrize(("is_attacked", "is_screened"), [(False, False), (False, True), (True, False), (True, True)])
def test_a_fixed_strength_is_advised_the_automatic_one_and_a_missing_screen(is_attacked, is_screened):
    advice = advise_if_worse_than_alone(REGRESSION, is_attacked, is_screened)
    assert advice.startswith("Try --algorithm adaptive-gossip")
    assert ("--screen auto" in advice) == (is_attacked and not is_screened)


@pytest.mark.parametrize(
    "change",
    [
        {"algorithm": {"name": "adaptive-gossip"}},
        {"algorithm": {"name": "network-lasso", "strength": 1.0}},
        {"task": {"name": "hinge"}},
        {"stream": 1},
    ],
)
def test_the_automatic_strength_is_not_advised_where_it_was_tried_or_cannot_run(change):
    assert "adaptive-gossip" not in advise_if_worse_than_alone(REGRESSION | change, False, True)


@pytest.mark.parametrize(
    "change",
    [
        {"algorithm": {"name": "median-pull"}},
        {"algorithm": {"name": "local"}},
        {"task": {"name": "logistic"}},
        {"test_set": "common"},
        {"stream": 1},
    ],
)
def test_the_method_for_networks_is_not_advised_where_it_was_tried_or_does_not_suit(change):
    assert "--algorithm auto" in advise_on_neural_network(NETWORK)
    assert not advise_on_neural_network(NETWORK | change)


@pytest.mark.parametrize(
    ("options", "is_advised"),
    [
        ("--byzantine 2 --attack sign-flip", True),
        ("--byzantine 2 --attack sign-flip --screen auto --no-twin", True),
        ("--byzantine 2 --attack silent", False),
        ("", False),
    ],
)
def test_the_last_lines_of_a_harmed_network_name_the_way_out(options, is_advised, tmp_path):
    run = "run --data digits --loss mlp:hidden=8 --algorithm diffusion:0.3 --ranks 5 --topology complete --rounds 30"
    done = commands.dmtl(*run.split(), *options.split(), "--out", str(tmp_path))
    assert done.code == 0, done.stderr
    assert " ".join(done.stderr.split()).count("--algorithm auto") == is_advised


def test_the_default_for_networks_is_not_advised_to_try_itself():
    assert "--algorithm auto" in advise(task="mlp", data="digits", algorithm="diffusion")
    assert "--algorithm auto" not in advise(task="mlp", data="digits", algorithm="auto")


def advise(**settings):
    run = dmtl.plan(dmtl.load({"ranks": 4, **settings}))
    return advise_if_worse_than_alone(msgspec.to_builtins(run.config), bool(run.byzantine), False)


def test_tuning_is_advised_to_the_methods_that_accept_it():
    advice = {}
    for method in (*BUILTIN["algorithm"], "laplacian:strength=1"):
        with suppress(dmtl.ConfigError, dmtl.CompatibilityError):  # Some methods need settings or a neural network.
            advice[method] = advise(algorithm=method)
    for method in ("trace-norm", "dinuzzo", "mocha", "network-lasso", "laplacian:strength=1"):
        assert "--tune choose its strength" in advice[method]
    assert "--tune choose its ridge" in advice["fedem"]
    for method in advice:
        if "--tune" in advice[method]:
            assert "let --tune" not in advise(algorithm=method, tune="auto")


@pytest.mark.parametrize(
    "obstacle",
    [{"link": "drop=0.1"}, {"stream": 1, "algorithm": "dmtc"}, {"stop": "stalled=5"}, {"algorithm": "central-fista"}],
)
def test_tuning_is_not_advised_where_it_is_refused(obstacle):
    settings = {"algorithm": "laplacian:strength=1", **obstacle}
    assert "--tune" not in advise(**settings)
    with pytest.raises(dmtl.CompatibilityError, match="--tune"):
        advise(**settings, tune="auto")
