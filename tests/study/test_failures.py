"""A run that could not be tried is neither called diverged nor counted as done."""

from __future__ import annotations

import sys
from collections import defaultdict
from subprocess import CompletedProcess

import pytest

from dmtl.cli.leaderboard import run_board
from dmtl.cli.reproduce import print_study
from dmtl.core.errors import ConfigError, DivergedError, TransportError
from dmtl.study import _mpi_run, runs
from dmtl.study.published import two_domains


def reproduce(name, folder, quick=False):
    print_study(name, data="", quick=quick, seeds=1, out=str(folder), jobs=1, as_markdown=False)


def raise_in_each_run(monkeypatch, error):
    def run(*arguments):
        raise error

    monkeypatch.setattr(
        two_domains, "STUDY", two_domains.STUDY._replace(figures=two_domains.STUDY.figures[:1], run=run)
    )


def test_a_missing_package_is_named_and_nothing_is_stored(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "torch", None)
    with pytest.raises(ConfigError, match="needs PyTorch"):
        reproduce("transformer", tmp_path, quick=True)
    assert not runs.read_stored_runs(tmp_path)
    with pytest.raises(ConfigError, match="needs PyTorch"):
        runs.run_once("key", {"ranks": 2, "task": "torch:module=torch.nn:Linear"}, tmp_path)


def test_a_refused_run_is_tried_again_and_a_diverged_one_is_not(tmp_path, monkeypatch, capsys):
    raise_in_each_run(monkeypatch, ConfigError("too few rows."))
    with pytest.raises(ConfigError, match="1 of 1 run failed: too few rows"):
        reproduce("two-domains", tmp_path)
    assert "failed (95)" in capsys.readouterr().out
    raise_in_each_run(monkeypatch, DivergedError("rank 0 diverged."))
    for done in (0, 1):
        reproduce("two-domains", tmp_path)
        printed = capsys.readouterr()
        assert f"{done} of them done" in printed.err
        assert "diverged (95)" in printed.out


def test_a_leaderboard_tries_a_stored_refusal_again(tmp_path):
    cells = [(("median", "none"), {"ranks": 3, "rounds": 2})]
    errors = run_board(cells, tmp_path, 1)
    (key,) = runs.read_stored_runs(tmp_path)
    list(runs.compute_and_store_runs({key: {}}, tmp_path, 1, run=lambda key, _: runs.Done(key, [], "it needs torch")))
    assert run_board(cells, tmp_path, 1) == errors


@pytest.mark.parametrize(
    "error", ["ModuleNotFoundError: No module named 'x'", "ResultsError: cannot write to run", "MemoryError: "]
)
def test_a_fault_of_the_machine_on_an_mpi_rank_is_no_result(error):
    events = defaultdict(dict, failed={0: {"error": "RevokedError: "}, 1: {"error": error}})
    with pytest.raises(TransportError, match=f"{error}.*Start the study again"):
        _mpi_run._explain_failure(CompletedProcess([], 1, "", ""), events)
