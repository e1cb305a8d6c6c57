"""A correction reaches the user by each way in which stored settings run again."""

import json

import pytest
from dmtl.results.earlier.corrections import CORRECTIONS, describe_correction

import dmtl
from dmtl.algorithms import Laplacian
from dmtl.formats.table import FORMAT
from tests.support import commands

CLASSES = {"data": "digits", "ranks": 3, "topology": "complete"}
BASELINE_NOTE = "local classifiers weigh"


def describe(**settings):
    return describe_correction(dmtl.plan(dmtl.load(CLASSES | settings)))


class Child(Laplacian):
    pass


SCREENED = {"algorithm": "diffusion", "screen": "median"}
GOSSIP = {"algorithm": "laplacian:strength=auto"}
AFFECTED_RUNS = [
    ("own default step", 1, {"algorithm": "diffusion"}),
    ("single neural network", 17, {"algorithm": "ifca:step_size=0.1", "task": "mlp"}),
    ("short warm-up", 17, {"algorithm": "resilient-mtl", "stream": 1}),
    ("shrank the intercepts", 1, {"algorithm": "trace-norm"}),
    ("weights of the links", 1, {"algorithm": "laplacian", "topology": "weighted.edges"}),
    ("averages were unstable", 1, {"algorithm": "trace-norm", "topology": "erdos-renyi:p=0.06", "ranks": 100}),
    ("another graph", 1, {"algorithm": "local", "topology": "erdos-renyi:p=0.007", "ranks": 2049}),
    ("one step size", 1, {"algorithm": "dmtrl"}),
    ("looser threshold", 1, {"algorithm": "dsml"}),
    ("halted all others", 1, {"algorithm": "mgda-ub"}),
    ("units mattered", 1, {"algorithm": "uncertainty-weighted"}),
    ("intervals too narrow", 4, {"algorithm": "mixed-model"}),
    ("trials are longer", 7, {"algorithm": "frank-wolfe", "tune": "radius=1,2"}),
    ("weakened the screen", 7, SCREENED),
    ("extreme slopes", 8, {"algorithm": "mixed-model"}),
    ("logistic and very large", 8, SCREENED | {"data": "synthetic:classes=2", "personalise": True}),
    ("each component", 9, {"algorithm": "fedem", "screen": "median", "stop": "stalled=50"}),
    ("spread over all", 9, {"algorithm": "local-gossip", "stop": "stalled=50"}),
    ("tests of convergence", 9, SCREENED | {"stop": "stalled=50"}),
    ("not models", 9, {"algorithm": "gradient-tracking", "personalise": True}),
    ("checks of 'median-pull'", 11, {"algorithm": "median-pull:trust_majority=false"}),
    ("Distrusted neighbours", 11, {"algorithm": "empirical-bayes"}),
    ("which features matter", 11, GOSSIP),
    (BASELINE_NOTE, 11, {"algorithm": "local:best=true", "data": "synthetic:classes=2"}),
    ("old messages", 12, GOSSIP | {"transport": "async"}),
    ("old messages", 12, {"algorithm": "empirical-bayes", "transport": "async"}),
    ("The prior now weighs", 13, {"algorithm": "empirical-bayes"}),
    ("rules of its parent", 14, {"algorithm": Child("auto"), "transport": "async"}),
    ("compressed first message", 13, GOSSIP | {"compressor": "quantise"}),
    ("kept pushing", 14, {"algorithm": "empirical-bayes"}),
    ("few distinct rows", 14, {"algorithm": "auto:summaries=false"}),
    ("gross misfit", 14, {"algorithm": "auto"}),
    ("level of its targets", 14, {"algorithm": "auto", "stream": 1}),
    ("Large sites", 15, {"algorithm": "empirical-bayes"}),
    ("predicted counts", 15, {"algorithm": "local", "data": "produc", "tasks": "0-2", "task": "poisson"}),
    ("negated neural network", 15, {"algorithm": "auto", "task": "mlp"}),
    ("whole attack", 15, {"algorithm": "auto", "ranks": 6, "byzantine": "1", "attack": "sign-flip"}),
    ("in few slopes", 15, GOSSIP | {"screen": "auto"}),
    ("cluster for an echo", 16, GOSSIP | {"screen": "nna"}),
    ("honest rank behind", 16, SCREENED | {"screen": "step-clipping"}),
    ("weaken a large site", 17, SCREENED | {"screen": "step-clipping:tolerance=1.4"}),
    ("false trackers", 17, {"algorithm": "gradient-tracking", "screen": "step-clipping"}),
    ("its recent targets", 15, {"algorithm": "auto", "stream": 1}),
    ("chance feature", 18, {"algorithm": "local:best=true", "data": "synthetic:rows=9,features=120,classes=2"}),
    ("unlike neighbours", 19, GOSSIP | {"data": "synthetic:classes=2"}),
    ("a wider prior", 19, {"algorithm": "empirical-bayes", "data": "digits"}),
]
"""Words of a correction, the last format that it affects, and the settings of an affected run."""


