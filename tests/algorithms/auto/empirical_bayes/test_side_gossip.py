"""The gossip that large classifiers run beside their sealed records: when it counts, and how far."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.adaptive_gossip.method import AdaptiveGossip
from dmtl.algorithms.auto.empirical_bayes import side_gossip
from dmtl.algorithms.auto.empirical_bayes.judging import Judge, SealedModel
from dmtl.algorithms.auto.empirical_bayes.records import HEADER_LENGTH
from dmtl.stats.mixed import scaled_classifier
from dmtl.tasks import Logistic
from tests.algorithms.auto.adaptive_gossip.test_adaptive import build_task
from tests.support import commands
from tests.support.runs import check_equal, final

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

DIGITS = {"data": "digits", "ranks": 5, "test": 0.9}


def draw_clusters(clusters, signal=0.3):
    rng = np.random.default_rng(0)
    means = signal * rng.normal(size=(clusters, 60))
    labels = np.arange(40) % 2
    tables = [rng.normal(size=(40, 60)) + np.outer(2 * labels - 1, means[rank % clusters]) for rank in range(12)]
    return [build_task(Logistic(), table, labels, 2) for table in tables]


def measure_log_loss(algorithm, **options):
    result = dmtl.simulate("complete", algorithm=algorithm, every=60, baseline=False, **DIGITS, **options)
    return result.history["test_loss"][-1].mean()


def test_auto_keeps_the_gain_of_gossip_and_ranks_that_cannot_afford_it_use_the_records(monkeypatch):
    log_loss = measure_log_loss("auto")
    assert log_loss < 1.05 * measure_log_loss("laplacian:strength=auto", screen="median")
    assert side_gossip._MAX_ENTRIES == scaled_classifier._MAX_ENTRIES  # So large a rank fits no candidates either.
    for module in (side_gossip, scaled_classifier):
        monkeypatch.setattr(module, "_MAX_ENTRIES", 0)
    assert 1.1 * log_loss < measure_log_loss("auto") < measure_log_loss("local:best=true")


@pytest.mark.parametrize(
    ("settings", "has_gossip"),
    [
        ({}, True),
        ({"algorithm": "auto:trust_majority=false"}, False),
        ({"data": "synthetic:features=410"}, False),
        ({"data": "synthetic:classes=2", "algorithm": "auto:summaries=false"}, False),
    ],
    ids=str,
)
def test_only_large_classifiers_that_trust_the_majority_gossip(settings, has_gossip):
    assert bool(dmtl.plan(dmtl.load(DIGITS | {"algorithm": "auto"} | settings)).algorithm.gossip) == has_gossip


def test_a_classifier_of_over_4000_columns_gossips():
    settings = {"data": "synthetic:classes=2,rows=6,features=4000", "ranks": 3, "algorithm": "auto"}
    assert dmtl.plan(dmtl.load(settings)).algorithm.gossip


@pytest.mark.parametrize(("clusters", "signal", "bounds"), [(1, 0.3, (0.7, 1)), (4, 0.3, (0, 0.4)), (1, 0, (0, 0.05))])
def test_gossip_counts_only_where_one_mean_explains_the_records(clusters, signal, bounds):
    judge, *others = (Judge(task, np.zeros(task.dim)) for task in draw_clusters(clusters, signal))
    contents = (other.compute_first_record() for other in others)
    records = np.array([np.hstack((np.zeros(HEADER_LENGTH), slopes, 0, z_scores)) for slopes, z_scores in contents])
    assert bounds[0] <= judge.assess_common_mean(records)[1] < bounds[1]


def test_no_model_of_the_gossip_reverses_the_sealed_one():
    task = draw_clusters(1)[0]
    model = task.alone()[0]
    limited = Judge(task, model).limit_gossip_model(SealedModel(model, 0.0, 1.0, 5), -1e6 * model)
    assert limited @ model > 0.1 * model @ model


def test_lost_messages_give_false_proposals_no_majority():
    task = draw_clusters(1)[0]
    gossip = AdaptiveGossip()
    state = gossip.init(np.zeros(task.dim), task, None)
    messages = np.zeros((6, 2, task.dim))
    messages[:3, 0] = 1e3
    state = side_gossip.step_behind_median(gossip, state, messages, np.arange(6) < 4, task)
    assert state.updates == 1
    assert np.abs(state.proposal).max() < 10


def test_a_resumed_run_has_the_same_bits(tmp_path):
    command = ("run", "--data=digits", "--ranks=3", "--test=0.95", "--algorithm=auto", "--checkpoint-every=9")
    commands.dmtl(*command, f"--out={tmp_path / 'whole'}")
    commands.dmtl(*command, "--rounds=9", f"--out={tmp_path / 'parts'}")
    commands.dmtl("run", f"--resume={tmp_path / 'parts'}", "--rounds=60")
    assert final(tmp_path / "parts", 0)["model.gossip.updates"] == 60
    check_equal(tmp_path / "whole", tmp_path / "parts", 3)
