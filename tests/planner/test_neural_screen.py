"""What ``--screen auto`` chooses for neural networks."""

import re

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.study.runs import run_once
from tests.releases.store import models
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

SETTINGS = {
    "data": "synthetic:rows=20,features=3",
    "task": "mlp:hidden=4",
    "algorithm": "diffusion:0.05",
    "ranks": 10,
    "topology": "complete",
    "rounds": 3,
    "screen": "auto",
}


def plan(**settings):
    return dmtl.plan(dmtl.load(SETTINGS | settings))


def name_screen(planned):
    return "+".join(part["name"] + (f":{part['b']}" if "b" in part else "") for part in planned.config.screen)


@pytest.mark.parametrize(
    ("settings", "screen"),
    [
        ({}, "step-clipping"),
        ({"ranks": 9}, "step-clipping"),
        ({"ranks": 6}, "step-clipping"),
        ({"ranks": 5}, "step-clipping"),
        ({"topology": "ring"}, "step-clipping"),
        ({"topology": "pull:s=4"}, "step-clipping"),
        ({"time_varying": "activation:p=0.6"}, "step-clipping"),
        ({"link": "drop=0.3"}, "step-clipping"),
        ({"topology": "barabasi-albert:m=3", "ranks": 30}, "step-clipping"),
        ({"topology": "star"}, "step-clipping"),
        ({"time_varying": "matching"}, "step-clipping"),
        ({"held_out": 0}, "step-clipping"),
        ({"compressor": "top-k:0.5"}, "step-clipping"),
        ({"private": "head"}, "step-clipping"),
        ({"screen": "gate:2+auto"}, "gate+step-clipping"),
        ({"screen": "bucketing:2+auto"}, "bucketing+step-clipping"),
        ({"algorithm": "local-gossip"}, "step-clipping"),
        ({"algorithm": "ifca:step_size=0.05"}, "median"),
        ({"algorithm": "median-pull"}, "average"),
    ],
)
def test_the_choice_does_not_follow_the_attackers(settings, screen):
    planned = plan(**settings)
    assert name_screen(planned) == name_screen(plan(**settings, byzantine="1,2", attack="sign-flip")) == screen
    assert dmtl.plan(planned.config).config == planned.config
    assert not planned.config.held_out
    assert np.isfinite(run_once("", SETTINGS | settings).rows[0]["test_rmse"])


def test_no_guarantee_is_stated():
    attacked = plan(byzantine="1,2", attack="sign-flip")
    assert not attacked.guarantee
    assert any("is step-clipping:tolerance=1.4, without a guarantee" in note for note in attacked.notes)
    assert any("beyond the guarantee" in warning for warning in attacked.warnings)


@pytest.mark.parametrize("screen", ["auto", "median"])
@pytest.mark.parametrize("test_set", ["own", "common"])
def test_an_attacked_network_is_advised_the_automatic_method_unless_it_needs_a_common_model(screen, test_set):
    attacked = plan(byzantine="1,2", screen=screen, test_set=test_set)
    assert any("--algorithm auto" in warning for warning in attacked.warnings) == (test_set == "own")


@pytest.mark.parametrize("settings", [{}, {"partition": "shards", "test_set": "common"}])
def test_one_linear_model_gets_the_same_screen_and_outnumbered_ranks_are_counted(settings):
    settings = settings | {"data": "digits", "task": "softmax", "topology": "ring"}
    assert name_screen(plan(**settings)) == "step-clipping"
    assert "its own steps do, plus an allowance" in plan(**settings, byzantine="1").guarantee
    attacked = plan(**settings, byzantine="1,3")
    assert not attacked.guarantee
    assert any("at 1 of 8 honest ranks. These need more neighbours" in warning for warning in attacked.warnings)


def test_a_pre_screen_keeps_the_claim_of_step_clipping():
    assert "its own steps do" in plan(data="digits", task="softmax", byzantine="1", screen="gate+auto").guarantee


def test_one_linear_model_on_a_changing_graph_validates_its_messages():
    assert name_screen(plan(data="digits", task="softmax", time_varying="matching")) == "gate-cap-anchor"


