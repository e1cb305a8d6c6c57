"""The twin of an attacked run equals a separate run without Byzantine ranks. A stored run keeps its silent twin."""

import pytest

from dmtl import Config, load
from dmtl.core.errors import ConfigError
from dmtl.formats.table import FORMAT
from dmtl.results.storage.files import read_settings
from dmtl.results.verdict.defence import read_defence
from tests.mpi.jobs import events
from tests.support.commands import dmtl

RANKS = 4
COMMON = f"--data synthetic:rows=20,features=3 --ranks {RANKS} --topology complete --eval-every 4"
GOSSIP = "--algorithm laplacian:strength=1,solver=gradient --rounds 12 --screen"
RUNS = {
    "false scales": (f"{GOSSIP} trimmed-mean:b=1", "--attack alie --set truthful_scales=false"),
    "true scales": (f"{GOSSIP} median", "--attack sign-flip"),
    "poison": ("--algorithm diffusion --rounds 12 --screen median", "--poison label-flip"),
    "silence": (f"{GOSSIP} median", "--attack silent"),
    "screen that knows the attackers": (f"{GOSSIP} self-centred-clipping:oracle=true", "--attack ipm"),
    "personalising": ("--algorithm laplacian:strength=auto --screen auto", "--attack sign-flip"),
    "summaries": ("--algorithm auto", "--attack forge"),
    "sealed": ("--algorithm empirical-bayes:sealed=true --rounds 12", "--attack forge"),
    "dictionary": (f"{GOSSIP} median --features auto", "--attack sign-flip --set truthful_scales=false"),
    "stop": ("--algorithm diffusion --screen median --rounds 200 --stop stalled=10", "--attack ipm"),
}


def list_options(*parts):
    return ["run", *" ".join((COMMON, *parts)).split(), "--out"]


def check_twin(folder, settings):
    assert dmtl(*list_options(settings), str(folder / "honest")).code == 0
    defence = read_defence(folder / "attacked")
    assert defence.twin == "honest", defence.sentence
    for entry in defence.ranks[1:]:
        *_, last = (event for event in events(folder / "honest", entry.rank) if event["event"] == "round")
        assert (entry.influence.silent_error, entry.influence.twin) == (last["test_rmse"], "honest")


@pytest.mark.every_case
@pytest.mark.parametrize("kind", RUNS)
def test_the_twin_is_the_run_without_byzantine_ranks(kind, tmp_path):
    done = dmtl(*list_options(*RUNS[kind], "--byzantine 0,"), str(tmp_path / "attacked"))
    assert done.code == 0, done.stderr
    check_twin(tmp_path, RUNS[kind][0])


@pytest.mark.parametrize(
    ("processes", "kind"), [(4, "false scales"), (2, "silence"), (4, "summaries"), (2, "dictionary"), (4, "stop")]
)
def test_so_it_is_on_real_ranks(processes, kind, shared_job, tmp_path):
    shared_job(processes, *list_options(*RUNS[kind], "--byzantine 0,"), str(tmp_path / "attacked"))
    check_twin(tmp_path, RUNS[kind][0])


def test_a_run_of_format_18_resumes_with_its_silent_twin_and_says_so(tmp_path):
    options = list_options(*RUNS["false scales"], "--byzantine 0,")[:-1]
    dmtl(*options, "--set", "twin=silent", "--out", str(tmp_path / "silent"))
    dmtl(*options, "--set", "twin=silent", "--rounds", "8", "--out", str(tmp_path / "stored"))
    settings = (path := tmp_path / "stored/config.toml").read_text()
    assert 'twin = "silent"' in settings
    path.write_text(settings.replace('twin = "silent"', "twin = true").replace(f"format = {FORMAT}", "format = 18"))
    printed = dmtl("run", "--resume", str(tmp_path / "stored"), "--rounds", "12").stderr
    assert "dmtl: with the attackers silent: " in printed
    for path in (tmp_path / "stored").glob("*.jsonl"):  # That format did not store the kind of twin.
        path.write_text(path.read_text().replace(', "twin": "silent"', ""))
    assert read_defence(tmp_path / "stored") == read_defence(tmp_path / "silent")
    assert read_defence(tmp_path / "stored").twin == "silent"


def test_one_kind_of_twin_does_not_resume_from_the_other(tmp_path):
    dmtl(*list_options(*RUNS["false scales"], "--byzantine 0,"), str(tmp_path))
    printed = dmtl("run", "--resume", str(tmp_path), "--rounds", "16", "--set", "twin=silent").stderr
    assert "state of round 12 was not saved" in printed
    assert read_defence(tmp_path).verdict == "unknown"


def test_the_setting_takes_truth_values_and_silent():
    assert [load({"twin": value}).twin for value in (True, "True", "false", 0, "silent")] == [1, 1, 0, 0, "silent"]
    assert Config().twin is True
    with pytest.raises(ConfigError, match="twin is 'honest'"):
        load({"twin": "honest"})


@pytest.mark.parametrize("processes", [0, 2])
def test_the_twin_estimates_its_own_strength_also_when_it_is_resumed(processes, shared_job, tmp_path):
    settings = "--algorithm mocha --screen median"
    options = list_options(settings, "--rounds 4 --byzantine 0,1 --poison label-flip --force")
    assert dmtl(*options, str(tmp_path / "attacked")).code == 0
    resume = ("run", f"--resume={tmp_path / 'attacked'}", "--rounds=8")
    shared_job(processes, *resume) if processes else dmtl(*resume)
    assert dmtl(*list_options(settings, "--rounds 8"), str(tmp_path / "honest")).code == 0
    attacked, honest = (read_settings(tmp_path / name)["algorithm"] for name in ("attacked", "honest"))
    assert (attacked["strength"], attacked["delta"]) != (honest["strength"], honest["delta"])
    for entry in read_defence(tmp_path / "attacked").ranks[2:]:
        *_, last = (event for event in events(tmp_path / "honest", entry.rank) if event["event"] == "round")
        assert entry.influence.silent_error == last["test_rmse"]
