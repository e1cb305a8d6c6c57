"""A run of a neural network records learning alone, which is the run that its report would advise."""

import shlex

import pytest

from dmtl.results.scores.baseline import advise_baseline
from dmtl.results.storage.files import read_settings
from dmtl.runtime import _baseline
from tests.mpi.jobs import events
from tests.support.commands import dmtl

DATA = ("--data", "synthetic:rows=30,features=4", "--ranks", "4")
RUN = ("run", *DATA, "--loss", "mlp:hidden=4,batch=8", "--rounds", "6")


def read_alone(folder):
    return [events(folder, rank)[-1].get("alone") for rank in range(4)]


@pytest.mark.parametrize("method", ["auto:step_size=0.01", "diffusion"])
def test_learning_alone_has_the_errors_of_the_advised_run(method, tmp_path):
    done = dmtl(*RUN, "--algorithm", method, "--out", str(tmp_path / "run"))
    assert "learning alone: " in done.stderr
    advice = shlex.split(advise_baseline(read_settings(tmp_path / "run")))
    assert dmtl("run", *DATA, *advice, "--out", str(tmp_path / "alone")).code == 0
    for rank, alone in enumerate(read_alone(tmp_path / "run")):
        assert alone["test_rmse"] == pytest.approx(events(tmp_path / "alone", rank)[-2]["test_rmse"], rel=1e-5)


def test_no_baseline_saves_the_work(tmp_path, monkeypatch):
    monkeypatch.setattr(_baseline, "NeuralBaseline", None)
    done = dmtl(*RUN, "--algorithm", "diffusion", "--no-baseline", "--out", str(tmp_path))
    assert (done.code, read_alone(tmp_path)) == (0, [None] * 4)


def test_a_resumed_run_takes_its_baseline_from_the_checkpoint(tmp_path, monkeypatch):
    options = (*RUN, "--algorithm", "auto:step_size=0.01", "--checkpoint-every", "3")
    assert dmtl(*options, "--rounds", "9", "--out", str(tmp_path / "whole")).code == 0
    assert dmtl(*options, "--out", str(tmp_path / "parts")).code == 0
    first_rounds = []
    run_alone = _baseline._run_alone

    def record_first_round(node, state, round):
        first_rounds.append(state.view.round if state else 0)
        return run_alone(node, state, round)

    monkeypatch.setattr(_baseline, "_run_alone", record_first_round)
    assert dmtl("run", "--resume", str(tmp_path / "parts"), "--rounds", "9").code == 0
    assert min(first_rounds) == 6
    assert read_alone(tmp_path / "parts") == read_alone(tmp_path / "whole")


@pytest.mark.mpi
def test_real_ranks_have_the_baseline_of_the_simulator(mpirun, tmp_path):
    options = (*RUN, "--byzantine", "1", "--algorithm", "auto:step_size=0.01")
    assert dmtl(*options, "--out", str(tmp_path / "simulated")).code == 0
    mpirun(4, "-m", "dmtl", *options, "--out", str(tmp_path / "real"))
    assert read_alone(tmp_path / "real") == read_alone(tmp_path / "simulated")
    assert read_alone(tmp_path / "real").count(None) == 1


def test_a_bare_local_gets_the_scale_and_the_step_size_of_the_default(tmp_path):
    rows = [f"{task},{row % 7},{100 * task + row % 7 / 7}" for task in range(4) for row in range(40)]
    (tmp_path / "rows.csv").write_text("\n".join(["task,x,y", *rows]))
    pytest.importorskip("pandas")
    options = ("run", "--data", str(tmp_path / "rows.csv"), "--loss", "mlp:hidden=4", "--rounds", "1")
    settings = {}
    for method in ("default", "local"):
        assert dmtl(*options, "--algorithm", method, "--out", str(tmp_path / method)).code == 0
        stored = read_settings(tmp_path / method)
        settings[method] = stored["standardise"], stored["targets"], stored["algorithm"]["step_size"]
    assert settings["local"] == settings["default"]
    assert settings["local"][:2] == ("own", "own")
