"""What a new user guesses either runs, or is refused. A proposed command runs, and keeps what was asked for."""

import shlex
import tomllib
from pathlib import Path

import click
import numpy as np
import pytest

from dmtl.cli.options import Sectioned
from tests.support.commands import dmtl


@pytest.fixture(autouse=True)
def _table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    x, noise = np.random.default_rng(0).normal(size=(2, 60))
    rows = [f"c{row % 4},{'ab'[row % 3 % 2]},{x[row]},{x[row] + noise[row]}\n" for row in range(60)]
    Path("t.csv").write_text("".join(["client,ward,dose,effect\n", *rows]))


TABLE = "--data t.csv,target=effect,task=client,categories=onehot,missing=shrunk"


@pytest.mark.parametrize(
    ("guessed", "meant"),
    [
        ("--aggregator median --nodes=5 --graph star", "--screen median --ranks 5 --topology star"),
        ("--lr 0.01 --method laplacian -n 4", "--algorithm laplacian:step_size=0.01 --ranks 4"),
        ("--learning_rate 0.01 --eval_every 2", "--algorithm diffusion:step_size=0.01 --screen auto --eval-every 2"),
        ("--data t.csv --target effect --task client", TABLE),
        ("--loss mlp --task=client --data t.csv --target effect --drop ward", f"{TABLE},drop=ward --loss mlp"),
        (f"{TABLE} --task mlp", f"{TABLE} --loss mlp"),
    ],
)
def test_a_guess_gives_the_settings_that_were_meant(guessed, meant):
    first, second = (dmtl("run", "--print-config", *options.split()) for options in (guessed, meant))
    assert first.code == 0, first.stderr
    assert first == second


@pytest.mark.parametrize(
    ("command", "change"),
    [
        ("run --attack alie", "--attack alie --rounds 3 --byzantine 2"),
        ("run --algorithm laplacain --topology compleet", "--algorithm laplacian --topology complete"),
        ("run --packet-loss 30% --momentum 0.5", "--link drop=0.3 --algorithm diffusion:momentum=0.5"),
        ("run --topology complete --screen median --byz 2", "--screen median --byzantine 2"),
        ("run --link age=1 --drop-rate 0.1", "--link age=1,drop=0.1"),
        ("run --drop 0.2", "--link drop=0.2"),
        ("fit t.csv --target effect --site client", "--task client"),
        ("run --no-personalis", "--no-personalise"),
        ("run --test 20% --topolgy star", "--test 0.2 --topology star"),
        ("run t.csv --target effect --task client", "--data t.csv --target effect --task client"),
        ("run --data t.csv --target efect --task client", "--target effect"),
        ("run --data t.csv,target=effect,task=client", "categories=onehot"),
        ("run --algorithm laplacian:lambda=0.1", "laplacian:strength=0.1"),
        ("study --screen average,median --seeds 1 --jobs 1", "--over screen=average,median"),
        ("fit --data t.csv --target effect --task client", "fit t.csv"),
        ("study --over screen=average,medain --seeds 1 --jobs 1", "screen=average,median"),
    ],
)
def test_a_refusal_ends_with_a_command_that_runs(command, change):
    refused = dmtl(*command.split(), "--rounds", "3")
    assert refused.code == 2
    assert not Path("runs").exists()
    suggestion = refused.stderr.partition("Try: dmtl ")[2]
    assert change in suggestion, refused.stderr
    assert dmtl(*shlex.split(suggestion)).code == 0


@pytest.mark.parametrize(
    ("command", "form"),
    [
        ("run --plot convergence", "dmtl report FOLDER --plot convergence"),
        ("study --plot convergence", "dmtl report FOLDER --plot convergence"),
        ("fit t.csv --site client", "--task COLUMN"),
        ("graph ring", "dmtl topology ring"),
        ("--data exam --rounds 3", "dmtl run --data"),
        ("--method pdmm", "dmtl run --method"),
    ],
)
def test_a_near_miss_is_refused_with_the_form_that_works(command, form):
    refused = dmtl(*command.split())
    assert refused.code == 2
    assert form in refused.stderr


