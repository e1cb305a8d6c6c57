"""The board of methods: its sets, its figure, and that its stored errors are those of today's code."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.algorithms._alone import fit_baseline_models
from dmtl.core.errors import ConfigError
from dmtl.study.board import NONE, Board
from dmtl.study.kept import ALONE, BLIND, CENTRAL, KEPT, build_linear_task, compute_test_error, measure_errors
from dmtl.study.related import load_related_tasks, load_rows
from tests.support.commands import dmtl
from tests.support.published import TASK, fill_cache


def test_the_server_keeps_all_of_its_gain_and_learning_alone_nothing():
    errors = Board.read_published_errors(KEPT)
    np.testing.assert_allclose(
        KEPT.compute_scores(errors, (CENTRAL, "exam", NONE)), 1
    )  # on every seed, so without spread
    assert np.mean(KEPT.compute_scores(errors, (ALONE, "exam", NONE))) == 0


def test_stored_errors_are_measured_again():
    errors, seed = Board.read_published_errors(KEPT), KEPT.seeds[0]
    tasks = [build_linear_task(data) for data in load_related_tasks("groups", seed)]
    assert compute_test_error(tasks, fit_baseline_models(tasks)) == pytest.approx(
        errors[ALONE, "groups", NONE][0], abs=1e-4
    )
    places = [("auto", "groups", NONE), ("auto", "groups", "sign-flip")]
    places += [("network-lasso", "groups", "label-flip")]
    (found,) = measure_errors(places, [seed], "", 1)
    for place in places:
        assert found[place][0] == pytest.approx(errors[place][0], rel=0.01)


def test_the_default_defence_keeps_a_gain_and_a_named_screen_its_stored_error():
    cells = [(f"laplacian/{screen}", "groups", "sign-flip") for screen in ("auto", "gate-cap-anchor")]
    (errors,) = measure_errors(cells, KEPT.seeds[:1], "", 1)
    assert errors[cells[0]][0] < KEPT.read_reference_errors("groups")[ALONE][0]
    assert errors[cells[1]][0] == pytest.approx(KEPT.read_published_errors()[cells[1]][0], rel=0.01)


def test_the_board_has_every_method_under_every_attack_and_begins_with_auto():
    board = KEPT.select_data_sets(files=True)
    errors = board.read_published_errors()
    rows = {row for row, _, _ in errors}
    assert set(errors) == {(row, name, attack) for row in rows for name in board.settings for attack in (NONE, *BLIND)}
    done = dmtl("leaderboard", "--tasks")
    assert done.code == 0
    assert next(line for line in done.stdout.splitlines() if line.split()[:1] == ["1"]).split()[1] == "auto"


def test_a_real_set_is_read_from_its_file_and_a_missing_one_is_named(tmp_path):
    with pytest.raises(ConfigError, match=r"landmine\.npz cannot be read.*--data"):
        load_related_tasks("landmine", 0, str(tmp_path))
    (tmp_path / "landmine").mkdir()
    x = np.arange(25.0 * 70).reshape(-1, 1)
    np.savez(tmp_path / "landmine" / "landmine.npz", X=x, y=np.arange(len(x)) % 2, task=np.arange(len(x)) // 70)
    tasks = load_related_tasks("landmine", 0, str(tmp_path))
    assert [(len(data.y), len(data.test_y)) for data in tasks] == [(60, 10)] * 20
    assert len(np.unique(np.concatenate([part for data in tasks for part in (data.x, data.test_x)]))) == 20 * 70


def test_the_board_of_methods_takes_the_sets_that_have_been_fetched(tmp_path, monkeypatch):
    assert "school" not in KEPT.select_data_sets(files=False).settings
    x, y = fill_cache(monkeypatch, tmp_path, "school")
    assert "school" in KEPT.select_data_sets(files=False).settings
    for found, expected in zip(load_rows("school", ""), (x[:, :27], y, TASK), strict=True):
        np.testing.assert_array_equal(found, expected)
