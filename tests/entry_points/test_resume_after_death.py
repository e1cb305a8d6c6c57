"""A run that is resumed after a rank has died: no survivor loses its newer state."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from dmtl.formats._run_files import format_loss_marker_name
from dmtl.formats.host_files import find_last_run_number
from dmtl.results.scores.formatting import format_number
from dmtl.results.storage.checkpoints import Saved
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.verdict.ending import read_ending
from tests.support.commands import dmtl
from tests.support.runs import final, unpacked

RUN = ("run", "-q", "--data", "synthetic:rows=20,features=3", "--ranks", "4", "--checkpoint-every", "10")


def saved_in(folder: Path, rounds: list[list[int]], *flags: str) -> Path:
    """Return the folder of a run of 600 rounds in which each rank has saved these rounds."""
    folder.mkdir()
    for round in sorted({round for own in rounds for round in own}):
        other = folder.with_name(f"until-{round}")
        assert dmtl(*RUN, *flags, "--rounds", str(round), "--out", str(other)).code == 0
        for rank in (rank for rank, own in enumerate(rounds) if round in own):
            state = unpacked(other) / f"rank-{rank:04d}.npz"
            (folder / f"rank-{rank:04d}.ckpt-{round:06d}.npz").write_bytes(state.read_bytes())
    (folder / "config.toml").write_text(
        (other / "config.toml").read_text().replace(f"rounds = {round}\n", "rounds = 600\n")
    )
    return folder


@pytest.mark.mpi
@pytest.mark.parametrize("secret", ["", "s" * 32])
def test_private_ranks_begin_again_only_if_they_repeat_their_noise(mpirun, tmp_path, monkeypatch, secret):
    monkeypatch.setenv("DMTL_SITE_SECRET", secret)
    method = "private-coordinate-descent:epsilon=0.5,step_size=0.1"
    folder = saved_in(tmp_path / "out", [[30], [20], [30], [30]], "--algorithm", method)
    done = mpirun(4, "-m", "dmtl", "run", "--resume", str(folder))
    assert done.returncode == (0 if secret else 5), done.stderr
    assert ("so all begin again" in done.stderr) == bool(secret)
    assert ("cannot start again" in done.stderr) == (not secret)


def test_a_survivor_whose_only_state_is_later_than_that_of_most_keeps_it(tmp_path):
    folder = saved_in(tmp_path / "out", [[10], [10], [30], [20]], "--algorithm", "local")
    done = dmtl("run", "--resume", str(folder), "--rounds", "600", "--force")
    assert "rank 2 from its own round 30, rank 3 from its own round 20" in done.stderr
    for rank, rounds in ((0, 600), (2, 620), (3, 610)):
        assert dmtl(*RUN, "--algorithm", "local", "--rounds", str(rounds), "--out", str(tmp_path / str(rank))).code == 0
        assert np.array_equal(final(folder, rank)["model.x"], final(tmp_path / str(rank), rank)["model.x"])


@pytest.mark.parametrize(("lost", "first"), [(True, 90), (False, 10)], ids=["a death", "damaged files"])
def test_survivors_do_not_go_back_to_the_last_checkpoint_of_the_dead(tmp_path, lost, first):
    folder = saved_in(tmp_path / "out", [[10, 90], [10], [10, 90], [10, 90]], "--algorithm", "nids")
    if lost:
        (folder / format_loss_marker_name(0)).touch()
    done = dmtl("run", "--resume", str(folder))
    assert done.code == 0, done.stderr
    assert f"goes on from round {first}\n" in done.stderr
    assert ("all ranks started 'nids' again" in done.stderr) == lost
    assert dmtl(*RUN, "--algorithm", "nids", "--rounds", "600", "--out", str(tmp_path / "calm")).code == 0
    for rank in range(4):
        assert np.allclose(final(folder, rank)["model.x"], final(tmp_path / "calm", rank)["model.x"], atol=1e-6)


def test_states_of_different_rounds_are_refused_where_ranks_cannot_start_again(tmp_path):
    flags = ("--algorithm", "gradient-tracking", "--compress", "bfloat16")
    folder = saved_in(tmp_path / "out", [[30], [10], [30], [30]], *flags)
    (folder / format_loss_marker_name(0)).touch()
    done = dmtl("run", "--resume", str(folder))
    assert done.code == 5
    assert "no round was saved by all ranks, and 'gradient-tracking' needs" in done.stderr
    assert [Saved(folder).list_rounds(rank) for rank in range(4)] == [[30], [10], [30], [30]]
    assert dmtl("run", "--resume", str(folder), "--force").code == 0


def test_the_closing_line_leaves_out_the_last_evaluation_of_a_dead_rank(tmp_path):
    assert dmtl(*RUN, "--rounds", "20", "--out", str(tmp_path)).code == 0
    (unpacked(tmp_path) / "rank-0002.npz").unlink()
    (tmp_path / format_loss_marker_name(find_last_run_number(tmp_path))).touch()
    log_file = tmp_path / "rank-0002.jsonl"
    log_file.write_text("".join(line for line in log_file.read_text().splitlines(True) if '"event": "end"' not in line))
    errors = [read_events(log)[0][-2]["test_rmse"] for rank, log in read_rank_logs(tmp_path).items() if rank != 2]
    assert read_ending(tmp_path, 4, ()).error == f"mean test RMSE of 3 of 4 ranks: {format_number(sum(errors) / 3)}"
