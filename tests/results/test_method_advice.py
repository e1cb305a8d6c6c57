"""A published method that misses its purpose says so, and names a setting that works."""

import re

import msgspec
import numpy as np
import pytest

import dmtl
from dmtl.results.verdict.advice import advise_if_worse_than_alone
from dmtl.results.verdict.method_advice import advise_on_clusters, advise_on_disagreement, advise_on_overfitting
from tests.support import commands
from tests.support.networks import quadratics

CLUSTERS = "--data synthetic:clusters=2,features=10,rows=20 --ranks 6"


@pytest.fixture
def run(tmp_path):
    def read_output(options):
        done = commands.dmtl("run", *options.split(), "--out", str(tmp_path / "run"), "--overwrite")
        assert done.code == 0, done.stderr
        return " ".join((done.stdout + done.stderr).split())

    return read_output


def test_the_thresholds_that_clustered_fl_proposes_find_the_clusters(run):
    job = f"{CLUSTERS} --topology complete --rounds 40 --algorithm"
    plain = run(f"{job} clustered-fl")
    assert "worse than alone" in plain
    advised = run(f"{job} {re.search(r'clustered-fl:tol1=[0-9.]+,tol2=[0-9.]*[0-9]', plain)[0]}")
    assert not re.search("worse than alone|never split", advised)


def test_a_missing_split_is_noticed_on_a_ring_and_not_blamed_on_the_rounds(run):
    output = run(f"{CLUSTERS} --rounds 9 --algorithm clustered-fl")
    assert "never split" in output
    assert "Try more --rounds" not in output


@pytest.mark.parametrize(
    ("mean", "advice"), [(0.01, "tol1=0.2,tol2=0.7."), (0.5, "tol1=0.6,tol2=0.7."), (0.9, "try more --rounds.")]
)
def test_thresholds_are_proposed_only_if_they_split_disagreeing_updates(mean, advice):
    evaluations = [{"cut_links": 0, "mean_update": mean, "largest_update": 1.0}] * 3
    assert advise_on_clusters({"algorithm": {"name": "clustered-fl"}}, evaluations).endswith(advice)


def test_a_run_on_task_objects_gets_the_advice_too():
    assert "never split" in str(dmtl.simulate("complete", quadratics(4), "clustered-fl:tol2=99", rounds=20))


def test_ifca_names_its_unused_models(run):
    job = f"{CLUSTERS} --topology complete --rounds 20 --algorithm"
    assert "of the 7 models of 'ifca'" in run(f"{job} ifca:components=7")
    assert "models of 'ifca'" not in run(f"{job} ifca:components=1")
    tuned = {"algorithm": {"name": "ifca", "components": 3}, "tune": "components=1:2"}
    assert not advise_on_clusters(tuned, [{"cluster": 0}])


def test_fedem_says_that_it_has_overfitted(run):
    job = "--data mixture:features=60,test_rows=100 --ranks 3 --rounds 150 --algorithm fedem"
    assert "has overfitted" in run(job)
    config = {"algorithm": {"name": "fedem"}, "task": {"name": "logistic"}}
    for training_loss, test_loss in ((0.1, 0.5), (0.7, 0.7)):  # It gains, or it has not fitted its rows.
        assert not advise_on_overfitting(
            config, [{"loss": training_loss, "test_loss": test_loss}], [{"test_loss": 0.6}]
        )


@pytest.mark.parametrize(
    ("settings", "is_named"),
    [
        ({"algorithm": "dmtrl"}, True),
        ({"algorithm": "dmtrl", "tune": "auto"}, True),
        ({"algorithm": "mocha", "task": "hinge"}, True),
        ({"algorithm": "dmtrl", "task": "hinge"}, False),
        ({"algorithm": "dmtrl:relations=learned"}, False),
        ({"algorithm": "mocha:cap=1"}, False),
        ({"algorithm": "mocha", "link": "drop=0.1"}, False),
    ],
)
def test_learned_relations_are_advised_where_they_can_be_tuned(settings, is_named):
    settings = {"data": "synthetic:classes=2,rows=20,features=3", "ranks": 4, **settings}
    config = msgspec.to_builtins(dmtl.plan(dmtl.load(settings)).config)
    assert ("relations=learned" in advise_if_worse_than_alone(config, False, False)) == is_named
    if is_named:
        dmtl.plan(
            dmtl.load(settings | {"algorithm": f"{settings['algorithm']}:relations=learned", "tune": "auto"})
        ).node(0)


@pytest.mark.parametrize("order", ["graph:learned", "learned:graph"])
def test_tuning_finds_that_tasks_of_low_rank_need_learned_relations(run, order):
    job = "--data synthetic:shape=low-rank,rows=20,features=6 --ranks 6 --topology complete --algorithm dmtrl"
    assert "chosen: relations=learned" in run(f"{job} --tune relations={order}")


def test_tuning_the_relations_without_values_is_refused_with_the_way_out():
    with pytest.raises(dmtl.ConfigError, match="relations=graph:learned,strength"):
        dmtl.plan(dmtl.load({"algorithm": "mocha", "ranks": 4, "tune": "relations"})).node(0)


def test_dsml_is_not_blamed_for_leaving_its_first_fit(run):
    assert "loss rose" not in run("--data synthetic:features=5,rows=40 --features polynomial --algorithm dsml")


def test_diffusion_says_by_how_much_its_models_differ(run):
    result = dmtl.simulate("ring", data="synthetic", ranks=8, algorithm="diffusion", rounds=30)
    models = np.array([state.x for state in result.states])
    line = f"models differ: they lie about {np.linalg.norm(models - models.mean(0)) / np.linalg.norm(models):.0%} of"
    assert line in " ".join(str(result).split())
    assert line in run("--data synthetic --ranks 8 --algorithm diffusion --topology ring --rounds 30")
    assert "models differ" in str(dmtl.simulate("ring", quadratics(8), "diffusion", rounds=30))
    exact = dmtl.simulate("ring", data="synthetic", ranks=8, algorithm="pdmm").models
    assert np.linalg.norm(exact - exact.mean(0)) < 1e-3 * np.linalg.norm(exact)


@pytest.mark.parametrize(
    "change",
    [
        {"algorithm": {"name": "laplacian"}},
        {"screen": [{"name": "median"}]},
        {"byzantine": [{"ranks": [1]}]},
        {"personalise": True},
        {"private": "head"},
        {"stream": 1},
    ],
)
def test_models_may_differ_a_little_or_on_purpose(change):
    config = {"algorithm": {"name": "diffusion"}, "screen": [{"name": "average"}]}
    near, far = (np.array([[1, gap], [1, -gap]]) for gap in (0.19, 0.22))
    assert "21%" in advise_on_disagreement(config, far)
    assert not advise_on_disagreement(config | change, far)
    for models in (near, 0 * far, [*far, None], [*far, np.ones(3)]):
        assert not advise_on_disagreement(config, models)
