"""A run that was moved, stopped, resumed or extended reports what the undisturbed run reports."""

from __future__ import annotations

import json
import os
import random
import re
import shutil
import signal
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pytest

from dmtl import MultiTaskRegressor, load
from dmtl.formats import host_files
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.files import read_first_start
from dmtl.results.verdict.ending import read_ending
from dmtl.runtime import run_files
from tests.support.commands import dmtl
from tests.support.shortcuts import read_rank_states

ROUNDS = 24
TABLE = "sites.csv --target y --task site"
RUN = f"run --data {TABLE} --topology complete --eval-every 2 --checkpoint-every 5"
JOBS = {
    "attacked": f"{RUN} --algorithm diffusion --byzantine 1 --attack sign-flip --screen median",
    "invalid messages": f"{RUN} --algorithm diffusion --byzantine 1 --attack nan --screen median",
    "personalised": f"{RUN} --algorithm diffusion:step_size=0.01 --personalise",
    "stream": f"{RUN} --algorithm diffusion:step_size=0.05 --stream",
}
HOSTS = {
    "ascending": ("anna", "bert", "carl"),
    "descending": ("carl", "bert", "anna"),
    "back": ("bert", "anna", "bert"),
}


class Start(NamedTuple):
    """A start of a job, which ends in a ``round`` by 'signal', by 'crash', or because it has 'no more rounds'."""

    host: str
    end: str = "no more rounds"
    round: int = ROUNDS


@pytest.fixture(autouse=True)
def _table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    x = rng.normal(size=(160, 2))
    rows = np.column_stack([np.arange(160) % 4, x, x @ [1, -1] + rng.normal(size=160)])
    np.savetxt("sites.csv", rows, "s%d,%.3f,%.3f,%.3f", header="site,a,b,y", comments="")


def run_start(command: str, start: Start) -> str:
    """Run a command whose results are in the folder 'run', and return what it prints."""
    write = os.writev

    def write_and_interrupt(descriptor, parts):
        count = write(descriptor, parts)
        if any(b'"event": "round", "round": %d,' % start.round in bytes(part) for part in parts):
            if start.end == "signal":
                signal.raise_signal(signal.SIGUSR1)
            elif start.end == "crash":
                shutil.copytree("run", "crashed", dirs_exist_ok=True)
        return count

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "writev", write_and_interrupt)
        for module in (host_files, run_files):
            patch.setattr(module, "get_host_prefix", lambda: start.host)
        done = dmtl(*command.split())
    assert bool(done.code) == (start.end == "signal"), done.stderr
    if start.end == "crash":
        shutil.rmtree("run")
        Path("crashed").rename("run")
    return done.stderr


def draw_history(rng: random.Random, hosts: tuple[str, ...]) -> list[Start]:
    """Return three starts, of which the first two end in different ways."""
    ends = rng.sample(["signal", "crash", "no more rounds"], 2)
    return [*map(Start, hosts, ends, (rng.choice([6, 8]), rng.choice([14, 18]))), Start(hosts[2])]


def drop_seconds(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: drop_seconds(part) for key, part in value.items() if key != "seconds"}
    return [*map(drop_seconds, value)] if isinstance(value, list) else value


def read_results(printed: str) -> dict[str, Any]:
    """Return what a user reads of the folder 'run', apart from times."""
    report = dmtl("report", "run", "--json")
    return {
        "closing lines": printed[printed.index("dmtl: mean ") :],
        "report": drop_seconds(json.loads(report.stdout)),
        "warnings": report.stderr,
        "history": load("run").history.drop(columns=["seconds", "time"], errors="ignore").to_csv(),
        "watch": [repr(state._replace(silence=0)) for state in read_rank_states("run")],
    }