def test_every_correction_has_an_affected_run():
    assert not [row.sentence for row in CORRECTIONS if not any(run[0] in row.sentence for run in AFFECTED_RUNS)]


@pytest.mark.parametrize(("words", "number", "settings"), AFFECTED_RUNS, ids=[run[0] for run in AFFECTED_RUNS])
def test_a_correction_is_named_until_the_format_that_has_it(words, number, settings, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "weighted.edges").write_text("0 1 2\n1 2 1\n")
    settings = {"data": "synthetic:rows=30,features=3", "rounds": 60} | settings
    assert words in describe(**settings, format=number)
    assert words not in describe(**settings, format=number + 1)


@pytest.mark.parametrize("number", [18, 19])
def test_a_classifier_of_4096_features_gossips_only_from_format_19_on(number):
    settings = {"data": "synthetic:rows=6,features=4096,classes=2", "algorithm": "empirical-bayes:sealed=true"}
    plan = dmtl.plan(dmtl.load(settings | {"ranks": 3, "format": number}))
    assert (plan.algorithm.gossip is not None) == (number == 19)


def test_no_correction_hides_another():
    warning = describe(algorithm="diffusion", screen="median", personalise=True, stop="stalled=50", format=7)
    assert all(words in warning for words in ("weakened the screen", "tests of convergence", BASELINE_NOTE))


@pytest.mark.parametrize(("algorithm", "number"), [("local:best=true", 12), ("local", 11), ("auto", FORMAT)])
def test_an_unaffected_run_has_no_warning(algorithm, number):
    assert not describe(algorithm=algorithm, format=number)


@pytest.mark.parametrize("number", [11, 12])
def test_a_continued_study_names_a_withdrawn_baseline_although_its_new_cells_are_unaffected(tmp_path, number):
    options = CLASSES | {"algorithm": "diffusion", "rounds": 3, "seeds": 1, "out": tmp_path}
    dmtl.run_study({"screen": ["average"]}, **options)
    grid_file = tmp_path / "study.json"
    grid_file.write_text(json.dumps(json.loads(grid_file.read_text()) | {"format": number}))
    words = "--data digits --ranks 3 --topology complete --algorithm diffusion --rounds 3 --seeds 1 --jobs 1"
    done = commands.dmtl("study", *words.split(), "--over", "screen=average,median", "--out", str(tmp_path))
    assert done.code == 0, done.stderr
    assert " ".join(done.stderr.split()).count(BASELINE_NOTE) == (number == 11)
    assert ("earlier release" in (tmp_path / "table.tex").read_text()) == (number == 11)
    assert ("earlier release" in commands.dmtl("report", str(tmp_path)).stdout) == (number == 11)


@pytest.mark.parametrize("number", [14, 15])
def test_a_stored_subclass_needs_no_arrays_that_its_checkpoints_lack(number):
    settings = {"algorithm": Child("auto"), "ranks": 3, "screen": "median", "personalise": True, "format": number}
    state = dmtl.plan(dmtl.load(settings)).node(0).start()
    assert (state.model.first_models is None) == (number == 14)
