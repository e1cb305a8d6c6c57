"""What a release has stored opens whole, and its stopped runs go on under today's rules. ``store.py`` makes them."""

from __future__ import annotations

import dataclasses
import json
import pickle
import shutil
import tarfile
import tomllib
from contextlib import nullcontext
from functools import cache
from importlib import import_module
from pathlib import Path

import numpy as np
import pytest

import dmtl as package
from dmtl.data.synthetic import Synthetic
from dmtl.formats.settings import detect_format
from dmtl.formats.table import FORMAT, RETIRED, SETTINGS
from dmtl.settings.config import Config, hash_config, parse_config, to_toml
from dmtl.settings.registry import BUILTIN
from dmtl.settings.specs import make_from_spec
from tests.releases.store import (
    CLIPPED_RUNS,
    FITS,
    FORMULAS,
    GUARDED_RUNS,
    LATER_RUNS,
    LEARNT_RUNS,
    MIXED_RUNS,
    NAMED_ROWS,
    NETWORK_RUNS,
    OPEN_RUNS,
    OWN,
    PERSONAL_RUNS,
    ROWS,
    RUNS,
    SITES,
    STORED,
    STREAM_RUNS,
    STUDY,
    TOLERANT_RUNS,
    TRUSTING_RUNS,
    models,
    own_loop,
)
from tests.support.archives import unpack
from tests.support.commands import dmtl

FIRST = "ef2b844"
RELEASES = sorted(path.name.removesuffix(".tar.xz") for path in STORED.glob("*.tar.xz"))
LATER = [release for release in RELEASES if release != FIRST]
EARLIER = "an earlier release"


@cache
def known(release: str) -> dict:
    """The models and predictions of a release."""
    with tarfile.open(STORED / f"{release}.tar.xz") as archive:
        return json.load(archive.extractfile("./known.json"))


def list_cases():
    """Yield all stored runs. CI takes those of the last release, and the oldest with each result."""
    numbered = sorted(
        (release for release in RELEASES if "." in release), key=lambda text: [*map(int, text.split("."))]
    )
    results = set()
    for release in (FIRST, "71b63e5", *numbered):
        for name, stored_models in known(release)["runs"].items():
            result = name, f"{np.linalg.norm(stored_models):.8g}"
            is_repeated = result in results and release != numbered[-1]
            results.add(result)
            yield pytest.param(release, name, marks=pytest.mark.release if is_repeated else pytest.mark.every_case)


CASES = [*list_cases()]


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    place = tmp_path_factory.mktemp("releases")
    for release in RELEASES:
        unpack(STORED / f"{release}.tar.xz", place / release)
    return place


@pytest.fixture
def enter(unpacked, tmp_path, monkeypatch):
    """Go into a copy of some of the things that a release has stored."""

    def go(release: str, *names: str) -> None:
        for name in (*names, "sites.csv", "sites"):
            source = unpacked / release / name
            (shutil.copytree if source.is_dir() else shutil.copy)(source, tmp_path / name)
        monkeypatch.chdir(tmp_path)

    return go


def ran(*arguments: str) -> str:
    done = dmtl(*arguments)
    assert done.code == 0, done.stderr
    return done.stderr


def contents(folder: str) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path(folder).iterdir()}


def assert_models(folder: str, wanted: list, tolerance: float = 1e-8) -> None:
    np.testing.assert_allclose(models(Path(folder)), wanted, rtol=0, atol=tolerance * np.abs(wanted).max())


def resume_copy(folder: str, rounds: str) -> list:
    """Return the models that a stored run reaches when it resumes once, and leave the run as it was."""
    shutil.copytree(folder, "untouched")
    ran("run", "-q", "--resume", folder, "--rounds", rounds)
    reached = models(Path(folder))
    shutil.rmtree(folder)
    Path("untouched").rename(folder)
    return reached


