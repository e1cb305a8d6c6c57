"""``auto`` on directed graphs, where something rules out the mixed model."""

import networkx as nx
import numpy as np
import pytest

import dmtl
from tests.support import commands
from tests.support.runs import check_equal

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

AUTO = "auto:summaries=false"
DIRECTED = {"algorithm": AUTO, "topology": "epidemic", "ranks": 8}
CLASSES = "synthetic:classes=2,rows=20"


def plan(**settings):
    return dmtl.plan(dmtl.load(DIRECTED | settings))


@pytest.mark.parametrize(
    ("settings", "method", "screen"),
    [
        ({}, "adaptive-gossip", "anchored-median"),
        ({"data": CLASSES, "byzantine": [{"ranks": [1, 2]}]}, "adaptive-gossip", "anchored-median"),
        ({"algorithm": "auto", "data": "digits"}, "adaptive-gossip", "anchored-median"),
        ({"algorithm": "auto", "personalise": True}, "adaptive-gossip", "anchored-median"),
        ({"personalise": False}, "adaptive-gossip", "median"),
        ({"stream": 2, "algorithm": "auto:step_size=0.01"}, "median-pull", "average"),
        ({"screen": "median"}, "adaptive-gossip", "median"),
        ({"task": "mlp", "algorithm": "auto:step_size=0.01"}, "median-pull", "average"),
    ],
    ids=str,
)
def test_auto_names_its_choice_and_the_stored_settings_plan_the_same_run(settings, method, screen):
    run = plan(**settings)
    assert (run.config.algorithm["name"], run.config.screen[0]["name"]) == (method, screen)
    assert any(note.startswith(f"'auto' chose '{method}") for note in run.notes)
    assert dmtl.plan(run.config).run_identity == run.run_identity


def test_the_run_is_that_of_gossip_with_screen_auto():
    assert plan().config == plan(algorithm="laplacian:strength=auto", screen="auto").config


def test_ranks_with_a_single_source_gain():
    cycle = nx.cycle_graph(8, nx.DiGraph)
    ranks = dmtl.simulate(cycle, data="synthetic:clusters=1,rows=30", algorithm=AUTO, every=10**6).summary()
    assert ranks["test_rmse"].mean() < 0.8 * ranks["alone"].mean()


def test_the_hinge_loss_is_refused_as_on_other_graphs():
    with pytest.raises(dmtl.ConfigError, match="'auto' needs a likelihood"):
        plan(data=CLASSES, task="svm")


def test_counts_gain_although_their_levels_differ():
    rng = np.random.default_rng(0)
    tables = rng.normal(size=(8, 100, 8))
    counts = rng.poisson(np.exp(1 + rng.normal(size=(8, 1)) + tables @ rng.normal(0, 0.3, 8)))
    tasks = list(zip(tables, counts.astype(float), strict=True))

    def measure_deviance(algorithm, **options):
        result = dmtl.simulate("epidemic", tasks, algorithm, loss="poisson", test=0.8, every=10**6, **options)
        return result.summary()["test_deviance"].mean()

    assert max(measure_deviance(AUTO), measure_deviance("auto", screen="median")) < 0.95 * measure_deviance(
        "local:best=true"
    )


def test_settings_of_the_other_methods_are_not_ignored_in_silence():
    with pytest.raises(dmtl.ConfigError, match="'auto' gossips on the directed graph"):
        plan(algorithm=f"{AUTO},certify=1")
    assert "trust_majority=false is replaced" in plan(algorithm=f"{AUTO},trust_majority=false").warnings[0]


@pytest.mark.mpi
def test_mpi_ranks_have_the_bits_of_the_simulator(shared_job, tmp_path):
    command = ("run", f"--algorithm={AUTO}", "--topology=epidemic", "--ranks=10", "--byzantine=1", "--rounds=14")
    shared_job(3, *command, f"--out={tmp_path / 'ranks'}")
    commands.dmtl(*command, f"--out={tmp_path / 'simulated'}")
    check_equal(tmp_path / "ranks", tmp_path / "simulated", 10)


@pytest.mark.parametrize("folds", [-1, 1, 2, 100, 101])
@pytest.mark.parametrize(
    "network",
    [{}, {"topology": "ring", "transport": "simulated-async"}, {"topology": "ring", "time_varying": "matching"}],
    ids=str,
)
def test_folds_that_the_mixed_model_refuses_lead_to_gossip(network, folds):
    settings = network | {"algorithm": f"auto:validation_folds={folds}", "data": "synthetic:rows=20,features=2"}
    gossip = "empirical-bayes" if network else "adaptive-gossip"
    assert plan(**settings).config.algorithm["name"] == ("mixed-model" if folds in (2, 100) else gossip)
