"""Checkpoints of a loop of one's own: equal bits, any crash, and no fresh start in silence."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import sys
import warnings
from pathlib import Path

import numpy as np
import pytest

import dmtl
from tests.peer import resumable
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.filterwarnings("ignore:beyond the guarantee")

ROOT = Path(__file__).parents[2]


def run(out, end, ranks=3, **settings):
    """Return the steps from which the ranks went on, and their models."""
    return tuple(zip(*dmtl.spawn(lambda: resumable.train(out, end, **settings), ranks=ranks), strict=True))


def files(out, rank):
    return sorted((out / f"saved-rank-{rank:04d}").iterdir())


def check_as_if_never_killed(out, starts):
    """All ranks of a start went on from one step, no start from an earlier one, and the end has the same bits."""
    assert all(len(set(steps)) == 1 for steps in starts), starts
    steps = [int(steps[0]) for steps in starts]
    assert steps == sorted(steps)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* starts afresh")
        (first, *_), models = run(out, -3)
    assert first >= steps[-1]
    assert models == run(out.with_name("straight"), first + 3)[1]
    assert [len(files(out, rank)) for rank in range(3)] == [2, 2, 2]


def test_a_hundred_kills_at_random_moments_change_no_bit(tmp_path):
    command = [sys.executable, "-m", resumable.__name__, tmp_path / "run", "100"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    starts = [line.split() for line in done.stdout.splitlines()]
    assert len(starts) == 100
    check_as_if_never_killed(tmp_path / "run", starts)


@pytest.mark.mpi
@pytest.mark.parametrize("kills", [6, pytest.param(100, marks=[pytest.mark.slow, pytest.mark.timeout(3000)])])
def test_mpi_ranks_that_are_killed_at_random_moments_change_no_bit(mpirun, tmp_path, kills):
    jobs = [mpirun(3, resumable.__file__, str(tmp_path / "run")) for _ in range(kills)]
    assert not [job.stderr for job in jobs if "dmtl: " in job.stderr or "Traceback" in job.stderr]
    starts = [[word for word in job.stdout.partition("-")[0].split() if word.isdecimal()] for job in jobs]
    check_as_if_never_killed(tmp_path / "run", [steps for steps in starts if steps])


DEATH = """
import os, sys, numpy as np, dmtl
w = np.zeros(1)
with dmtl.join(topology="complete", out=sys.argv[1], on_failure="continue") as peer:
    for epoch in range(8):
        if (peer.rank, epoch) in ((2, 2), (3, 0)):
            peer.average(w)
            os.kill(os.getpid(), 9)
        peer.average(w)
        peer.save(own=np.array([epoch + 1]), epoch=epoch + 1, seed=peer.rank)