@pytest.mark.parametrize(
    "settings",
    [
        {"screen": "step-clipping"},
        {"screen": "bucketing:2+auto"},
        {"algorithm": "laplacian:step_size=0.05"},
    ],
    ids=str,
)
def test_only_the_choice_for_one_neural_network_has_a_tolerance(settings):
    assert (plan().config.screen[-1]["tolerance"], plan(**settings).config.screen[-1]["tolerance"]) == (1.4, np.inf)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("settings", "tolerance"),
    [
        ({}, 1.4),
        ({"standardise": "common"}, np.inf),
        ({"topology": "random-regular:d=3"}, np.inf),
        ({"data": "synthetic:rows=20,features=3", "task": "least-squares", "test_set": "common"}, np.inf),
    ],
    ids=str,
)
def test_a_linear_classifier_of_raw_features_with_many_neighbours_gets_the_tolerance(settings, tolerance):
    assert plan(**{"data": "digits", "task": "softmax", "standardise": "none"} | settings).screen.tolerance == tolerance


def test_a_run_a_check_and_a_caption_print_a_choice_that_gives_the_same_run(tmp_path):
    choice = "step-clipping:tolerance=1.4"
    words = "--data synthetic:rows=20,features=3 --loss mlp:hidden=4 --algorithm diffusion:0.05 --rounds 3 --ranks 5"
    flags = [*words.split(), "--topology", "complete", "--byzantine", "1", "--screen"]
    said = commands.dmtl("run", *flags, "auto", "--attack", "ipm", "--out", str(tmp_path / "auto")).stderr
    assert "its screen is step-clipping\n" in said
    assert choice in commands.dmtl("report", str(tmp_path / "auto"), "--all").stdout
    assert re.search(rf"screen +{choice}\n", commands.dmtl("check", *flags, "auto").stdout)
    study = ["--over", "attack=ipm", "--seeds", "1", "--jobs", "1", "--out", str(tmp_path / "study")]
    assert f"The screen auto chose {choice}." in commands.dmtl("study", *flags, "auto", *study).stdout
    commands.dmtl("run", *flags, choice, "--attack", "ipm", "--out", str(tmp_path / "named"))
    assert models(tmp_path / "named") == models(tmp_path / "auto")


@pytest.mark.parametrize(
    ("settings", "screen"),
    [({}, "clip+median"), ({"screen": "gate+auto"}, "gate+median")],
    ids=str,
)
def test_other_methods_clip_equal_classifiers_too(settings, screen):
    assert name_screen(plan(data="digits", task="softmax", algorithm="laplacian-diffusion", **settings)) == screen


def test_mgda_keeps_the_median():
    assert name_screen(plan(algorithm="mgda:step_size=0.05")) == "median"


def test_coupled_equal_classifiers_withstand_a_noisy_majority_and_honest_ones_have_the_models_of_the_median():
    job = {"data": "digits", "partition": "iid", "test": 0.7, "algorithm": "laplacian:1", "rounds": 30, "every": 30}
    job |= {"graph": nx.circulant_graph(12, [1, 2, 3]), "twin": False, "baseline": False}
    honest = dmtl.simulate(screen="auto", **job)
    np.testing.assert_allclose(honest.models, dmtl.simulate(screen="median", **job).models, atol=1e-12)
    attacked = dmtl.simulate(screen="auto", byzantine=[2, 3, 9, 10], attack="gaussian:sigma=100", **job)
    assert attacked.summary().test_error.iloc[0] < 1.5 * honest.summary().test_error.max()
    assert name_screen(plan(data="digits", task="softmax", algorithm="laplacian:1", standardise="none")) == "median"


def test_a_coupled_method_with_a_common_test_set_keeps_the_gate():
    assert name_screen(plan(algorithm="laplacian:step_size=0.05", test_set="common")) == "gate+cs-plus:3"


def test_given_tasks_get_the_same_screen():
    tasks = [node.task for node in plan().nodes(range(10))]
    config = dmtl.load({key: SETTINGS[key] for key in ("algorithm", "topology", "rounds", "screen")})
    assert name_screen(dmtl.plan(config, tasks=tasks)) == "step-clipping"


def test_rare_classes_are_learnt_beside_attackers():
    def measure_error(screen):
        digits = {"data": "digits", "partition": "shards", "task": "mlp:hidden=16", "algorithm": "diffusion:0.3"}
        attack = {"byzantine": "1,2", "attack": "sign-flip", "rounds": 60, "screen": screen}
        return np.mean([row["test_error"] for row in run_once("", SETTINGS | digits | attack).rows])

    assert measure_error("auto") < 0.6 * measure_error("median")


def test_a_loop_keeps_what_single_ranks_have_learnt():
    def train():
        with dmtl.join(topology="complete", screen="auto", byzantine=[6], attack="constant:value=100") as peer:
            return peer.average(np.eye(7)[peer.rank])

    expected = np.array([*[1] * 6, 0]) / 7
    np.testing.assert_allclose(dmtl.spawn(train, ranks=7)[0], expected, atol=0.003)