def test_every_release_has_all_runs():
    assert set(known(FIRST)["runs"]) == set(RUNS)
    assert set(known("71b63e5")["runs"]) == {*RUNS, *OPEN_RUNS}
    assert set(known("0.3.0")["runs"]) == {*RUNS, *OPEN_RUNS, *LATER_RUNS}
    assert set(known("0.4.0")["runs"]) == {*RUNS, *OPEN_RUNS, *LATER_RUNS, *MIXED_RUNS}
    assert set(known("0.5.0")["runs"]) == {*RUNS, *OPEN_RUNS, *LATER_RUNS, *MIXED_RUNS, *NETWORK_RUNS}
    assert set(known("0.6.0")["runs"]) == {*known("0.5.0")["runs"], *GUARDED_RUNS}
    assert set(known("0.7.0")["runs"]) == {*known("0.6.0")["runs"], *TRUSTING_RUNS}
    assert set(known("0.8.0")["runs"]) == {*known("0.7.0")["runs"], *PERSONAL_RUNS}
    assert set(known("0.10.0")["runs"]) == set(known("0.9.0")["runs"]) == set(known("0.8.0")["runs"])
    assert set(known("0.11.0")["runs"]) == {*known("0.10.0")["runs"], *LEARNT_RUNS}
    assert set(known("0.13.0")["runs"]) == set(known("0.12.0")["runs"]) == set(known("0.11.0")["runs"])
    assert set(known("0.15.0")["runs"]) == set(known("0.14.0")["runs"]) == {*known("0.13.0")["runs"], *STREAM_RUNS}
    assert set(known("0.16.0")["runs"]) == {*known("0.15.0")["runs"], *CLIPPED_RUNS}
    assert set(known("0.17.0")["runs"]) == {*known("0.16.0")["runs"], *TOLERANT_RUNS}
    assert all(set(known(f"0.{minor}.0")["runs"]) == set(known("0.17.0")["runs"]) for minor in range(18, 24))
    assert {*FITS, *FORMULAS} <= set(known("0.5.0"))


@pytest.mark.parametrize(
    ("release", "name"), [(one, name) for one in RELEASES for name in FITS | FORMULAS if name in known(one)]
)
def test_a_stored_fit_gives_the_predictions_and_intervals_of_its_release(enter, release, name):
    enter(release, name)
    predictions = package.load(name).predict(NAMED_ROWS if name in FORMULAS else ROWS, task="s10", interval=0.9)
    np.testing.assert_allclose(np.asarray(predictions), known(release)[name], rtol=1e-9)


@pytest.mark.parametrize(("release", "name"), CASES)
def test_a_stored_run_goes_on_from_its_state_and_says_so_once(enter, release, name):
    enter(release, name)
    before = contents(name)
    stored = tomllib.loads(Path(name, "config.toml").read_text())
    said = ran("run", "--resume", name)
    assert said.count(EARLIER) == (release != package.__version__)
    assert "only a starting point" not in said
    has_records = stored["algorithm"]["name"] == "mixed-model" or stored["algorithm"].get("sealed", False)
    assert ("goes on from round 0" in said) == (has_records and detect_format(stored) < FORMAT)
    resumed = tomllib.loads(Path(name, "config.toml").read_text())
    assert resumed["format"] == FORMAT
    method = "adaptive-gossip" if stored["algorithm"].get("strength") == "auto" else stored["algorithm"]["name"]
    assert (resumed["algorithm"]["name"], resumed["topology"]["name"]) == (method, stored["topology"]["name"])
    wanted = known(release)["runs"][name]  # Other rules may lead elsewhere, but not far.
    assert np.linalg.norm(np.subtract(models(Path(name)), wanted)) < 0.3 * np.linalg.norm(wanted)
    for path, content in before.items():
        assert path.suffix != ".jsonl" or path.read_bytes().startswith(content)


