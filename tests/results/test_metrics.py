"""The results of runs, from files whose numbers are known; incomplete files cost a warning and not the report."""

from __future__ import annotations

import json
from dataclasses import fields
from math import isnan, sqrt
from pathlib import Path

import numpy as np
import pytest

from dmtl.core.errors import ResultsError
from dmtl.planner.plan import plan
from dmtl.results.scores.formatting import describe_held_out_rows
from dmtl.results.scores.reader import read_run
from dmtl.results.scores.summary import RunReport
from dmtl.results.storage.sites import name_unwritten_marker
from dmtl.results.verdict import metrics
from dmtl.results.verdict.metrics import summarise_run
from dmtl.settings.config import parse_config
from tests.support.runs import attacked_run, baseline_run, end, evaluation, start, write_config, write_rank
from tests.support.shortcuts import read_rank_states


def compare(runs):
    """All results, and the warnings but for that of runs that had not converged, which these short ones had not."""
    summaries, warnings = metrics.compare_runs(runs)
    return summaries, [warning for warning in warnings if "had not converged" not in warning]


@pytest.mark.parametrize(("last", "stream", "warned"), [(0.5, 0, True), (0.8, 0, False), (0.5, 3, False)])
def test_a_run_whose_loss_still_changes_has_not_converged(tmp_path, last, stream, warned):
    losses = {0: 3.0, 30: 1.0, 60: 0.8, 90: last}
    events = [evaluation(round, 0.1, [], [], loss=loss) for round, loss in losses.items()]
    for rank in range(2):
        write_rank(tmp_path, rank, [start(rank, []), *events, end()])
    write_config(tmp_path, ranks=2, stream=stream)
    _, warnings = metrics.compare_runs([read_run(tmp_path)])
    assert ["fell by 37%" in warning for warning in warnings if "had not converged" in warning] == [True] * warned


def test_every_number_of_a_run_is_computed_from_its_files(tmp_path: Path) -> None:
    summary = summarise_run(read_run(attacked_run(tmp_path / "run")))
    assert (summary.ranks, summary.byzantine, summary.missing, summary.rounds, summary.reached) == (4, 1, 0, 10, 10)
    assert (summary.algorithm, summary.screen) == ("diffusion:step_size=0.5", "nnm:f=1+trimmed-mean:b=1")
    assert (summary.attack, summary.metric) == ("sign-flip:scale=3.0", "test_error")
    assert summary.error == pytest.approx(0.3)
    assert (summary.worst, summary.worst_rank) == (0.6, 2)
    assert summary.loss == pytest.approx(0.6)
    assert summary.disagreement == pytest.approx(sqrt((9 + 16 + 9 + 0 + 16 + 0) / 6))
    assert summary.consensus_error == pytest.approx(sqrt(2 / 3))  # models 0, 1, 2 around their mean 1
    assert summary.trust_honest == pytest.approx(0.5)
    assert summary.trust_byzantine == pytest.approx(0.25)
    assert (summary.rejected, summary.bytes_per_rank, summary.bytes_per_link) == (6, 480, 16)
    assert summary.seconds == 9.0
    assert (summary.baseline, summary.gain, summary.improved, summary.worsened) == (None, None, None, None)
    series = summary.series
    assert series.rounds == (0, 5, 10)
    assert series.error == pytest.approx((0.9, 0.4, 0.3))
    assert series.loss == pytest.approx((1.8, 0.8, 0.6))
    assert isnan(series.disagreement[0])
    assert series.disagreement[1:] == pytest.approx((1.0, sqrt(50 / 6)))
    plain = json.loads(json.dumps(summary.to_dict(), allow_nan=False))
    assert set(plain) == {field.name for field in fields(RunReport)}
    assert plain["series"]["disagreement"][0] is None


def test_the_files_of_a_byzantine_rank_change_no_result(tmp_path: Path) -> None:
    before = summarise_run(read_run(attacked_run(tmp_path / "run"))).to_dict()
    events = [start(3, [0, 1, 2]), evaluation(10, 77.0, [1, 1, 1], [0.0] * 3, rejected=5), end(9.0)]
    write_rank(tmp_path / "run", 3, events, [-5.0, 3.0])
    after = summarise_run(read_run(tmp_path / "run")).to_dict()
    assert before["outcomes"].pop()["byzantine"]
    assert after["outcomes"].pop()["byzantine"]
    assert before == after


