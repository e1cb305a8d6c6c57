"""The command by which a contributor adds a screen or an attack to the leaderboard."""

import pytest

from dmtl.study.leaderboard import SCREENS, SEEDS, SETTINGS, Screens
from tests.support.leaderboard import complete_board


def test_missing_cells_are_computed_and_the_others_are_kept(tmp_path):
    expected = SCREENS.read_published_errors() | {("median", "schools", "none"): (7.0, 8.0, 9.0)}
    stored = expected | {("removed", "schools", "none"): (1.0, 1.0, 1.0)}
    missing = ("huber:tau=0.018", "schools", "sybil")
    del stored[missing]
    board = Screens(SETTINGS, SEEDS, tmp_path / "board.csv")
    board.write(stored, board.file)
    complete_board(board, tmp_path / "runs", jobs=1)
    assert board.read_published_errors() == expected | {missing: pytest.approx(expected[missing], abs=2e-4)}