@pytest.mark.parametrize("release", RELEASES)
def test_stored_settings_run_under_todays_rules(enter, release):
    enter(release, "own-file")
    stored = tomllib.loads(Path("own-file/config.toml").read_text())
    said = ran("run", "-q", "--config", "own-file/config.toml", "--out", "again")
    assert said.count(EARLIER) == (detect_format(stored) < FORMAT)
    assert not ran("run", "-q", "--config", "again/config.toml", "--out", "third")
    assert models(Path("third")) == models(Path("again"))
    assert "preprocessing" not in tomllib.loads(Path("again/config.toml").read_text())


@pytest.mark.parametrize("name", ["default-step", "trace-norm"])
def test_a_run_whose_rule_has_changed_goes_on_to_the_limit_of_todays_method(enter, name):
    enter(FIRST, name)
    ran("run", "-q", "--resume", name, "--rounds", "1500", "--checkpoint-every", "0")
    ran("run", "-q", "--config", f"{name}/config.toml", "--out", "again")  # The file now has the run's own choices.
    np.testing.assert_allclose(models(Path(name)), models(Path("again")), atol=1e-5)


def test_a_method_that_starts_anew_does_so_at_the_stored_models(enter):
    enter(FIRST, "finished")
    ran("run", "-q", "--resume", "finished", "--rounds", "24")
    assert_models("finished", known(FIRST)["finished"])  # its first step takes several rounds


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.every_case
def test_a_run_resumes_twice_to_the_same_models_and_says_so_the_first_time(enter, release):
    enter(release, "own-file")
    at_once = resume_copy("own-file", "40")
    said = ran("run", "-q", "--resume", "own-file", "--rounds", "30", "--no-timeline")
    assert (EARLIER in said) == (release != package.__version__)
    assert EARLIER not in ran("run", "--resume", "own-file", "--rounds", "40")
    assert models(Path("own-file")) == at_once


@pytest.mark.parametrize("release", RELEASES)
def test_changed_data_are_still_noticed(enter, release):
    enter(release, "own-file")
    Path("sites.csv").write_text(Path("sites.csv").read_text() + "s1,1,1,1\n")
    before = contents("own-file")
    assert "data or graph are not those of that run" in dmtl("run", "--resume", "own-file").stderr
    assert contents("own-file") == before


@pytest.mark.parametrize("release", [FIRST, "71b63e5"])
@pytest.mark.parametrize(("change", "code"), [("rounding", 0), ("targets", 5), ("graph", 5)])
def test_generated_data_of_the_first_formats_may_differ_by_rounding_only(enter, monkeypatch, release, change, code):
    enter(release, "diffusion")
    draw_tasks = Synthetic.draw_tasks

    def draw_elsewhere(*arguments):
        pool = draw_tasks(*arguments)
        return dataclasses.replace(pool, y=pool.y + (1e-7 if change == "targets" else 1e-15))

    monkeypatch.setattr(Synthetic, "draw_tasks", draw_elsewhere)
    if change == "graph":
        graph = json.loads(Path("diffusion/graph.json").read_text())
        Path("diffusion/graph.json").write_text(json.dumps({**graph, "edges": graph["edges"][1:]}))
    done = dmtl("run", "-q", "--resume", "diffusion")
    assert (done.code, "data or graph are not those of that run" in done.stderr) == (code, bool(code))
    if not code:
        assert_models("diffusion", known(release)["runs"]["diffusion"])
        ran("run", "-q", "--resume", "diffusion", "--rounds", "30")


@pytest.mark.parametrize("release", RELEASES)
def test_a_finished_run_is_reported_and_its_models_are_used(enter, release):
    enter(release, "finished")
    before = contents("finished")
    error = json.loads(dmtl("report", "--json", "finished").stdout)["runs"][0]["error"]
    assert error == pytest.approx(known(release)["error"], rel=1e-15, abs=0)  # Python 3.12 rounds sums differently.
    ran("watch", "--once", "finished")
    said = ran("run", "--resume", "finished")
    assert "finished already" in said
    assert EARLIER not in said
    ran("predict", "finished", "--data", "sites.csv")
    trained = package.load("finished")
    assert set(trained.tasks) == set(SITES)
    if release != FIRST:
        np.testing.assert_allclose(trained.predict(ROWS, task="s10"), known(release)["predictions"])
    # The same errors on the same rows need the right model, task and scale.
    data = "file:sites.csv,task=site" + ",by_type=true" * (release == FIRST)
    options = "--algorithm diffusion --test 0.25 --start-from finished --rounds 1 --out next"
    ran("run", "--data", data, *options.split())
    first = package.load("next").history.query("round == 0").set_index("task")["test_rmse"]
    np.testing.assert_allclose(first[list(SITES)], trained.table()["test_rmse"][list(SITES)])
    assert contents("finished") == before


