"""The figure of scaling, from logs whose times the tests give, and from real processes with a screen that sleeps."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import tomli_w

import dmtl as package
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.timeline import read_timings
from dmtl.study._plots._round_times import check_settings, measure_round
from dmtl.study._plots._scaling import make_scaling_chart
from tests.support.commands import dmtl

ROUNDS = 10
ATTACK = {"byzantine": [{"ranks": [0], "attack": {"name": "sign-flip"}}], "twin": True}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def store(name, processes, ranks=4, *, copy=0.0, delays=None, timeline=True, start=None, event=None, **settings):
    """Store a run that takes 5 s to start. A rank computes 10 ms and screens 20 ms in each round.

    A process waits and writes 1 ms, and its twin takes ``copy`` seconds. ``delays`` prolong phases of the first round.
    """
    delays = delays or {}
    share = ranks // processes
    phases = {"learn": 0.01 * share, "screen": 0.02 * share, "wait": 0.001, "write": 0.001, "twin": copy}
    spans = [
        [phase, round, 0, 1e6 * (seconds + delays.get(phase, 0) * (not round))]
        for round in range(ROUNDS)
        for phase, seconds in phases.items()
    ]
    sums = {phase: ROUNDS * seconds + delays.get(phase, 0) for phase, seconds in phases.items()}
    config = {"ranks": ranks, "rounds": ROUNDS, "data": {"name": "synthetic"}, "partition": {"name": "natural"}}
    Path(name).mkdir()
    Path(name, "config.toml").write_text(tomli_w.dumps(config | settings), "utf-8")
    for rank in range(ranks):
        first = {"event": "start", "label": f"rank {rank}", "byzantine": False, "sources": [], "targets": []}
        first |= {"message": [1, 1], "host": "anna", "pid": rank // share}
        events = [first | ({"cores": hex(1 << rank // share)} if start is None else start)]
        for round in (0, 2, 6, ROUNDS):
            seconds = 5 + round * sum(phases.values()) + sum(delays.values()) * bool(round)
            events.append({"event": "round", "round": round, "loss": 1.0, "seconds": seconds, **(event or {})})
        events += [{"event": "timeline", "sums": sums, "spans": spans}] * timeline
        events.append({"event": "end", "round": ROUNDS, "seconds": 99.0})
        Path(name, f"rank-{rank:04}.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in events), "utf-8")
        np.savez(Path(name, f"rank-{rank:04}.npz"), **{"model.x": np.zeros(1)})
    return read_run(name)


def test_the_report_prints_and_draws_strong_scaling_without_the_start_and_the_twin():
    for processes in (4, 1, 2):
        store(f"p{processes}", processes, copy=0.5, delays={"wait": 3.0}, **ATTACK)
    done = dmtl("report", "p4", "p1", "p2", "--plot", "scaling", "--figure", "figure.svg")
    assert "Strong scaling" in done.stdout
    assert "warning" not in done.stderr
    assert Path("figure.svg").exists()
    table = pd.read_csv("figure.csv")
    assert table["round"].tolist() == pytest.approx([122, 62, 32])
    assert table.loc[1, ["computing", "screening", "waiting", "evaluating"]].tolist() == pytest.approx([20, 40, 1, 1])
    assert table["efficiency"].tolist() == pytest.approx([1, 122 / 62 / 2, 122 / 32 / 4])
    assert "speed-up 1 1.97 3.81" in " ".join(done.stdout.split())


def test_weak_scaling_from_python_has_a_scaled_speed_up_and_intervals():
    for seed in (0, 1):
        store(f"a{seed}", 2, 4, seed=seed, timeline=False)
        store(f"b{seed}", 4, 8, seed=seed, timeline=False, delays={"learn": 0.02 * seed})
    figure, table = package.plot_scaling(["a0", "a1", "b0", "b1"])
    assert table["line"].tolist() == ["weak", "weak"]
    assert table["speed-up"].tolist() == pytest.approx([1, 2 * 62 / 63])
    assert table["round spread"].tolist() == pytest.approx([0, 12.706], abs=1e-3)
    assert table["speed-up spread"][1] == pytest.approx(2 * 62 / 63 * 12.706 / 63, abs=1e-3)
    assert table["screening"].isna().all()
    assert figure.axes[1].get_ylabel() == "scaled speed-up"


def test_one_data_set_that_is_divided_among_more_ranks_is_strong_scaling():
    settings = {"data": {"name": "digits"}, "partition": {"name": "iid"}}
    chart, _ = make_scaling_chart([store("a", 1, 2, **settings), store("b", 2, 4, **settings)])
    assert chart.caption.startswith("Strong")


@pytest.mark.parametrize(
    ("first", "second", "reason"),
    [
        ({"screen": [{"name": "median"}]}, {"screen": [{"name": "krum"}]}, r"screen.name \(median and krum\)"),
        ({"topology": {"name": "near", "d": 4}}, {"topology": {"name": "near", "d": 8}, "seed": 1}, "topology.d"),
        ({}, {"rounds": 20}, "differ in rounds"),
        ({}, {"ranks": 6}, r"\(1, 4\), \(2, 6\)"),
        (ATTACK, ATTACK | {"timeline": False}, "only some times include the twin"),
        ({"event": {"clock": 1.0}}, {}, "only simulated its delays"),
    ],
)
def test_runs_that_differ_in_their_work_are_refused(first, second, reason):
    with pytest.raises(package.ConfigError, match=reason):
        make_scaling_chart([store("a", 1, **first), store("b", 2, **second)])


def test_what_follows_from_the_size_is_only_a_warning():
    runs = [
        store(f"p{n}", n, 2 * n, algorithm={"name": "pdmm", "rho": 0.5 * n}, screen=[{"name": "tv", "b": n}])
        for n in (1, 2)
    ]
    assert check_settings(runs) == [
        "the runs also differ in algorithm.rho, which may follow from their ranks or seeds."
    ]


@pytest.mark.parametrize(
    ("options", "warning"),
    [
        ({"start": {"cores": "0x4"}}, "2 processes shared 1 core,"),
        ({"start": {}}, "has not recorded whether each had a core"),
        ({"start": {}, "ranks": 128}, "may have counted screening as computing"),
        ({"delays": {"screen": 0.62}}, "50% of the time is due to slow first rounds"),
        ({"delays": {"learn": 0.62}, "timeline": False}, "50% of the time is due to slow first rounds"),
    ],
)
def test_a_doubtful_time_is_warned_of(options, warning):
    assert warning in measure_round(store("run", 2, **options)).warnings[-1]


def test_wrong_requests_name_the_way_out():
    for options, ending in {
        "--plot communication": "For communication, give --along bytes.",
        "--plot brakedown": "Did you mean 'breakdown'?",
        "--plot speedup": "scaling, breakdown, spectral-gap",
        "--latex": "give --format latex.",
    }.items():
        hint = " ".join(dmtl("report", "run", *options.split()).stderr.split())
        assert ending in hint
        assert ("--along" in hint) == ("--along" in ending)
    advice = dmtl("study", "--over", "processes=1,2").stderr
    assert "mpirun -n $n" in advice
    assert "--plot scaling" in advice


@pytest.mark.mpi
def test_the_sleep_of_a_screen_is_screening(shared_job, tmp_path):
    code = "import time\ndef screen(rows):\n    time.sleep(0.01)\n    return rows[0]\n"
    (tmp_path / "sleepy.py").write_text(code, "utf-8")
    options = ["--ranks", "4", "--rounds", "5", "--screen", f"{tmp_path}/sleepy.py:screen", "--timeline"]
    shared_job(2, "run", *options, "--out", str(tmp_path / "run"))
    run = read_run("run")
    time = measure_round(run)
    assert time.processes == 2
    assert time.phases["screening"] >= 0.02  # A sleep is never shorter than it was asked to be.
    assert int(run.ranks[0].start["cores"], 16)


@pytest.mark.mpi
def test_the_screen_of_a_large_batch_is_timed_in_every_round(shared_job, tmp_path):
    options = ["--data", "synthetic:rows=10,features=2", "--ranks", "128", "--rounds", "5", "--screen", "median"]
    shared_job(2, "run", *options, "--timeline", "--out", str(tmp_path / "run"))
    _, _, timing = next(read_timings(tmp_path / "run"))
    assert {span[1] for span in timing["spans"] if span[0] == "screen"} == {1, 2, 3, 4, 5}
