"""A refusal gives the true reason, and its advice works when it is followed."""

import json
import shlex
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from dmtl import ResultsError, fit, load
from dmtl.study.grid import _RESERVED_SETTINGS
from tests.support.commands import Done, dmtl

FIT = "fit sites.csv --folds 0 --out model"
COLUMNS = "--target y --task site"


@pytest.fixture(autouse=True)
def _enter_folder_with_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    x, noise = np.random.default_rng(0).normal(size=(2, 72))
    pd.DataFrame({"site": np.repeat(list("abcdef"), 12), "x": x, "y": x + noise}).to_csv("sites.csv", index=False)


def call(command: str, code: int = 0) -> Done:
    done = dmtl(*shlex.split(command))
    assert done.code == code, done.stderr
    return done


def test_a_refusal_after_the_plan_does_not_propose_the_same_command_in_another_folder():
    assert "Try:" not in call("run --stop held_out_error=0.1 --held-out 0.3 --out run", 2).stderr
    call("run --rounds 2 --out taken")
    assert "--out taken-2" in call("run --rounds 3 --out taken", 5).stderr
    assert "--algorithm pdmm --out taken-2" in call("run --algorithm pdnm --out taken", 2).stderr


@pytest.mark.parametrize("options", ["--algorithm pdmm", "--join 3@2"])
def test_the_advised_transport_keeps_all_ranks(options):
    command = f"run {options} --rounds 4 --out run --transport"
    assert "--transport auto" in call(f"{command} simulated-async", 2).stderr
    call(f"{command} auto")
    assert "\nranks = 8\n" in Path("run/config.toml").read_text()


def test_the_advised_transport_ends_a_time_limit_too():
    command = "run --join 3@2 --rounds 4 --transport"
    assert "--transport auto without --seconds" in call(f"{command} simulated-async --seconds 1", 2).stderr
    assert "use --transport simulated-async" in call("run --seconds 1", 2).stderr


@pytest.mark.parametrize(
    "options", ["--timeline", "--on-failure continue", "--transport simulated-async --checkpoint-every 2"]
)
def test_no_command_is_proposed_that_one_process_cannot_run(options):
    assert "Try:" not in call(f"run --topology rign {options}", 2).stderr
    assert "Try:" in call(f"run --topology rign {options} --print-config", 2).stderr


def test_a_late_link_is_not_answered_with_another_transport():
    assert "a link without age" in call("run --algorithm pdmm --link age=1", 2).stderr


def test_checkpoints_on_a_virtual_clock_are_to_be_left_out():
    assert "without --checkpoint-every" in call("run --transport simulated-async --checkpoint-every 2", 2).stderr


def test_only_a_command_that_has_streams_advises_them():
    assert "--stream" not in call(f"{FIT} {COLUMNS} --algorithm hedged-stream", 2).stderr
    call(call("run --algorithm hedged-stream --rounds 3", 2).stderr.partition("Try: dmtl ")[2])


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ("--formula 'y ~ x + (1 | site)'", "the formula's grouping term"),
        (f"{COLUMNS} --random x", "--random x"),
        (f"{COLUMNS} --no-robust", "--no-robust"),
    ],
)
def test_a_method_without_the_mixed_model_is_refused_for_what_the_user_gave(options, named):
    assert f"{named} is for the mixed model" in call(f"{FIT} {options} --algorithm empirical-bayes", 2).stderr
    call(f"{FIT} {options} --algorithm mixed-model")


def test_a_formula_without_a_grouping_term_takes_any_method():
    call(f"{FIT} --formula 'y ~ x' --task site --algorithm empirical-bayes")


def test_a_finished_folder_is_not_called_unfinished():
    call(f"run --data sites.csv {COLUMNS} --shift noise --rounds 3 --out run")
    assert "a run with a shift stores none" in call("predict run sites.csv", 2).stderr
    with pytest.raises(ResultsError):
        load("run").predict(pd.read_csv("sites.csv"))
    call(f"{FIT} {COLUMNS}")
    pd.read_csv("sites.csv")[:12].assign(site="new").to_csv("new.csv", index=False)
    call("fit new.csv --from model --out adapted")
    assert "'dmtl summary' and 'dmtl predict' read it" in call("report adapted", 2).stderr
    assert "rank-*.safetensors" in call("unpack adapted", 2).stderr
    assert [*Path("adapted").glob("rank-*.safetensors")]
    call("summary adapted")
    call("predict adapted new.csv")