def test_a_report_knows_that_a_stored_run_and_a_new_one_have_the_same_test_rows(enter):
    enter("71b63e5", "finished")
    for share in ("0.25", "0.5"):
        ran("run", *OWN.split(), "--algorithm", "local", "--test", share, "--rounds", "3", "--out", share, "-q")
    same, other = (dmtl("report", "finished", share) for share in ("0.25", "0.5"))
    assert "the same rows" in " ".join((other.stdout + other.stderr).split())
    assert "the same rows" not in " ".join((same.stdout + same.stderr).split())


def test_models_of_format_1_say_what_they_need(enter):
    enter(FIRST, "finished")
    Path("sites.csv").write_text(Path("sites.csv").read_text() + "s1,1,1,1\n")
    with pytest.raises(package.ResultsError, match=r"format 1.*have changed"):
        package.load("finished")
    Path("sites.csv").unlink()
    with pytest.raises(package.ResultsError, match=r"format 1.*start in the folder.*sites\.csv"):
        package.load("finished")


@pytest.mark.parametrize("words", ["export finished --out m.onnx", "run --start-from finished --out next"])
def test_code_that_a_run_of_format_1_names_needs_consent(enter, words):
    enter(FIRST, "finished")
    Path("theirs.py").write_text("open('ran', 'w').close()\n")
    file = Path("finished/config.toml")
    file.write_text(file.read_text().replace('name = "ring"', 'name = "theirs.py:Graph"'))
    assert "--trust-code" in dmtl(*words.split()).stderr
    assert not Path("ran").exists()


@pytest.mark.parametrize("release", LATER)
def test_a_study_is_reported_and_stays_as_it_is(enter, release):
    enter(release, "study")
    stored_runs = Path("study/runs.jsonl").read_bytes()
    done = dmtl("report", "study", "--format", "csv")
    assert (done.code, len(done.stdout.splitlines())) == (0, 3)
    is_earlier = release != package.__version__  # Only the release that began a study extends it.
    assert bool(dmtl(*STUDY.split(), "--seeds", "3").code) == is_earlier
    runs = Path("study/runs.jsonl").read_bytes()
    assert runs.startswith(stored_runs)
    assert (runs == stored_runs) == is_earlier


@pytest.mark.parametrize("release", LATER)
def test_a_pickled_estimator_predicts_the_same(enter, release):
    enter(release, "estimator.pickle")
    estimator = pickle.loads(Path("estimator.pickle").read_bytes())
    for each in (estimator, pickle.loads(pickle.dumps(estimator))):
        np.testing.assert_allclose(each.predict(ROWS, SITES[1:3]), known(release)["estimator"])


@pytest.mark.slow
@pytest.mark.parametrize("release", LATER)
def test_a_loop_of_ones_own_goes_on(enter, release):
    enter(release, "loop")
    is_earlier = release != package.__version__
    with pytest.warns(UserWarning, match="an earlier release began this run") if is_earlier else nullcontext():
        found = package.spawn(lambda: own_loop(4), ranks=2)
    assert [first for first, _ in found] == [2, 2]
    np.testing.assert_allclose([model for _, model in found], known(release)["loop"])


def add_setting(monkeypatch, kind: str, name: str, setting: str, default: float, **members) -> None:
    """Let a built-in component have one more setting."""
    module, _, attribute = BUILTIN[kind][name].partition(":")
    base = getattr(import_module(module), attribute)
    space = {"__module__": module, "__annotations__": {setting: float}, setting: default, **members}
    monkeypatch.setattr(f"{module}.{attribute}", dataclasses.dataclass(frozen=True)(type(attribute, (base,), space)))


