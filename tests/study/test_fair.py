"""Fair comparisons: the baseline, the bounds of screens, the marks of tables, and files that change."""

from __future__ import annotations

import csv
import re
import shlex
import tomllib
from io import StringIO
from pathlib import Path

import pytest

from dmtl.cli.main import cli
from dmtl.experiment.config import load
from dmtl.experiment.specs import describe_screen, make_screen
from dmtl.study._references import make_reference, set_open_bounds
from dmtl.study.runs import run_once

NETWORK = {"data": "synthetic:rows=30,features=4", "task": "mlp:hidden=4,batch=8", "ranks": 3, "rounds": 4}


def command(line: str) -> None:
    assert not cli.main(shlex.split(line), standalone_mode=False)


def study(options: str, out: str = "study") -> list[dict[str, str]]:
    command(f"study {options} --seeds 1 --jobs 1 -q --out {out}")
    return list(csv.DictReader(StringIO(Path(out, "results.csv").read_text())))


def errors(raw) -> list[float]:
    done = run_once("", raw)
    assert done.rows, done.why
    return [row.get("test_rmse", row.get("test_loss")) for row in done.rows]


@pytest.fixture(autouse=True)
def _work_in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "method",
    [
        "auto",
        "median-pull:steps=3,step_size=0.01",
        "bounded-pull:step_size=0.05,adapts=false",
        "diffusion:step_size=0.1/sqrt(t)",
        "laplacian:step_size=0.05",
        "fedavg-gossip:step_size=0.05,epochs=2,momentum=0.5,weight_decay=0.01",
        "fedavg-gossip:optimizer=adam,steps=3",
    ],
)
def test_the_baseline_of_a_network_is_its_method_on_a_rank_without_neighbours(method):
    raw = {**NETWORK, "algorithm": method, "ranks": 1, "topology": "complete"}
    assert errors(make_reference(raw)) == pytest.approx(errors(raw), rel=1e-12)


def test_local_without_settings_trains_a_network_as_the_median_pull_does():
    raw = {**NETWORK, "rounds": 0}
    assert errors({**raw, "algorithm": "local"}) == errors({**raw, "algorithm": "median-pull:strength=0"})


@pytest.mark.parametrize(
    "settings",
    [
        {"algorithm": "dmtc", "stream": 2},
        {"algorithm": "mocha", "data": "digits-one-vs-rest:rows=30", "ranks": 10, "task": "hinge"},
        {"algorithm": "local-gossip", "task": "mlp:hidden=4"},
        {"algorithm": "laplacian:step_size=0.1", "task": "mlp:hidden=4", "tune": "auto", "rounds": 60},
        {"algorithm": "gt-adam", "task": "mlp:hidden=4"},
        {"algorithm": "diffusion:step_size=0.1", "task": "mlp:hidden=4", "private": "head"},
        {"algorithm": "auto", "task": "gp-features:count=6"},
    ],
)
def test_every_kind_of_run_has_a_baseline_that_no_graph_changes(settings):
    raw = {"data": "synthetic:rows=30,features=4", "ranks": 4, "rounds": 6, **settings}
    reference = make_reference(raw)
    assert errors(reference) == errors({**reference, "topology": "complete"})


def test_the_advice_on_a_network_names_the_baseline_that_a_study_uses(capsys):
    def report(names: str) -> str:
        capsys.readouterr()
        command(f"report {names}")
        return " ".join(capsys.readouterr().out.split())

    data = "--data synthetic:rows=30,features=4 --ranks 3"
    together = f"{data} --loss mlp:hidden=4 --rounds 4 --algorithm fedavg-gossip:step_size=0.1/t,steps=5"
    command(f"run {together} -q --out together")
    command(f"run {data} --loss mlp:hidden=4 --rounds 4 --algorithm local:step_size=0.1/t -q --out weak")
    advice = re.search(r"on the same data with (.*?)\. error", report("together"))[1]
    assert f"not trained as together is; a fairer one is {advice}." in report("weak together")
    command(f"run {data} {advice} -q --out fair")
    final = report("weak fair together")
    assert " over fair" in final
    assert "fairer" not in final
    rows = study(f"{together} --attack sign-flip --over byzantine=0")
    assert [float(row["alone_test_rmse"]) for row in rows] == errors(
        tomllib.loads(Path("fair", "config.toml").read_text())
    )


@pytest.mark.parametrize(
    ("screen", "byzantine", "bounds"),
    [
        ("cs-plus", 3, [3]),
        ("cs-plus:b=1", 3, [1]),
        ("trimmed-mean", 0, [1]),
        ("trimmed-mean", 7, [4]),  # Nine neighbours allow no more.
        ("nnm+trimmed-mean:1", 2, [2, 1]),
    ],
)
def test_an_open_bound_is_the_number_of_byzantine_neighbours(screen, byzantine, bounds):
    raw = {"topology": "complete", "screen": screen, "byzantine": byzantine, "attack": "alie"}
    chain = describe_screen(make_screen(load(set_open_bounds(raw, 10)).screen))
    assert [spec.get("b", spec.get("f")) for spec in chain] == bounds
