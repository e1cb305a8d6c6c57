"""Each cell of a study is the single run that its labels describe, whichever sources give its settings."""

from __future__ import annotations

import json
import random
from pathlib import Path

import pandas as pd
import pytest
import tomli_w

from dmtl import ConfigError, MultiTaskRegressor, run_study
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config, to_toml
from tests.support.commands import dmtl

SMALL = "--data synthetic:rows=20,classes=2 --ranks 6 --topology complete --rounds 3"
VALUES = {
    "step-size": ["0.1", "0.2", "0.3"],
    "loss": ["logistic", "hinge"],
    "screen": ["median", "average"],
    "compress": ["top-k", "none"],
    "byzantine": ["1", "2"],
    "attack": ["ipm", "gaussian", "drag"],
}
SYNONYMS = {"step-size": "lr", "loss": "task", "screen": "defence", "compress": "compressor", "byzantine": "attackers"}
SOURCES = ("config", "file", "flag", "set", "table", "over")


@pytest.fixture(autouse=True)
def _work_in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def start(options, common=SMALL):
    return dmtl("study", *f"{common} --seeds 1 --jobs 1 --out study {options}".split())


def read_cells():
    """Return the labels and the configuration of each run of the stored study."""
    grid = json.loads(Path("study/study.json").read_text())
    return [(labels, parse_config(grid["settings"][name.partition("#")[0]])) for name, labels in grid["runs"].items()]


def draw_study(rng):
    """Write two files, and return a study's options, the values that should count, and the varied settings."""
    tables = {"config": {}, "file": {}, "table": {}}
    options = []
    expected = {}
    varied = rng.sample([*VALUES], rng.randint(1, 2))
    sources = {setting: rng.sample(SOURCES[:4], rng.randint(1, 3)) for setting in VALUES}
    for setting in varied:
        sources[setting].append(rng.choice(SOURCES[4:]))
    if "attack" not in varied:  # Other sources can lose their attack with their ranks, which has its own test.
        sources["attack"].append("set" if "set" in sources["byzantine"] else rng.choice(["file", "flag"]))
    for setting, values in VALUES.items():
        for source in sorted({*sources[setting]}, key=SOURCES.index):
            name = rng.choice([setting, SYNONYMS.get(setting, setting)])
            value = expected[setting] = rng.choice(values)
            if setting == "step-size" and source in SOURCES[:4] and rng.random() < 0.6:
                is_nested = source == "set" and rng.random() < 0.5
                name, value = (
                    ("algorithm.step_size", value) if is_nested else ("method", f"diffusion:step_size={value}")
                )
            if source in tables:
                tables[source][name] = [value] if source == "table" else value
            else:
                options.append(f"--{name} {value}" if source == "flag" else f"--{source} {name}={value}")
    tables["config"].setdefault("method", "diffusion")
    Path("config.toml").write_text(tomli_w.dumps(tables["config"]))
    Path("file.toml").write_text(tomli_w.dumps(tables["file"] | {"over": tables["table"]}))
    rng.shuffle(options)
    return " ".join(["file.toml --config config.toml", *options]), expected, varied


@pytest.mark.parametrize("seed", range(24))
def test_a_cell_is_the_single_run_of_its_labels(seed):
    options, expected, varied = draw_study(random.Random(seed))
    done = start(f"{options} --seeds 2")
    assert done.code == 0, done.stderr
    cells = read_cells()
    assert [labels["seed"] for labels, _ in cells] == [0, 1]
    for labels, config in cells:
        assert {expected[setting] for setting in varied} <= {*labels.values()}
        flags = " ".join(["--algorithm diffusion", *(f"--{setting} {value}" for setting, value in expected.items())])
        single = dmtl("run", *f"{SMALL} {flags} --seed {labels['seed']} --force --print-config".split())
        assert to_toml(plan(config).config) == single.stdout


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("--set seed=7 --over screen=median", "seed is up to the study"),
        ("--over set=seed=7", "would not have the varied seed"),
        ("--over lr=0.1 --over set=algorithm.step_size=0.2", "would not have the varied step_size"),
        ("--over lr=0.1 --over algorithm=diffusion:step_size=0.2", "would not have the varied algorithm"),
        ("--attack none --over byzantine=1", "--attack is none, so a run would not have the varied byzantine"),
        ("--set algorithm=BRIDGE --over screen=average", "includes its screen"),
        ("--over alpha=0.1,1", "partition=dirichlet:alpha=0.1,dirichlet:alpha=1"),
    ],
)
def test_a_study_with_a_false_label_is_refused_before_it_runs(options, words):
    done = start(options)
    assert (done.code, Path("study").exists()) == (2, False)
    assert words in done.stderr