# comparison with the local baseline


def test_gains_are_over_ranks_that_are_honest_in_both_runs(tmp_path: Path) -> None:
    runs = [read_run(baseline_run(tmp_path / "baseline")), read_run(attacked_run(tmp_path / "run"))]
    (baseline, summary), warnings = compare(runs)
    assert warnings == []
    assert baseline.gain is None
    assert summary.baseline == "baseline"
    assert [outcome.gain for outcome in summary.outcomes] == [pytest.approx(0.3), 0.0, pytest.approx(-0.3), None]
    assert summary.gain == pytest.approx(0.0)
    assert (summary.improved, summary.worsened) == (1, 1)  # rank 1 is as before


def test_runs_with_the_same_test_rows_are_scored_on_the_same_ranks(tmp_path: Path) -> None:
    """The Byzantine rank has the hardest task, with the error 0.9."""
    folders = [baseline_run(tmp_path / "alone"), attacked_run(tmp_path / "run"), baseline_run(tmp_path / "far", seed=1)]
    (alone, attacked, other_seed), _ = compare([*map(read_run, folders)])
    assert (alone.error, alone.series.error[-1], alone.worst) == pytest.approx((0.3, 0.3, 0.4))
    assert alone.error - attacked.error == pytest.approx(attacked.gain)
    assert [outcome.error for outcome in alone.outcomes if outcome.left_out] == [0.9]
    assert other_seed.error == pytest.approx(0.45)