def test_a_command_advises_no_option_that_it_lacks():
    def refuse(*flags):
        command = Sectioned("guessed", params=[click.Option([flag]) for flag in flags])
        with pytest.raises(click.NoSuchOption) as refusal:
            command.make_context("guessed", ["--async"])
        return refusal.value.message

    assert "--transport async" in refuse("--transport")
    assert "--transport" not in refuse("--data", "--target")


def test_an_option_that_no_run_has_is_not_sent_there():
    assert "dmtl run" not in dmtl("--verison").stderr


@pytest.mark.mpi
def test_options_without_a_command_are_refused_once_by_a_job(mpirun):
    refused = mpirun(2, "-m", "dmtl", "--data", "exam")
    assert refused.returncode == 2
    assert refused.stderr.count("dmtl run --data") == 1, refused.stderr


@pytest.mark.parametrize(
    "options",
    [
        "--algorithm auto:summaries=false,trust_majority=no",
        "--algorithm private-coordinate-descent:epsilon=1,clip=auto",
        "--algorithm dp-diffusion",
        "--algorithm pdmm --lr 0.1",
        "--topology complete --byzantine 2 --gar krum",
        "--topology complete --screen median --scren krum",
        "--topology ring --screen krum",
        "--ranks 2 --byzantine 2",
        "--data t.csv --task client",
    ],
)
def test_no_hint_drops_changes_or_guesses_a_request(options):
    refused = dmtl("run", "--rounds", "3", *options.split())
    assert refused.code == 2
    assert "Try:" not in refused.stderr


@pytest.mark.parametrize(
    ("options", "component", "setting", "value"),
    [
        ("--lr 0.1 --set algorithm.step_size=0.5", "algorithm", "step_size", 0.5),
        ("--lr 0.1 --set algorithm=laplacian:step_size=0.5", "algorithm", "step_size", 0.5),
        ("--lr 0.1 --set algorithm=laplacian", "algorithm", "step_size", 0.1),
        ("--lr 0.1 --algorithm diffusion:step_size=1e-1", "algorithm", "step_size", 0.1),
        ("--lr 0.1 --config c.toml", "algorithm", "step_size", 0.1),
        ("--lr 0.1 --lr-decay 0.99", "algorithm", "step_size", "0.1*0.99^t"),
        ("--lr-decay 0.9 --config c.toml", "algorithm", "step_size", "0.5*0.9^t"),
        ("--algorithm FedAvg --local-steps 5", "algorithm", "steps", 5),
        ("--algorithm fedavg-gossip --local-steps 5 --set algorithm.steps=2", "algorithm", "steps", 2),
        ("--data digits --partition pathological", "partition", "name", "shards"),
        (f"{TABLE},drop=ward --drop dose --set data.drop=ward", "data", "drop", "ward"),
        ("--data t.csv,drop=ward --target effect --task client --drop age,ward", "data", "drop", "ward+age"),
        ("--data t.csv --target dose --task client --set data.target=effect", "data", "target", "effect"),
    ],
)
def test_a_shorthand_overrides_a_file_and_yields_to_set(options, component, setting, value):
    Path("c.toml").write_text('algorithm = "diffusion:step_size=0.5"')
    header, *rows = Path("t.csv").read_text().splitlines()
    Path("t.csv").write_text("\n".join([f"age,{header}", *(f"{index % 7},{row}" for index, row in enumerate(rows))]))
    done = dmtl("run", "--print-config", *options.split())
    assert done.code == 0, done.stderr
    assert tomllib.loads(done.stdout)[component][setting] == value


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("run --lr 0.1 --algorithm diffusion:step_size=0.5", "--step-size is 0.1, and --algorithm has step_size=0.5"),
        ("study --lr 0.1 --algorithm diffusion:step_size=0.5 --over rounds=1", "--algorithm has step_size=0.5"),
        ("run --local-steps 2 --algorithm local:steps=3", "--local-steps is 2, and --algorithm has steps=3"),
        ("run --local-steps 2", "Use --algorithm fedavg-gossip"),
        ("run --lr-decay 0.9", "needs a constant step size"),
        ("run --lr 0.1/t --lr-decay 0.9", "needs a constant step size"),
        ("run --lr 0.1 --lr-decay 2", "above 0 and at most 1"),
        (f"run {TABLE} --target dose", "--target is dose, and --data has target=effect"),
        (
            "fit t.csv,target=effect --target dose --task client",
            "--target is dose, and the table is given with target=",
        ),
        (f"run {TABLE} --task ward", "--task is ward, and --data has task=client"),
    ],
)
def test_a_shorthand_that_contradicts_another_flag_is_refused(command, message):
    refused = dmtl(*command.split(), "--rounds", "3")
    assert refused.code == 2
    assert message in refused.stderr
    assert "Try:" not in refused.stderr