"""


@pytest.mark.mpi
def test_ranks_that_died_go_on_from_their_own_states_at_the_step_of_the_others(mpirun, ulfm, tmp_path):
    def again():
        with dmtl.join(topology="complete", out=str(tmp_path)) as peer:
            own = np.zeros(1)
            kept = peer.restore(own=own), own[0]
            peer.average(own)
        return kept

    mpirun(4, "-c", DEATH, str(tmp_path), launcher=ulfm)
    with pytest.warns(UserWarning, match="goes on from step 8, which ranks 2, 3 did not save"):
        kept = dmtl.spawn(again, ranks=4)
    assert kept == [({"epoch": 8, "seed": rank}, saved) for rank, saved in enumerate((8, 8, 2))] + [({"epoch": 8}, 0)]


@pytest.mark.parametrize(
    "settings",
    [{}, {"compressor": "top-k:share=0.2"}, {"link": "drop=0.3,age=2"}, {"method": "auto", "screen": None}],
    ids=lambda settings: "-".join(settings),
)
def test_a_resumed_run_has_the_bits_of_one_that_never_stopped(tmp_path, settings):
    for end in (3, 3, 4):
        run(tmp_path / "cut", end, **settings)
    assert run(tmp_path / "cut", 7, **settings) == ((4,) * 3, run(tmp_path / "whole", 7, **settings)[1])


@pytest.mark.parametrize("method", ["average", "auto", "local-gossip:overlap=true"])
def test_dropout_shuffling_skipped_steps_and_uneven_sites_resume_with_equal_bits(tmp_path, method):
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

    def train(out, stop):
        torch.manual_seed(0)
        model = torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.BatchNorm1d(4), torch.nn.Dropout())
        with dmtl.join(topology="complete", method=method, out=str(out)) as peer:
            x = torch.randn(28 + 8 * peer.rank, 3) + peer.rank
            optimizer = peer.optimizer(torch.optim.AdamW(model.parameters(), 0.05), every=3, model=model)
            parts = {
                "model": model,
                "optimizer": optimizer,
                "rate": torch.optim.lr_scheduler.MultiStepLR(optimizer, [3]),
            }
            for epoch in range(peer.restore(**parts).get("epoch", 0), stop):
                for step, batch in enumerate(torch.utils.data.DataLoader(x, 4, shuffle=True)):
                    optimizer.zero_grad()
                    (model(batch) - 1).square().mean().backward()
                    if (peer.rank, step) != (1, 2):
                        optimizer.step()
                parts["rate"].step()
                peer.save(**parts, epoch=epoch + 1)
        return [tensor.tolist() for tensor in model.state_dict().values()]

    dmtl.spawn(lambda: train(tmp_path / "cut", 2), ranks=3)
    assert dmtl.spawn(lambda: train(tmp_path / "cut", 4), 3) == dmtl.spawn(lambda: train(tmp_path / "whole", 4), 3)


def test_checkpoints_of_different_starts_are_never_mixed(tmp_path):
    run(tmp_path, 3)
    files(tmp_path, 1)[-1].unlink()
    assert run(tmp_path, 3, seed=1)[0] == (2, 2, 2)
    files(tmp_path, 0)[-1].unlink()  # now each rank has a step 3
    assert run(tmp_path, 3, seed=1)[0] == (2, 2, 2)


def test_a_damaged_file_is_named_and_the_step_before_it_is_taken(tmp_path):
    whole = run(tmp_path, 3)[1]
    path = files(tmp_path, 1)[-1]
    path.write_bytes(path.read_bytes()[:100] + b"rot" + path.read_bytes()[103:])
    with pytest.warns(UserWarning, match=f"{path} is no checkpoint, or damaged.* from step 2"):
        assert run(tmp_path, 3) == ((2, 2, 2), whole)


def test_checkpoints_that_cannot_be_used_are_an_error_and_stay(tmp_path):
    run(tmp_path, 3)
    with pytest.raises(dmtl.ResultsError, match=r"are of 3 ranks, not of 4\. Start 3"):
        run(tmp_path, 4, ranks=4)
    for path in files(tmp_path, 1):
        path.write_bytes(b"")
    with pytest.raises(dmtl.ResultsError, match="Its rank has no other one"):
        run(tmp_path, 4)
    shutil.rmtree(tmp_path / "saved-rank-0001")
    with pytest.raises(dmtl.ResultsError, match=r"rank 1 cannot go on from step 3.* copy that of another rank"):
        run(tmp_path, 4)
    shutil.copytree(tmp_path / "saved-rank-0000", tmp_path / "saved-rank-0001")
    assert run(tmp_path, 4)[0] == (3, 3, 3)


def test_a_start_without_mpirun_says_so_and_leaves_the_checkpoints_of_the_network(tmp_path):
    run(tmp_path, 3)
    with pytest.warns(UserWarning, match="checkpoints of 3 ranks. Only the first 1"):
        assert run(tmp_path, 9, ranks=1)[0] == (3,)
    with pytest.warns(UserWarning, match="a later checkpoint of 1 ranks"):
        assert run(tmp_path, 4)[0] == (3, 3, 3)


def test_starts_that_save_once_each_keep_two_files(tmp_path):
    for end in range(1, 5):
        run(tmp_path, end)
    assert [path.name for path in files(tmp_path, 2)] == ["step-000000003.3-3.zip", "step-000000004.4-4.zip"]


def test_a_crash_before_all_have_saved_starts_afresh_and_says_so(tmp_path):
    whole = run(tmp_path, 1)
    files(tmp_path, 1)[0].unlink()
    with pytest.warns(UserWarning, match="starts afresh"):
        assert run(tmp_path, 1) == whole
    assert run(tmp_path, 2)[0] == (1, 1, 1)


def test_a_loop_may_save_before_it_exchanges_and_often_in_between(tmp_path):
    def train():
        w = np.zeros(1)
        with dmtl.join(out=str(tmp_path)) as peer:
            first = peer.restore(w=w).get("step", 0)
            for step in range(first, first + 12):
                peer.save(w=w, step=step)
                assert len(files(tmp_path, peer.rank)) <= 5
                if step % 6 == 5:
                    peer.average(w)
        return first

    assert [dmtl.spawn(train, ranks=2) for _ in range(2)] == [[0, 0], [11, 11]]


def test_older_files_go_only_after_the_new_one_and_its_name_are_on_the_disk(tmp_path, monkeypatch):
    peer, events, unlink = dmtl.join(out=str(tmp_path)), [], Path.unlink
    peer.save(step=1), peer.save(step=2)
    monkeypatch.setattr(
        os, "fsync", lambda file: events.append("folder" if stat.S_ISDIR(os.fstat(file).st_mode) else "file")
    )
    monkeypatch.setattr(Path, "unlink", lambda path, **_: path.exists() and (events.append(path.name), unlink(path)))
    peer.save(step=3)
    assert events[-3:] == ["file", "folder", "step-000000001.1-1.zip"]
    peer.close()


@pytest.mark.parametrize("more", [{}, {"dmtl.format": 3}], ids=len)
def test_files_of_earlier_releases_restore_also_after_a_death(tmp_path, more):
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")

    def train():
        w = np.zeros(1)
        with dmtl.join(out=str(tmp_path)) as peer:
            restored = peer.restore(w=w), w[0], peer.averages
            for _ in range(2):
                peer.average(w)
                peer.save(w=w)
        return restored

    for rank, averages in ((0, 9), (0, 10), (1, 9), (1, 10), (2, 2), (2, 3)):
        (folder := tmp_path / f"saved-{averages:09d}").mkdir(exist_ok=True)
        torch.save({"w": torch.tensor([averages]), "epoch": averages, **more}, folder / f"rank-{rank:04d}.pt")
    with pytest.warns(UserWarning, match="an earlier release"), pytest.warns(UserWarning, match="rank 2 did not save"):
        assert dmtl.spawn(train, ranks=3) == [({"epoch": 10}, w, 10) for w in (10, 10, 3)]
    assert not [*tmp_path.glob("saved-0*")]


def test_a_loop_that_saves_without_restoring_leaves_earlier_checkpoints_unless_it_may_overwrite(tmp_path):
    def save_thrice(**settings):
        with dmtl.join(out=str(tmp_path), **settings) as peer:
            for step in range(3):
                peer.save(step=step)

    save_thrice()
    earlier_files = files(tmp_path, 0)
    with pytest.raises(dmtl.ConfigError, match=r"Call peer\.restore first"):
        save_thrice()
    assert files(tmp_path, 0) == earlier_files
    save_thrice(overwrite=True)
    assert not {*files(tmp_path, 0)} & {*earlier_files}