def test_a_dead_rank_is_scored_in_no_run(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    write_rank(folder, 0, [start(0, [1, 2, 3]), evaluation(5, 0.1, [1, 1, 1], [1.0] * 3)])
    (alone, _), _ = compare([read_run(baseline_run(tmp_path / "alone")), read_run(folder)])
    assert alone.error == pytest.approx(0.25)


def test_runs_without_a_common_honest_rank_are_not_comparable(tmp_path: Path) -> None:
    folders = [baseline_run(tmp_path / str(rank), byzantine=[{"ranks": [rank, rank + 1]}]) for rank in (0, 2)]
    summaries, (warning,) = compare([*map(read_run, folders)])
    assert "share no honest rank" in warning
    assert [summary.error for summary in summaries] == pytest.approx([0.6, 0.3])


def test_a_diverged_rank_is_the_worst(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    write_rank(folder, 0, [start(0, [1, 2, 3]), evaluation(10, None, [1, 1, 1], [1.0] * 3), end()], [0.0, 0.0])
    (_, summary), _ = compare([read_run(baseline_run(tmp_path / "baseline")), read_run(folder)])
    assert (summary.improved, summary.worsened, summary.worst_rank) == (0, 2, 0)
    assert (summary.to_dict()["error"], summary.to_dict()["worst"]) == (None, None)


def test_the_baseline_is_the_one_on_the_same_data(tmp_path: Path) -> None:
    other = read_run(baseline_run(tmp_path / "other", (9.0, 9.0, 9.0, 9.0), seed=1, test=0.2))
    same, run = read_run(baseline_run(tmp_path / "same")), read_run(attacked_run(tmp_path / "run"))
    summaries, warnings = compare([other, same, run])
    assert (summaries[2].baseline, summaries[2].gain, warnings) == ("same", pytest.approx(0.0), [])
    _, (warning,) = compare([other, run])
    assert "differ in test, seed" in warning


def test_the_rows_that_a_screen_holds_out_change_no_test_row_and_cost_a_note(tmp_path: Path) -> None:
    """The first run has no equal baseline; ``held_out`` leaves the division into training and test rows as it is."""
    changes = [{}, {"held_out": 0.3}, {"held_out": 0.3}, {"seed": 1}, {"seed": 2}, {"test": 0.2, "held_out": 0.1}]
    runs = [read_run(baseline_run(tmp_path / "local"))]
    for number, change in enumerate(changes):
        write_config(attacked_run(tmp_path / str(number)), **{"name": f"run {number}", **change})
        runs.append(read_run(tmp_path / str(number)))
    summaries, warnings = compare(runs[:4])
    assert warnings == []
    assert describe_held_out_rows(summaries).startswith("training rows held out: 30 % in run 1 and run 2.")
    assert describe_held_out_rows(summaries[:2]) == ""
    summaries, (warning,) = compare(runs)
    assert warning.startswith("run 3, run 4, run 5 and baseline differ in test, seed: ")
    datasets = [plan(parse_config({"data": "synthetic", "held_out": share})).dataset(0) for share in (0.0, 0.3)]
    assert len(datasets[0].x) > len(datasets[1].x)
    assert np.array_equal(datasets[0].test_y, datasets[1].test_y)


def test_runs_of_the_same_name_have_the_names_of_their_folders(tmp_path: Path) -> None:
    folders = [attacked_run(tmp_path / "a" / "x"), attacked_run(tmp_path / "y"), baseline_run(tmp_path / "z")]
    summaries, _ = compare([read_run(folder) for folder in folders])
    assert [summary.name for summary in summaries] == ["x", "y", "baseline"]


# runs without some of the numbers


def test_a_run_without_messages_has_neither_trust_nor_disagreement(tmp_path: Path) -> None:
    summary = summarise_run(read_run(baseline_run(tmp_path / "baseline")))
    assert (summary.trust_honest, summary.trust_byzantine, summary.disagreement) == (None, None, None)
    assert (summary.bytes_per_rank, summary.bytes_per_link, summary.consensus_error) == (0, 0, 0)


def test_absent_messages_are_in_no_disagreement(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    absent = evaluation(10, 0.1, [0, 1, 1], [1e9, 4.0, 99.0], age=[-1, 0, 0])
    write_rank(folder, 0, [start(0, [1, 2, 3]), absent, end()], [0.0, 0.0])
    assert summarise_run(read_run(folder)).disagreement == pytest.approx(sqrt((16 + 9 + 0 + 16 + 0) / 5))


@pytest.mark.parametrize(("metrics", "error"), [({"test_rmse": 3.5, "test_r2": 0.1}, 3.5), ({}, None)])
def test_the_error_is_the_first_known_metric(tmp_path: Path, metrics: dict[str, float], error: float | None) -> None:
    write_config(tmp_path, ranks=1)
    event = {**evaluation(1, 0.0, [], [], loss=1.25), **metrics}
    del event["test_error"]
    write_rank(tmp_path, 0, [start(0, []), event])
    summary = summarise_run(read_run(tmp_path))
    assert (summary.metric, summary.error, summary.worst) == (next(iter(metrics), ""), error, error)
    assert summary.loss == 1.25


# missing and incomplete files


def test_incomplete_lines_are_ignored_with_a_warning(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    before = summarise_run(read_run(folder)).to_dict()
    with (folder / "rank-0000.jsonl").open("ab") as file:
        file.write(b'\xff\xfe\x00\n17\n["event"]\n{"round": 3}\n{"event": "round", "round": 15, "lo')
    run = read_run(folder)
    assert summarise_run(run).to_dict() == before
    assert "rank-0000.jsonl, rank 0: 5 incomplete lines" in run.warnings[0]


def test_missing_ranks_are_named_and_left_out(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    (folder / "rank-0002.jsonl").unlink()
    (folder / "rank-0003.jsonl").unlink()
    run = read_run(folder)
    summary = summarise_run(run)
    assert "no file of ranks 2, 3" in run.warnings[0]
    assert (summary.missing, summary.ranks, summary.byzantine) == (2, 4, 1)  # config.toml names rank 3
    assert summary.error == pytest.approx(0.15)


@pytest.mark.parametrize("first", ["", '{"event": "start", "rank": 1}', '{"event": "start", "sour'])
def test_a_rank_without_a_readable_first_line_is_left_out(tmp_path: Path, first: str) -> None:
    folder = attacked_run(tmp_path / "run")
    (folder / "rank-0001.jsonl").write_text(first)
    run = read_run(folder)
    assert [rank.rank for rank in run.ranks] == [0, 2, 3]
    assert any("first line of rank 1 cannot be read" in warning for warning in run.warnings)


def test_an_incomplete_model_is_missing_in_the_consensus_error_only(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    path = folder / "rank-0002.npz"
    path.write_bytes(path.read_bytes()[:100])
    run = read_run(folder)
    assert summarise_run(run).consensus_error == pytest.approx(0.5)  # models 0 and 1
    assert any("final model of rank 2" in warning for warning in run.warnings)


def test_failed_ranks_are_in_no_mean_and_in_one_warning(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    failure = {"event": "failed", "error": "Diverged: x"}
    write_rank(folder, 2, [start(2, [0, 1, 3]), evaluation(5, 0.5, [1, 1, 1], [1.0] * 3), failure])
    run = read_run(folder)
    summary = summarise_run(run)
    assert (summary.reached, summary.error) == (5, pytest.approx((0.1 + 0.2) / 2))
    assert [outcome.dead for outcome in summary.outcomes] == [False, False, True, False]
    assert summary.series.error == pytest.approx((0.9, 0.25, 0.15))
    assert "rank 2 (p2) did not finish; the means are over the other ranks" in run.warnings[-1]
    assert any("rank 2 failed" in warning and "Diverged: x" in warning for warning in run.warnings)
    write_config(tmp_path / "many", ranks=30)
    for rank in range(30):
        write_rank(tmp_path / "many", rank, [start(rank, []), failure])
    (warning,) = read_run(tmp_path / "many").warnings
    assert "22 more" in warning


def test_a_rank_that_could_not_write_is_named(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    write_rank(folder, 2, [start(2, [0, 1, 3]), evaluation(5, 0.5, [1, 1, 1], [1.0] * 3)])
    (folder / name_unwritten_marker(2)).touch()
    assert f"{folder}: rank 2 ('p2') could not write its model." in compare([read_run(folder)])[1]


def test_a_run_that_has_failed_is_no_baseline(tmp_path: Path) -> None:
    folder = baseline_run(tmp_path / "baseline")
    for rank in range(4):
        failure = {"event": "failed", "error": "ValueError"}
        write_rank(folder, rank, [start(rank, [], byzantine=False), evaluation(0, 9.0, [], []), failure])
    (_, summary), _ = compare([read_run(folder), read_run(attacked_run(tmp_path / "run"))])
    assert (summary.baseline, summary.gain) == (None, None)


def test_without_a_configuration_the_ranks_name_the_byzantine_ones(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    (folder / "config.toml").write_text("name = ")
    run = read_run(folder)
    assert "config.toml is missing or incomplete" in run.warnings[0]
    assert summarise_run(run).error == pytest.approx(0.3)
    _, warnings = compare([read_run(baseline_run(tmp_path / "baseline")), run])
    assert warnings == list(run.warnings)  # unknown settings are no difference


def test_a_folder_without_a_run_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ResultsError, match="is not a run folder"):
        read_run(tmp_path / "nowhere")
    with pytest.raises(ResultsError, match="has no events of any rank"):
        read_run(tmp_path)


def test_traces_checkpoints_and_repeated_evaluations_change_nothing(tmp_path: Path) -> None:
    folder = attacked_run(tmp_path / "run")
    before = summarise_run(read_run(folder)).to_dict()
    (folder / "rank-0009.trace.jsonl").write_text("{}")
    (folder / "rank-0009.ckpt-000005.npz").write_text("")
    lines = (folder / "rank-0000.jsonl").read_text().splitlines()
    (folder / "rank-0000.jsonl").write_text("\n".join([*lines[:3], *lines[2:]]) + "\n")
    assert summarise_run(read_run(folder)).to_dict() == before


def test_the_files_of_earlier_versions_can_still_be_read() -> None:
    """The run has two honest ranks next to an attacker that sends NaN, which its files call garbage."""
    folder = Path(__file__).parents[1] / "releases" / "earlier_run"
    run = read_run(folder)
    summary = summarise_run(run)
    assert run.warnings == ()
    assert summary.message_status is not None
    assert summary.message_status.honest == {"kept": 4}
    assert summary.message_status.byzantine == {"rejected: invalid": 4}
    assert summary.rejected == 4
    assert summary.consensus_error is not None
    assert read_rank_states(folder)[0].rejected == 2
