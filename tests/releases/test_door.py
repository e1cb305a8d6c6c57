"""The traps on the way of a stopped run from one release to the next, and of pickled components."""

import dataclasses
import json
import pickle
import tomllib
from pathlib import Path

import numpy as np
import pytest

import dmtl as package
from dmtl.formats.migration import migrate_settings
from dmtl.formats.releases import name_release
from dmtl.formats.table import FORMAT
from dmtl.results.storage import checkpoints
from dmtl.results.storage.files import read_settings
from dmtl.settings.config import is_stated, parse_config
from dmtl.settings.registry import find_component
from tests.releases.store import DRAWN, STEP, STORED, _crashed, models
from tests.support.archives import unpack
from tests.support.commands import dmtl

EARLIER = "an earlier release"
PRIVATE = f"{DRAWN} --algorithm private-coordinate-descent:epsilon=1,updates=20,step_size=0.1"


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def ran(words):
    done = dmtl(*words.split())
    assert done.code == 0, done.stderr
    return done.stderr


def contents(folder):
    return {path: path.read_bytes() for path in Path(folder).iterdir()}


def edit(folder, pattern, old, new):
    for path in Path(folder).glob(pattern):
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))


def backdate(folder):
    """Let a run of this release be one of 0.22.0."""
    edit(folder, "*.jsonl", f'"dmtl": "{package.__version__}"', '"dmtl": "0.22.0"')


def raise_format(monkeypatch):
    for module in ("formats.numbers", "formats.settings", "formats.migration", "results.earlier.states"):
        monkeypatch.setattr(f"dmtl.{module}.FORMAT", FORMAT + 1)


def assert_refused(folder, words, options=""):
    before = contents(folder)
    done = dmtl("run", "--resume", folder, *options.split())
    assert done.code
    assert words in done.stderr
    assert "finished by an earlier release (dmtl 0.22.0)" in done.stderr
    assert contents(folder) == before


def test_the_version_tells_an_earlier_release_of_the_same_format():
    for name in ("own", "earlier"):
        _crashed(name, f"{DRAWN} {STEP} --rounds 23")
    backdate("earlier")
    assert EARLIER not in ran("run --resume own")
    assert ran("run -q --resume earlier").count(f"{EARLIER} (dmtl 0.22.0)") == 1
    assert models(Path("earlier")) == models(Path("own"))


def test_a_release_is_named_by_its_order_and_never_by_foreign_text():
    assert name_release("99.0.0") == "a later release (dmtl 99.0.0)"
    assert name_release("0.9.0") == f"{EARLIER} (dmtl 0.9.0)"
    assert name_release("1\x1b[2J") == name_release(None) == EARLIER


@pytest.mark.parametrize(("release", "name"), [("0.4.0", "fit"), ("0.19.0", "fit"), ("0.22.0", "fit-curves")])
def test_a_finished_fit_is_never_started_again(release, name):
    unpack(STORED / f"{release}.tar.xz", ".")
    before = contents(name)
    said = ran(f"run --resume {name}")
    assert "finished already" in said
    assert EARLIER not in said
    assert contents(name) == before


def test_a_run_that_its_stopping_rule_has_ended_is_finished():
    ran(f"run {DRAWN} --algorithm laplacian --stop settled=1% --rounds 5000 --out run")
    backdate("run")
    before = contents("run")
    assert "finished already" in ran("run --resume run")
    assert contents("run") == before


def test_another_scale_is_noticed_by_the_loss():
    unpack(STORED / "0.22.0.tar.xz", ".")
    edit("own-file", "config.toml", 'standardise = "common"', 'standardise = "own"')
    said = ran("run -q --resume own-file")
    assert (said.count(EARLIER), said.count("only a starting point")) == (1, 1)


def test_a_private_run_goes_on_from_its_last_round_with_its_updates():
    ran(f"run {PRIVATE} --rounds 30 --out whole")
    ran(f"run {PRIVATE} --rounds 14 --out run")
    backdate("run")
    assert "goes on from round 14" in ran("run --resume run --rounds 30")
    assert models(Path("run")) == models(Path("whole"))


def test_a_private_run_is_never_started_again():
    ran(f"run {PRIVATE} --rounds 23 --out run")
    for path in Path("run").glob("*.tar"):
        path.unlink()
    backdate("run")
    assert_refused("run", "privacy budget twice")


def test_rounds_with_secret_noise_are_not_repeated_under_other_rules(monkeypatch):
    monkeypatch.setenv("DMTL_SITE_SECRET", "0123456789abcdef" * 2)
    _crashed("run", f"{PRIVATE} --rounds 23")
    backdate("run")
    assert_refused("run", "privacy budget twice")


def test_a_private_run_with_a_leak_needs_force():
    _crashed("run", f"{PRIVATE} --rounds 23 --stop settled=0.0001% --force")
    edit("run", "config.toml", "force = true", "force = false")
    backdate("run")
    assert_refused("run", "not private")


@pytest.mark.parametrize("is_forked", [False, True])
@pytest.mark.parametrize(("has_gained", "has_lost"), [(True, False), (False, True), (True, True)])
def test_a_state_may_gain_or_lose_arrays_but_is_not_guessed_to_have_renamed_them(
    monkeypatch, has_gained, has_lost, is_forked
):
    pack = checkpoints.pack_npz

    def pack_other_arrays(arrays):
        arrays = {path: array for path, array in arrays.items() if not (has_gained and path == "trust")}
        return pack(arrays | ({"model.former": np.ones(2)} if has_lost else {}))

    with monkeypatch.context() as earlier:
        earlier.setattr(checkpoints, "pack_npz", pack_other_arrays)
        final = _crashed("run", f"{DRAWN} {STEP} --rounds 23")
    backdate("run")
    raise_format(monkeypatch)
    if has_gained and has_lost:
        monkeypatch.setattr("dmtl.runtime.local.forked.choose_process_count", lambda plan: 1 + is_forked)
        assert_refused("run", "the checkpoint has no 'trust'")
    else:
        assert "goes on from round 14" in ran("run --resume run")
        assert models(Path("run")) == final


