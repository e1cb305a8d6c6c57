"""Runs are scored on the same tasks, even where these have other ranks."""

from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.metrics import score_same_ranks
from tests.support.runs import end, evaluation, start, write_config, write_rank


def test_the_task_of_a_byzantine_rank_is_left_out_wherever_it_is(tmp_path):
    for labels, byzantine in (("abc", [{"ranks": [0]}]), ("bca", [])):
        folder = tmp_path / labels
        folder.mkdir()
        for rank, label in enumerate(labels):
            write_rank(folder, rank, [start(rank, []) | {"label": label}, evaluation(10, 0.1, [], []), end()])
        write_config(folder, ranks=3, rank_order="nodes", byzantine=byzantine)
    runs, _ = score_same_ranks([read_run(tmp_path / "abc"), read_run(tmp_path / "bca")])
    assert [run.unscored for run in runs] == [set(), {2}]
