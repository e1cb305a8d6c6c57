"""Commands that a new user types first do what they say, or name the option that does."""

import tomllib
from pathlib import Path

import numpy as np
import pytest

from dmtl import ConfigError, Trained, fit, simulate
from tests.support.commands import dmtl

TABLE = "--data t.csv --target y --task site"
QUICK = "--algorithm laplacian:strength=1 --rounds 3"
FIRST_FOUR = "the data have 6 tasks, and the run takes the first 4"


@pytest.fixture(autouse=True)
def _table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    x, noise = np.random.default_rng(0).normal(size=(2, 120))
    rows = [f"{'abcdef'[row % 6]},{x[row]},{x[row] + noise[row]}\n" for row in range(120)]
    Path("t.csv").write_text("".join(["site,x,y\n", *rows]))


def succeed(command):
    done = dmtl(*command.split())
    assert done.code == 0, done.stderr
    return done


def predict_all(folder):
    models = Trained(Path(folder))
    return {task: models.predict([[1.0]], task).tolist() for task in models.tasks}


def test_fewer_ranks_take_the_first_tasks_and_the_run_resumes():
    assert FIRST_FOUR in succeed(f"run {TABLE} {QUICK} --ranks 4 --out ranks").stderr
    succeed("run --resume ranks --rounds 5")
    succeed(f"run {TABLE} {QUICK} --tasks a,b,c,d --rounds 5 --out named")
    assert predict_all("ranks") == predict_all("named")


def test_a_check_and_a_study_say_that_they_take_the_first_tasks():
    assert FIRST_FOUR in " ".join(succeed(f"check {TABLE} --ranks 4").stdout.split())
    study = succeed(f"study {TABLE} {QUICK} --ranks 4 --over topology=ring,complete --seeds 1 --jobs 1")
    assert FIRST_FOUR in study.stderr
    assert "tasks 0-3" in " ".join(study.stdout.split())


@pytest.mark.mpi
def test_mpi_processes_share_the_tasks_that_ranks_has_taken(shared_job, tmp_path):
    options = f"--data {tmp_path}/t.csv --target y --task site {QUICK}"
    succeed(f"run {options} --ranks 3 --out one")
    for processes in (2, 3):
        shared_job(processes, "run", *options.split(), "--ranks", "3", "--out", f"{tmp_path}/{processes}")
        assert predict_all(f"{processes}") == predict_all("one")
    shared_job(3, "run", *options.split(), "--out", f"{tmp_path}/all")
    assert len(predict_all("all")) == 6


def test_no_task_is_left_out_by_processes_a_fit_or_against_the_named_tasks():
    script = succeed(f"slurm --ranks 4 -- run {TABLE} --out job").stdout
    assert "# 4 ranks on 1 node" in script
    assert "--ranks" not in script
    assert "5 tasks and there are 4 ranks" in dmtl(*f"run {TABLE} --tasks 1-5 --ranks 4".split()).stderr
    with pytest.raises(ConfigError, match="ranks"):
        fit("t.csv", target="y", task="site", ranks=4)


def test_the_figure_of_the_graph_is_that_of_the_trust():
    pytest.importorskip("matplotlib")
    succeed(f"run {TABLE} {QUICK} --topology ring --out run")
    succeed("report run --plot graph --figure graph.svg")
    header, *links = Path("graph.csv").read_text().splitlines()
    assert "trust" in header
    assert len(links) == 12


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("run --metric f1", "dmtl report FOLDER --metric"),
        ("run --drop 0.2", "give --link drop=SHARE"),
        ("report run --per-task", "give --all"),
        ("report study --latex", "--format latex"),
        ("topology ring --plot ring.png", "--out"),
    ],
)
def test_a_guessed_option_is_answered_by_the_right_one(command, advice):
    refused = dmtl(*command.split())
    assert refused.code == 2
    assert advice in refused.stderr


def test_arrays_may_be_given_as_data():
    arrays = [(x, x @ [2, -1]) for x in np.random.default_rng(0).normal(size=(3, 20, 2))]
    options = {"algorithm": "pdmm", "rounds": 4}
    assert np.array_equal(simulate("ring", data=arrays, **options).models, simulate("ring", arrays, **options).models)
    with pytest.raises(ConfigError, match="as one of the two"):
        simulate("ring", arrays, data=arrays)


def test_a_number_names_the_task_of_that_rank():
    succeed(f"run --data t.csv,target=y,drop=site --partition iid --ranks 3 {QUICK} --out run")
    first, second = (succeed(f"predict run t.csv --task {number}").stdout for number in (0, 1))
    assert first != second
    assert second == dmtl("predict", "run", "t.csv", "--task", "rank 1").stdout
    models = Trained(Path("run"))
    assert models.predict([[1.0]], "2") == models.predict([[1.0]], "rank 2")


def test_a_study_takes_none_for_the_default_method_and_calls_its_screen_built_in():
    succeed(f"study {TABLE} --over algorithm=none,default,gossip --byzantine 1 --rounds 3 --seeds 1 --jobs 1 --out s")
    table = succeed("report s").stdout
    assert table.count("default (empirical-bayes)") == 1
    notes = Path("s/table-notes.txt").read_text()
    assert "Screen: built-in" in notes
    assert "average" not in notes


def test_a_check_tells_counts_from_classes():
    np.savez("c.npz", x=np.arange(20.0)[:, None], y=(np.arange(20) % 10 < 3) * 1, task=np.arange(20) // 10)
    assert "(7 of class 0, 3 of class 1)" in succeed("check --data c.npz --algorithm diffusion").stdout


@pytest.mark.parametrize("options", ["--stop settled=0.1%", "--algorithm auto --stop steady=1%"])
def test_a_method_of_planned_length_does_not_wait_for_convergence(options):
    refused = dmtl(*f"run {TABLE} {options}".split())
    assert refused.code == 2
    assert "'empirical-bayes' is finished after 60 rounds" in refused.stderr
    assert tomllib.loads(succeed(f"run {TABLE} {options} --rounds 80 --print-config").stdout)["rounds"] == 80
    succeed(f"run {TABLE} {options} --algorithm gossip --print-config")


def test_the_help_says_that_auto_is_not_the_default():
    assert "The method auto is not that default" in " ".join(succeed("--help").stdout.split())


def test_a_module_that_fails_on_standardised_tokens_names_the_way_out():
    pytest.importorskip("torch")
    Path("tokens.py").write_text(
        "import torch\n"
        "class Net(torch.nn.Module):\n"
        "    def __init__(self):\n"
        "        super().__init__()\n"
        "        self.table = torch.nn.Embedding(20, 2)\n"
        "    def forward(self, x):\n"
        "        return self.table(x.long()).mean(1)\n"
    )
    x = np.random.default_rng(0).integers(0, 20, (60, 8))
    np.savez("tokens.npz", x=x, y=x[:, 0] // 10, task=np.arange(60) % 3)
    command = "run --data tokens.npz --loss torch:tokens.py:Net --algorithm diffusion:step_size=0.1 --rounds 2"
    assert "keep them whole by --standardise none" in dmtl(*command.split()).stderr
    succeed(f"{command} --standardise none")