def test_a_fit_of_a_frame_says_why_it_cannot_be_resumed_and_exports_without_a_raw_warning():
    fit(pd.read_csv("sites.csv"), target="y", task="site", folds=0, out="model")
    assert "Run that program again" in call("run --resume model", 2).stderr
    pytest.importorskip("onnx")
    assert call("export model --task typo --out m.onnx").stderr.startswith("dmtl: warning: tasks that were not in")


def test_a_converged_pdmm_is_not_called_worse_than_untrained():
    trained = call("run --ranks 16 --topology complete --no-baseline --algorithm pdmm --out run")
    report = call("report run")
    assert "loss rose" not in trained.stderr + report.stderr + report.stdout


def test_the_report_warns_of_a_pdmm_that_has_not_converged():
    assert (
        "not converged" in call("run --ranks 6 --topology ring --rounds 30 --algorithm pdmm:rho=100 --out run").stderr
    )
    assert "had not converged" in call("report run").stderr


@pytest.mark.parametrize(("sigma", "is_ruined"), [(1, False), (100, True)])
def test_a_pdmm_that_an_attack_has_ruined_gets_a_warning_without_twin_and_test_rows(sigma, is_ruined):
    attack = f"--byzantine 1 --attack gaussian:sigma={sigma} --no-twin --force"
    trained = call(f"run --ranks 6 --rounds 60 --test 0 --algorithm pdmm {attack} --out run")
    for text in (trained.stderr, call("report run").stderr):
        assert ("the mean training loss rose" in text) == is_ruined
        assert "untrained" not in text


@pytest.mark.parametrize(
    ("options", "metric"),
    [("--metric disagreement", "disagreement"), ("--metric gap", "test_rmse"), ("--html", "test_rmse")],
)
def test_a_study_prints_json_beside_its_figures(options, metric):
    call("study --algorithm diffusion --over topology=ring,complete --seeds 1 --rounds 3 --jobs 1 --out study")
    assert json.loads(call(f"report study {options} --json").stdout)["metric"] == metric


def test_the_table_of_a_study_does_not_replace_its_plot():
    call("study --over topology=ring,complete --seeds 1 --rounds 3 --jobs 1 --out study")
    call("report study --plot convergence --figure alone.png")
    call("report study --plot convergence --figure beside.png --json")
    assert Path("alone.png").read_bytes() == Path("beside.png").read_bytes()


def test_a_setting_that_is_named_once_is_not_said_to_be_named_twice():
    call("study --over topology=ring,complete --seeds 1 --rounds 3 --jobs 1 --out study")
    for option in ("--columns", "--worst"):
        assert "no setting of the study for the rows" in call(f"report study {option} topology", 2).stderr


def test_the_report_of_a_run_says_that_it_has_no_formats():
    call("run --rounds 2 --out run")
    assert "--format had no effect" in call("report run --format json").stderr


def test_the_help_of_a_study_lacks_the_options_that_it_refuses():
    page = call("study --help-all").stdout
    listed = [name for name in _RESERVED_SETTINGS if f"\n  --{name.replace('_', '-')} " in page]
    assert listed == ["out", "resume"]  # These two are the study's own.


@pytest.mark.mpi
def test_a_late_rank_may_be_any_task_of_shared_processes(shared_job):
    options = f"--data sites.csv {COLUMNS} --join 3@2 --rounds 5".split()
    shared_job(2, "run", *options, "--out", "shared")
    assert dmtl("run", *options, "--out", "simulated").code == 0
    assert call("predict shared sites.csv").stdout == call("predict simulated sites.csv").stdout


@pytest.mark.mpi
def test_a_job_prints_its_configuration_once(mpirun):
    done = mpirun(2, "-m", "dmtl", "run", "--print-config")
    assert (done.returncode, done.stdout) == (0, call("run --print-config").stdout)


def test_a_script_in_any_task_of_a_job_step_gets_its_configuration(monkeypatch):
    expected = call("run --print-config").stdout
    monkeypatch.setenv("SLURM_PROCID", "2")
    monkeypatch.setenv("SLURM_STEP_NUM_TASKS", "4")
    assert call("run --print-config").stdout == expected


def test_check_gives_a_plain_reason_why_the_windows_of_a_stream_are_not_batched():
    printed = call("check --ranks 8 --stream 2 --step-size 0.05").stdout
    assert "each task makes its own window" in " ".join(printed.split())
    assert "Error" not in printed