@pytest.mark.every_case
@pytest.mark.parametrize("job", JOBS)
def test_drawn_histories_read_as_the_undisturbed_run(job):
    expected = read_results(run_start(f"{JOBS[job]} --rounds {ROUNDS} --out run", Start("anna")))
    rng = random.Random(job)
    for hosts in HOSTS.values():
        shutil.rmtree("run")
        history = draw_history(rng, hosts)
        for index, start in enumerate(history):
            # A run cannot be shortened, so a start is as long as the next one that runs out of rounds.
            rounds = next(later.round for later in history[index:] if later.end == "no more rounds")
            command = "run --resume run" if index else f"{JOBS[job]} --out run"
            printed = run_start(f"{command} --rounds {rounds}", start)
        assert read_results(printed) == expected, history


def test_personalising_at_an_earlier_end_does_not_count_in_the_influence_of_an_attack():
    job = f"{RUN} --algorithm pdmm --byzantine 1 --attack alie --screen median --personalise --out run"
    expected = read_results(run_start(f"{job} --rounds {ROUNDS}", Start("anna")))
    shutil.rmtree("run")
    run_start(f"{job} --rounds 6", Start("anna"))
    assert read_results(run_start(f"run --resume run --rounds {ROUNDS}", Start("anna"))) == expected


def test_the_first_start_is_found_on_a_host_whose_name_sorts_last():
    run_start(f"{JOBS['attacked']} --rounds 2 --out run", Start("bert"))
    run_start("run --resume run --rounds 4", Start("anna"))
    assert "resumed" not in read_first_start(Path("run"))


def test_a_resumed_run_takes_another_interval_between_evaluations():
    run_start(f"{JOBS['personalised']} --rounds 4 --out run", Start("anna"))
    run_start("run --resume run --rounds 20 --eval-every 10", Start("anna"))
    run_start("run --resume run --rounds 40", Start("anna"))
    assert read_run(Path("run")).ranks[0].table["round"].tolist() == [0, 2, 4, 10, 20, 30, 40]
    run_start(f"{JOBS['personalised']} --rounds 40 --out whole", Start("anna"))
    assert dmtl("predict", "run", "sites.csv").stdout == dmtl("predict", "whole", "sites.csv").stdout != ""


def test_convergence_is_judged_however_many_bytes_the_last_third_has():
    run_start(f"{RUN} --algorithm diffusion:step_size=0.01 --rounds {ROUNDS} --out run", Start("anna"))
    expected = read_ending(Path("run"), 4, ())
    assert "not converged" in repr(expected)
    path = Path("run/anna.1.jsonl")
    path.write_bytes(re.sub(rb'"round": 22,', lambda match: match[0] + b" " * 2**22, path.read_bytes()))
    assert path.stat().st_size > 2**24
    assert read_ending(Path("run"), 4, ()) == expected


def test_a_resumed_fit_keeps_its_notes():
    run_start(f"fit {TABLE} --out whole", Start("anna"))
    run_start(f"fit {TABLE} --out run", Start("bert", "signal", 2))
    assert "goes on from round" in run_start("run --resume run", Start("anna"))
    whole, resumed = (json.loads(dmtl("summary", name, "--json").stdout)["notes"] for name in ("whole", "run"))
    assert resumed == whole != []


def tune_estimator() -> dict[str, Any]:
    rows = np.loadtxt("sites.csv", delimiter=",", skiprows=1, usecols=(1, 2, 3))
    estimator = MultiTaskRegressor(algorithm="laplacian", tune="strength=0.1:1", rounds=100)
    return estimator.fit(rows[:, :2], rows[:, 2], tasks=np.arange(len(rows)) % 4).best_params_


@pytest.mark.mpi
@pytest.mark.filterwarnings("ignore:100 rounds are too few", "ignore:did not terminate within 100 rounds")
def test_an_mpi_job_records_what_it_has_tuned(shared_job):
    command = (
        f"run --data {TABLE} --topology complete --algorithm laplacian --tune strength=0.1:1 --rounds 100 --out".split()
    )
    assert dmtl(*command, "one").code == 0
    shared_job(2, *command, "mpi")
    expected, found = ([rank.searches for rank in read_run(Path(name)).ranks] for name in ("one", "mpi"))
    assert found == expected
    assert all(found)
    assert shared_job(2, tune_estimator) == [tune_estimator()] * 2 != [{}] * 2
