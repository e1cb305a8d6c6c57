"""Run folders written by hand, whose results are known."""

from __future__ import annotations

import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import tomli_w

from dmtl.results.scores.summary import Outcome, RunReport, Series
from dmtl.results.storage.files import read_arrays
from dmtl.results.storage.unpack import unpack
from tests.support.shortcuts import find_run_members

CONFIG: dict[str, Any] = {
    "name": "small",
    "data": {"name": "watch"},
    "algorithm": {"name": "diffusion", "step_size": 0.5},
    "screen": [{"name": "nnm", "f": 1}, {"name": "trimmed-mean", "b": 1}],
    "rounds": 10,
    "eval_every": 5,
    "seed": 0,
    "ranks": 4,
    "test": 0.5,
}
ATTACK = {"byzantine": [{"count": 0, "ranks": [3], "attack": {"name": "sign-flip", "scale": 3.0}}]}


def start(rank: int, others: list[int], **changes: Any) -> dict[str, Any]:
    """The first event of a rank; rank 3 is Byzantine."""
    event = {"event": "start", "rank": rank, "label": f"p{rank}", "byzantine": rank == 3, "sources": others}
    return {**event, "targets": others, "message": [1, 2], "host": "h", **changes}


def evaluation(round: int, error: float | None, trust: list[float], distance: list[float], **changes: Any) -> Any:
    event = {"event": "round", "round": round, "loss": 2 * (error or 0), "test_error": error, "trust": trust}
    rest = {"age": [0] * len(trust), "rejected": 1, "distance": distance, "bytes": 48 * round, "seconds": round / 10}
    return {**event, **rest, **changes}


def end(seconds: float = 1.0) -> dict[str, Any]:
    return {"event": "end", "round": 10, "seconds": seconds}


def write_rank(folder: Path, rank: int, events: list[Any], model: list[float] | None = None) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"rank-{rank:04d}.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events))
    if model is not None:
        np.savez(folder / f"rank-{rank:04d}.npz", **{"model.x": np.array(model)})


def write_config(folder: Path, **changes: Any) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.toml").write_text(tomli_w.dumps({**CONFIG, **changes}))


def final(folder: Path, rank: int) -> dict[str, Any]:
    """The arrays of a rank's final state."""
    return read_arrays(find_run_members(folder)[f"rank-{rank:04d}.npz"])


def check_equal(folder: Path, other: Path, ranks: int) -> None:
    """The final states of two runs have the same bits."""
    for rank in range(ranks):
        ours, theirs = final(folder, rank), final(other, rank)
        assert ours.keys() == theirs.keys()
        assert all(ours[key].tobytes() == theirs[key].tobytes() for key in ours if key != "origin.run")


def unpacked(folder: Path) -> Path:
    """The run with files for each rank, as earlier versions wrote them; it can be read and resumed like any other."""
    with tempfile.TemporaryDirectory() as out:  # No command may replace the files that some ranks already have.
        for path in unpack(folder, Path(out)):
            shutil.copy(path, folder)
    for path in (*folder.glob("*.*.jsonl"), *folder.glob("*.tar")):
        path.unlink()
    return folder


def neighbours(rank: int, ranks: int = 4) -> list[int]:
    """All other ranks."""
    return [other for other in range(ranks) if other != rank]


def attacked_run(folder: Path) -> Path:
    """Four connected ranks, of which rank 3 is Byzantine: errors .1 .2 .6, trust .5 in honest ranks and .25 in it."""
    write_config(folder, **ATTACK)
    distances = {0: [3.0, 4.0, 99.0], 1: [3.0, 0.0, 99.0], 2: [4.0, 0.0, 99.0]}
    for rank, error in enumerate((0.1, 0.2, 0.6)):
        events = [
            start(rank, neighbours(rank)),
            evaluation(0, 0.9, [1, 1, 1], [], rejected=0, age=[-1, -1, -1]),
            evaluation(5, error + 0.1, [1, 1, 0.5], [1.0, 1.0, 50.0]),
            evaluation(10, error, [0.25, 0.75, 0.25], distances[rank]),
            end(1.0 + rank),
        ]
        write_rank(folder, rank, events, [float(rank), 0.0])
    byzantine = [start(3, [0, 1, 2]), evaluation(10, 0.0, [0, 0, 0], [7.0, 7.0, 7.0], rejected=100, bytes=1e9)]
    write_rank(folder, 3, [*byzantine, end(9.0)], [1e6, 1e6])
    return folder


def judged_run(folder: Path) -> Path:
    """As ``attacked_run``, with the status of each message."""
    attacked_run(folder)
    status = {
        0: [["kept", "kept", "rejected: far"], ["clipped: far", "kept", "rejected: far"]],
        1: [["kept", "rejected: useless", "kept"], ["kept", "kept", "clipped: extreme"]],
        2: [["kept", "rejected: absent", "rejected: absent"], ["kept", "rejected", "rejected: invalid"]],
    }
    for rank, (early, late) in status.items():
        events = [
            start(rank, neighbours(rank)),
            evaluation(0, 0.9, [1, 1, 1], [], rejected=0, age=[-1, -1, -1], status=[]),
            evaluation(5, 0.5, [1, 1, 0.5], [1.0] * 3, status=early),
            evaluation(10, 0.4, [0.25, 0.75, 0.25], [1.0] * 3, status=late),
            end(),
        ]
        write_rank(folder, rank, events, [0.0, 0.0])
    return folder


def baseline_run(folder: Path, errors: tuple[float | None, ...] = (0.4, 0.2, 0.3, 0.9), **changes: Any) -> Path:
    """The same tasks without messages."""
    write_config(folder, **{"name": "baseline", "algorithm": {"name": "local"}, **changes})
    for rank, error in enumerate(errors):
        first = start(rank, neighbours(rank), byzantine=False, message=[0, 2])
        last = evaluation(10, error, [1, 1, 1], [], bytes=0, rejected=0)
        write_rank(folder, rank, [first, last, end(0.5)], [0.0, 0.0])
    return folder


def summary_of(errors: list[float | None], name: str = "run", baseline: str | None = None) -> RunReport:
    """A summary with these errors, a diverged series, and None for all else."""
    outcomes = tuple(Outcome(rank, f"school {rank}", False, error, 1.0, None) for rank, error in enumerate(errors))
    series = Series((0, 1), (1e300, 1.0), (1e300, 1.0), (float("nan"), 1e300))
    fields = dict.fromkeys(RunReport.__dataclass_fields__)
    fields |= {"name": name, "baseline": baseline, "metric": "test_rmse", "ranks": len(errors), "outcomes": outcomes}
    return RunReport(**{**fields, "series": series, "logged_scores": ()})  # type: ignore[arg-type]