@pytest.mark.parametrize("release", RELEASES)
def test_stored_runs_resume_when_a_component_gains_settings(enter, monkeypatch, release):
    enter(release, "own-file")
    ran("run", "-q", "--config", "own-file/config.toml", "--out", "today", "--rounds", "14")
    ran("run", "-q", "--config", "own-file/config.toml", "--out", "whole", "--rounds", "40")
    at_once = resume_copy("own-file", "40")
    for setting, rounds in (("one", "30"), ("another", "40")):
        add_setting(monkeypatch, "algorithm", "laplacian", setting, 1.0)
        for folder in ("own-file", "today"):
            ran("run", "-q", "--resume", folder, "--rounds", rounds)
    assert models(Path("own-file")) == at_once
    assert models(Path("today")) == models(Path("whole"))
    changed = dmtl("run", "--resume", "today", "--algorithm", "laplacian:strength=1,one=2")
    assert "that run has algorithm" in changed.stderr


@pytest.mark.parametrize("release", [FIRST, "71b63e5"])
def test_a_new_default_reaches_new_runs_and_no_stopped_one(enter, monkeypatch, release):
    enter(release, "own-file")
    plain = type(make_from_spec("algorithm", {"name": "laplacian"})).step

    def step(self, state, *rest):
        return plain(self, state._replace(x=self.decay * state.x), *rest)

    add_setting(monkeypatch, "algorithm", "laplacian", "decay", 0.5, step=step)
    monkeypatch.setitem(SETTINGS[3], "algorithm laplacian", {**SETTINGS[3]["algorithm laplacian"], "decay": 1.0})
    assert hash_config(parse_config({"algorithm": "laplacian"})) != hash_config(
        parse_config({"algorithm": {"name": "laplacian", "decay": 1.0}})
    )
    ran("run", "-q", "--config", "own-file/config.toml", "--out", "again")
    ran("run", "-q", "--config", "own-file/config.toml", "--out", "new", "--set", "algorithm.decay=0.5")
    ran("run", "-q", "--resume", "own-file")
    assert_models("own-file", known(release)["runs"]["own-file"])
    assert models(Path("new")) == models(Path("again"))
    assert not np.allclose(models(Path("new")), models(Path("own-file")))


def test_the_table_has_every_new_setting_of_a_run_and_only_settings_that_exist(unpacked):
    stored = tomllib.loads((unpacked / "71b63e5/own-file/config.toml").read_text())
    without_value = {"shift", "features", "time_varying", "compressor", "shared_rows", "planning"}
    added = {key for number in SETTINGS if number > 2 for key in SETTINGS[number].get("config", {})}
    assert added - {*RETIRED["config"]} == {*Config.__struct_fields__} - {*stored} - without_value
    for rows in SETTINGS.values():
        for component, values in rows.items():
            kind, _, name = component.partition(" ")
            if kind != "config":
                module, _, attribute = BUILTIN[kind][name].partition(":")
                names = {*getattr(import_module(module), attribute).__dataclass_fields__, *RETIRED.get(component, ())}
                assert values.keys() <= names, component


def test_stored_settings_are_told_from_those_written_by_hand(unpacked):
    first, second = (tomllib.loads((unpacked / one / "mgda/config.toml").read_text()) for one in (FIRST, "71b63e5"))
    assert (detect_format(first), detect_format(second)) == (1, 2)
    assert detect_format({key: value for key, value in first.items() if key not in ("out", "name")}) == 1
    assert detect_format({"algorithm": "mgda", "standardise": True, "rounds": 10, "seed": 1}) == FORMAT
    assert tomllib.loads(to_toml(parse_config(first)))["format"] == FORMAT
    assert hash_config(parse_config(tomllib.loads(to_toml(parse_config(first))))) == hash_config(parse_config(first))