@pytest.mark.parametrize(
    ("options", "sentence", "attack"),
    [
        ("--config a.toml --byzantine 2", "--byzantine discards attack in a.toml.", None),
        ("a.toml --byzantine 2", "--byzantine overrides byzantine in a.toml.", {"name": "ipm"}),
        ("a.toml --set byzantine=2", "--set byzantine discards attack in a.toml.", None),
        ("a.toml --attack alie --over attack=drag", "the varied attack overrides --attack.", {"name": "drag"}),
    ],
)
def test_an_overridden_value_gets_one_sentence(options, sentence, attack):
    Path("a.toml").write_text("byzantine = 1\nattack = 'ipm'")
    assert start(f"{options} --over lr=0.1,0.2").stderr.count(sentence) == 1
    assert [config.byzantine[0].attack for _, config in read_cells()] == [attack] * 2


@pytest.mark.parametrize("text", ["byzantine = 1\nattack = 'ipm'", "byzantine = [{count = 1, attack = 'ipm'}]"])
def test_a_single_run_warns_only_if_it_loses_the_attack_of_its_file(text):
    Path("a.toml").write_text(text)
    command = ("run", "--config", "a.toml", "--byzantine", "2", "--print-config")
    assert "warning: --byzantine discards" in dmtl(*command).stderr
    assert not dmtl(*command, "--attack", "drag").stderr


@pytest.mark.parametrize("option", ["--lr 0.1", "--set algorithm.step_size=0.1"])
def test_a_fixed_step_size_serves_the_methods_whose_labels_have_none(option):
    assert "the varied algorithm overrides" in start(f"{option} --over method=diffusion:step_size=0.5,diffusion").stderr
    assert [float(config.algorithm["step_size"]) for _, config in read_cells()] == [0.5, 0.1]


def test_a_varied_poison_acts_without_an_attack():
    options = {"data": "synthetic:rows=20,classes=2", "ranks": 4, "rounds": 3, "byzantine": 1, "seeds": 1}
    options |= {"algorithm": "diffusion", "topology": "ring"}
    poisons = {"poison": [None, "label-flip"]}
    crossed = run_study({"attack": [None], **poisons}, **options).runs
    assert crossed.loss.tolist() == run_study(poisons, **options).runs.loss.tolist()


@pytest.mark.parametrize("flag", ["", "--config"])
def test_both_files_take_the_same_keys_and_flags_add_to_their_lists(flag):
    rows = [{"clinic": "abc"[row % 3], "dose": row / 7, "x": row % 5, "u": row % 4, "v": row % 7} for row in range(36)]
    pd.DataFrame(rows).to_csv("t.csv", index=False)
    columns = {"dataset": "t.csv", "target": "dose", "task": "clinic", "drop": "u", "loss": "least-squares"}
    Path("a.toml").write_text(tomli_w.dumps(columns | {"lr": 0.1, "set": "test=0.5", "over": {"rounds": [2, 2]}}))
    assert start(f"{flag} a.toml --drop v --set dtype=float32", common="").code == 0
    ((_, config),) = read_cells()
    assert (config.data["task"], config.data["drop"], config.algorithm["step_size"]) == ("clinic", "u+v", 0.1)
    assert (config.test, config.dtype) == (0.5, "float32")
    assert "over in a.toml is an option of 'dmtl study'" in dmtl("run", "--config", "a.toml").stderr


def test_a_control_without_attackers_runs_and_says_so():
    done = start("--byzantine 0 --over attack=ipm,alie")
    assert (done.code, done.stderr.count("no rank is Byzantine")) == (0, 1)
    assert not any(config.byzantine for _, config in read_cells())


def test_the_lists_of_a_file_and_of_flags_are_joined():
    rows = [{"clinic": "abc"[row % 3], "dose": row / 7, "x": row % 5, "u": row % 4, "v": row % 7} for row in range(36)]
    pd.DataFrame(rows).to_csv("t.csv", index=False)
    columns = {"dataset": "t.csv", "target": "dose", "task": "clinic", "over": {"rounds": [2]}}
    flags = "a.toml --drop v --set dtype=float32 --seeds 1 --jobs 1"
    lists = {"drop": "u", "set": "test=0.5"}
    Path("a.toml").write_text(tomli_w.dumps(columns | lists))
    said = dmtl("study", *flags.split()).stderr
    assert [folder.name for folder in Path("runs").iterdir()] == ["a"]
    Path("runs/a").rename("study")
    ((_, config),) = read_cells()
    assert (config.data["drop"], config.test) == ("u+v", 0.5)
    assert (said.count("are joined"), "another study" in said) == (2, False)


def test_a_step_size_in_a_file_does_not_replace_the_method_of_an_estimator():
    Path("a.toml").write_text("lr = 0.1")
    with pytest.raises(ConfigError, match="is an option of 'dmtl run'"):
        MultiTaskRegressor(algorithm="laplacian", settings={"config": "a.toml"}).fit([[0.0], [1.0]], [0.0, 1.0])


def test_a_file_varies_lists_of_ranks():
    Path("a.toml").write_text("[over]\nbyzantine = [[1, 2], [3], []]")
    assert start("a.toml").code == 0
    ranks = {labels["byzantine"]: [*plan(config).byzantine] for labels, config in read_cells()}
    assert ranks == {"1,2": [1, 2], "3,": [3], "0": []}