def test_method_graph_screen_and_precision_count_as_stated_once_the_defaults_may_have_changed(monkeypatch):
    ran("run --ranks 4 --rounds 2 --out run")
    raise_format(monkeypatch)
    config = parse_config(migrate_settings(tomllib.loads(Path("run/config.toml").read_text())))
    assert all(is_stated(config, key) for key in ("algorithm", "topology", "screen", "dtype"))


def test_a_planner_that_replaces_the_stored_graph_cannot_continue_the_run(monkeypatch):
    from msgspec.structs import replace

    from dmtl.cli import start

    _crashed("run", f"{DRAWN} {STEP} --topology ring --rounds 23")
    backdate("run")
    plan = start.plan_for_runner
    monkeypatch.setattr(
        start,
        "plan_for_runner",
        lambda config: dataclasses.replace(plan(replace(config, topology={"name": "complete"})), request=config),
    )
    assert_refused("run", "replace its topology 'ring' by 'complete'")


def test_no_rank_of_this_release_joins_the_job_of_another():
    _crashed("run", f"{DRAWN} {STEP} --rounds 23")
    backdate("run")
    done = dmtl("rejoin", "run", "--rank", "1")
    assert (done.code, f"{EARLIER} (dmtl 0.22.0) began the run" in done.stderr) == (5, True)


def test_a_stored_order_of_ranks_and_of_shared_rows_is_kept():
    unpack(STORED / "0.9.0.tar.xz", ".")
    config = parse_config(migrate_settings(tomllib.loads(Path("own-file/config.toml").read_text())))
    assert (config.rank_order, config.shared_rows) == ("former", "apart")


def test_reports_see_no_difference_between_the_settings_of_the_last_release_and_the_same_ones_of_today():
    unpack(STORED / "0.22.0.tar.xz", ".")
    ran("run -q --config own-file/config.toml --out again")
    stored, today = read_settings(Path("own-file")), read_settings(Path("again"))
    assert {key for key in stored | today if stored.get(key) != today.get(key)} <= {"out", "format"}


def test_a_retired_setting_in_a_file_of_ones_own_is_refused():
    Path("own.toml").write_text('preprocessing = "plain"\n')
    done = dmtl("run", "--config", "own.toml")
    assert (done.code, "preprocessing" in done.stderr) == (2, True)


def test_a_setting_that_format_1_named_otherwise_is_taken_from_its_file():
    unpack(STORED / "ef2b844.tar.xz", ".")
    stored = tomllib.loads(Path("median/config.toml").read_text())
    assert parse_config(stored | {"screen": [{"name": "balance", "horizon": 5}]}).screen[0]["stop"] == 5


def test_each_component_that_a_release_has_pickled_gets_its_own_values():
    """A component that loses a setting needs a row in ``LAYOUTS`` of dmtl/formats/pickles.py."""
    for key, layouts in json.loads((Path(__file__).parent / "layouts.json").read_text()).items():
        for names in (
            layout.replace("horizon", "stop").split() if "screen" in key else layout.split() for layout in layouts
        ):
            component = object.__new__(find_component(*key.rsplit(" ", 1)))
            component.__setstate__(names)  # Each setting has its own name as its value.
            for field in dataclasses.fields(component) if names else ():
                assert getattr(component, field.name) == (field.name if field.name in names else field.default), key


def test_a_pickled_component_names_its_settings_and_one_with_too_many_values_is_refused(monkeypatch):
    method = find_component("algorithm", "median-pull")(related=True)
    assert b"related" in pickle.dumps(method)
    assert pickle.loads(pickle.dumps(method)) == method
    with monkeypatch.context() as other:
        other.setattr(type(method), "__getstate__", lambda self: [0] * 20)
        content = pickle.dumps(method)
    with pytest.raises(package.ResultsError, match="settings of MedianPull"):
        pickle.loads(content)


@pytest.mark.parametrize("keywords", [{}, {"data": "produc"}, {"exchange": None, "algorithm": "laplacian"}])
def test_a_call_of_run_that_was_meant_for_simulate_says_so(keywords):
    with pytest.raises(TypeError, match=r"call dmtl\.simulate"):
        package.run("ring", **keywords)


@pytest.mark.parametrize("settings", [{"method": "auto"}, {"method": "network-lasso"}, {"screen": "auto"}])
def test_a_loop_that_was_saved_on_the_default_ring_goes_on_with_other_neighbours(settings):
    saved = {}

    def train(steps, **graph):
        with package.join(**settings, **graph) as peer:
            model, state = saved.get(peer.rank, (np.zeros(4), None))
            if state:
                peer.load_state_dict({key: value for key, value in state.items() if key != "version"})
            for _ in range(steps):
                model -= 0.1 * (model - 1 - peer.rank / 100)
                peer.average(model)
            saved[peer.rank] = model, peer.state_dict()
        return model

    package.spawn(lambda: train(5, topology="ring"), ranks=5)
    with pytest.warns(UserWarning, match=f"saved on a ring|{EARLIER}") as warnings:
        final_models = package.spawn(lambda: train(60), ranks=5)
    assert sum("saved on a ring" in str(warning.message) for warning in warnings) == 1
    np.testing.assert_allclose(final_models, 1.02, atol=0.04)