def test_fit_drops_the_columns_of_both_the_table_and_the_option():
    header, *rows = Path("t.csv").read_text().splitlines()
    Path("t.csv").write_text("\n".join([f"age,{header}", *(f"{index % 7},{row}" for index, row in enumerate(rows))]))
    done = dmtl(
        *[
            "fit",
            "t.csv,drop=ward",
            "--drop",
            "age",
            "--target",
            "effect",
            "--task",
            "client",
            "--folds",
            "0",
            "--out",
            "model",
        ]
    )
    assert done.code == 0, done.stderr
    assert tomllib.loads(Path("model/config.toml").read_text())["data"]["drop"] == "ward+age"


def test_a_hint_never_loads_the_users_code():
    Path("own.py").write_text("open('loaded', 'w').close()\n")
    assert "Try:" not in dmtl("run", "--attack", "own.py:Mine").stderr
    assert not Path("loaded").exists()


@pytest.mark.parametrize("command", ["run --rounds 3", "fit t.csv --target effect --task client --folds 0"])
def test_a_repeated_command_gets_a_new_folder_and_leaves_the_first_alone(command):
    assert dmtl(*command.split()).code == 0
    (first,) = Path("runs").iterdir()
    contents = {path: path.read_bytes() for path in first.iterdir()}
    for number in (2, 3):
        again = dmtl(*command.split())
        assert f"{first}-{number}" in again.stderr + again.stdout
        assert dmtl("report", f"{first}-{number}").code == 0
    assert f"Try: dmtl report {first}-3" in dmtl("report").stderr
    refused = dmtl(*command.split(), "--out", str(first))
    assert refused.stderr.endswith(f"Try: dmtl {command} --out {first}-4\n")
    assert contents == {path: path.read_bytes() for path in first.iterdir()}


def test_check_shows_the_budget_of_the_run():
    options = ["--topology", "complete", "--byzantine", "2", "--screen", "krum", "--rounds", "3"]
    assert "the screen is krum:f=2" in dmtl("check", *options).stdout
    assert "the screen is krum:f=2" in dmtl("run", *options).stderr


def test_a_study_takes_the_same_guesses_and_says_each_inference_once():
    options = "--over aggregator=TrMean,krum --over lr=0.01,0.1 --graph random-regular --byzantine 2 --rounds 3"
    done = dmtl("study", *options.split(), "--seeds", "1", "--jobs", "1")
    assert done.code == 0, done.stderr
    for text in ("'TrMean' runs as", "the attack is 'sign-flip'", "random-regular:d=6, the", "screens without b or f"):
        assert done.stderr.count(text) == 1


@pytest.mark.parametrize(
    ("arguments", "form"), [("run a.toml", "--config a.toml"), ("fit a.csv b.csv --target y", "that folder as DATA")]
)
def test_a_misplaced_file_is_refused_with_the_form_that_works(arguments, form):
    done = dmtl(*arguments.split())
    assert done.code == 2
    assert form in done.stderr


def test_a_colon_after_a_number_separates_settings():
    colon, comma = (dmtl("run", "--topology", f"watts-strogatz:k=6{sign}p=0.2", "--print-config") for sign in ":,")
    assert (colon.code, colon.stdout) == (0, comma.stdout)
