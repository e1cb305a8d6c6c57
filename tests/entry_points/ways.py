"""The cases of the matrix, and each entry point as a function from settings to what has happened.

As a script it is a process of an MPI job that plays all cases in one start: ways.py FOLDER.
"""

from __future__ import annotations

import io
import json
import logging
import pickle
import shlex
import subprocess
import sys
import warnings
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np
import tomli_w

import dmtl
from dmtl.cli import start
from dmtl.results.storage.files import read_arrays, read_events, read_rank_logs
from dmtl.runtime.abilities import Feature
from tests.support import commands
from tests.support.shortcuts import find_run_members
from tests.support.waiting import TIMEOUT

RANKS = 3
ATTACK = [{"ranks": [1], "attack": "sign-flip"}]
NETWORK = {"byzantine": [{"ranks": [2], "attack": "alie"}], "screen": "median", "link": "drop=0.2", "seed": 3}
NETWORK |= {"compressor": "quantise:bits=8,feedback=false", "time_varying": "activation:p=0.8", "dtype": "float32"}
CASES: dict[str, dict[str, Any]] = {
    "a hostile network": {**NETWORK, "algorithm": "diffusion", "rounds": 12},
    "no defence and a missed goal": {"algorithm": "trace-norm", "byzantine": ATTACK, "stop": "gap=1e-9", "rounds": 15},
    "a goal": {"algorithm": "trace-norm", "stop": "gap=1e-3", "rounds": 500},
    "tuned": {"algorithm": "laplacian", "tune": "strength=0.1:10", "standardise": "own", "stop": "settled=5%"},
    "a rising loss": {"algorithm": "diffusion:step_size=2.5", "rounds": 6},
    "diverged": {"algorithm": "diffusion:step_size=9", "rounds": 60},
}
"""the last one ends an MPI job"""
FEATURES: dict[Feature, dict[str, Any]] = {
    Feature.SIMULATED: {"transport": "simulated"},
    Feature.ASYNC: {"transport": "async"},
    Feature.VIRTUAL_TIME: {"transport": "simulated-async"},
    Feature.TIMED: {"pace": 0.001},
    Feature.ANY_TIME: {"join": f"{RANKS - 1}@any"},
    Feature.CONTINUE: {"on_failure": "continue"},
    Feature.CHECKPOINTS: {"checkpoint_every": 2},
    Feature.PLACE: {"place": True},
    Feature.TIMELINE: {"timeline": True},
    Feature.TRACE: {"trace": True},
    Feature.CENTRAL: {"algorithm": "central-fista"},
    Feature.PROTOCOL: {"byzantine": [{"ranks": [1], "attack": "truncate"}]},
}
"""what asks for each feature; resuming has tests of its own"""


class Happened(NamedTuple):
    """What a user sees of a run."""

    code: int = 0
    losses: dict[int, float] = {}  # noqa: RUF012
    """rank -> its last training loss"""
    models: dict[int, bytes] = {}  # noqa: RUF012
    """empty where the entry point does not return them"""
    rounds: int = 0
    warnings: tuple[str, ...] = ()
    """with the sentence on a missed goal"""
    lines: tuple[str, ...] = ()
    """all that a command has printed, but what names its folder or processes"""


def rows() -> dict[str, Any]:
    random = np.random.default_rng(0)
    x, task = random.normal(size=(20 * RANKS, 3)), np.repeat(list("abc"), 20)
    return {"x": x, "y": x @ [1.0, -2.0, 0.5] + np.repeat(range(RANKS), 20) + random.normal(size=len(x)), "task": task}


def whole(settings: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Return the settings with the data in ``folder``."""
    return {"data": str(folder / "rows.npz"), "test": 0.0, "topology": "complete", **settings}


def of_folder(code: int, printed: str, out: Path) -> Happened:
    printed = printed.replace("\n" + " " * len("dmtl: "), " ")  # The last lines of a run are folded.
    lines = [line.removeprefix("dmtl: ") for line in printed.splitlines() if line.startswith("dmtl: ")]
    warned = [line.removeprefix("warning: ") for line in lines if line.startswith(("warning: ", "did not terminate"))]
    if code:
        return Happened(code, lines=tuple(lines))
    states = {rank: read_arrays(find_run_members(out)[f"rank-{rank:04d}.npz"]) for rank in range(RANKS)}
    events = {rank: read_events(log)[0] for rank, log in read_rank_logs(out).items()}
    losses = {rank: event["loss"] for rank, own in events.items() for event in own if event["event"] == "round"}
    models = {rank: state["model.x"].tobytes() for rank, state in states.items()}
    lines = [line.replace(shlex.quote(str(out)), "OUT").replace(str(out), "OUT") for line in lines]
    shown = [line for line in lines if not line.startswith(("round ", f"{RANKS} ranks in"))]
    # Only a simulation measures the influence of an attack, so its verdict is another one.
    shown = ["the verdict" if "the attack '" in line else line for line in shown]
    shown = [line for line in shown if "without attack" not in line and not line.startswith("largest rise")]
    return Happened(0, losses, models, int(states[0]["round"]), tuple(sorted(warned)), tuple(shown))


def arguments(settings: dict[str, Any], folder: Path, out: Path) -> list[str]:
    file = out.with_name(f"{out.name}.toml")
    file.write_text(tomli_w.dumps(whole(settings, folder)))
    return ["--config", str(file), "--out", str(out)]


def run(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    done = commands.dmtl("run", *arguments(settings, folder, out))
    return of_folder(done.code, done.stderr, out)


def forked(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    with patch("dmtl.runtime.local.forked.choose_process_count", lambda _: 2):
        return run(settings, folder, out)


def launch(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    command = [sys.executable, "-m", "dmtl", "launch", "-n", str(RANKS), "--", *arguments(settings, folder, out)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    return of_folder(done.returncode, done.stderr, out)


def study(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    flags = arguments({key: value for key, value in settings.items() if key != "seed"}, folder, out)
    seed = settings.get("seed", 0)
    commands.dmtl("study", *flags, "--over", "weights=auto", "--seeds", str(seed + 1), "--jobs", "1")
    done = json.loads((out / "runs.jsonl").read_text().splitlines()[seed])
    if not done["rows"]:
        return Happened(3 if done["why"].startswith("diverged") else 2)
    losses = {row["rank"]: row["loss"] for row in done["rows"]}
    rounds = done["rows"][0]["rounds"] + done["rows"][0].get("tuning_rounds", 0)
    return Happened(0, losses, {}, rounds, tuple(sorted(done["warnings"])))


def _called(call: Any) -> tuple[Any, int, tuple[str, ...]]:
    """Return the result of a function of the library, its exit code and its warnings; it may print nothing."""
    logging.getLogger("dmtl.inferences").addHandler(logging.NullHandler())  # What it logs has tests of its own.
    with warnings.catch_warnings(record=True) as caught, redirect_stderr(io.StringIO()) as printed:
        warnings.simplefilter("always")
        try:
            returned = call()
        except dmtl.DmtlError as error:
            return None, error.exit_code, ()
        except SystemExit as leaving:
            return None, int(leaving.code or 0), ()
    assert not printed.getvalue()
    return returned, 0, tuple(sorted(str(one.message) for one in caught if issubclass(one.category, UserWarning)))


def simulate(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    plan = dmtl.plan(dmtl.load(whole(settings, folder)))
    tasks = [plan.node(rank).task for rank in range(RANKS)]
    result, code, warned = _called(lambda: dmtl.simulate("complete", tasks, **{"algorithm": "diffusion", **settings}))
    if code:
        return Happened(code)
    models = {rank: model.tobytes() for rank, model in enumerate(result.models)}
    return Happened(0, dict(enumerate(result.history["loss"][-1])), models, result.history["round"][-1], warned)


def estimator(settings: dict[str, Any], folder: Path, out: Path, own: str = "abc") -> Happened:
    data, made = rows(), dmtl.MultiTaskRegressor("diffusion", topology="complete", settings=settings)
    mine = np.isin(data["task"], list(own))
    _, code, warned = _called(lambda: made.fit(data["x"][mine], data["y"][mine], data["task"][mine]))
    if code:
        return Happened(code)
    losses = dict(zip(map("abc".index, made.tasks_), made.history_["loss"][-1], strict=True))
    # An estimator alone also judges a number of rounds that the user has given, as scikit-learn's do.
    return Happened(0, losses, {}, made.n_iter_, tuple(text for text in warned if "have not converged" not in text))


def loop(settings: dict[str, Any], out: Path) -> Any:
    def train() -> tuple[int, bytes]:
        given = {key: value for key, value in settings.items() if key != "dtype"}
        with dmtl.join(topology="complete", out=str(out), **given) as peer:
            x = np.arange(8, dtype=settings.get("dtype", "float64")) * (1 + peer.rank)
            for _ in range(5):
                x = peer.average(x) + 1
        return peer.rank, x.tobytes()

    return train


def spawn(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    losses, code, warned = _called(lambda: dmtl.spawn(loop(settings, out), RANKS))
    return Happened(code, {}, dict(losses or ()), warnings=warned)


def join(settings: dict[str, Any], folder: Path, out: Path) -> Happened:
    loss, code, warned = _called(loop(settings, out))
    return Happened(code, {}, dict([loss] if loss else ()), warnings=warned)


BY_ITSELF = (Feature.SIMULATED, Feature.VIRTUAL_TIME)
"""with these each process of a job runs by itself, and needs a folder of its own"""


def _in_a_job(folder: Path) -> None:
    """Play all cases, and write what has happened in this process after each."""
    from dmtl.mpi.backend import MpiBackend
    from dmtl.mpi.world import start_mpi

    comm, outcomes = start_mpi(), {}
    out = folder / f"mpirun-{comm.size}"

    def command(name: str, settings: dict[str, Any]) -> None:
        with redirect_stderr(io.StringIO()) as printed, patch.object(MpiBackend, "exit"):
            code = start.start_run(lambda: {**whole(settings, folder), "out": str(out / name)})
        outcomes["run", name] = code, printed.getvalue()

    *cases, last = CASES
    for name in cases:
        command(name, CASES[name])
    for feature, settings in FEATURES.items():
        command(feature.name + f"-{comm.rank}" * (feature in BY_ITSELF), {"rounds": 4, **settings})
    if comm.size == RANKS:
        outcomes["join", "network"] = join(NETWORK, folder, out / "join")
        for feature in (Feature.CHECKPOINTS, Feature.PLACE, Feature.TIMELINE):
            outcomes["join", feature.name] = join(FEATURES[feature], folder, out / f"join-{feature.name}")
        for name in cases[:3]:
            outcomes["estimator", name] = estimator(CASES[name], folder, out, "abc"[comm.rank])
    (folder / f"mpirun-{comm.size}-{comm.rank}.pickle").write_bytes(pickle.dumps(outcomes))
    comm.Barrier()
    start.start_run(lambda: {**whole(CASES[last], folder), "out": str(out / last)})


if __name__ == "__main__":
    from tests.entry_points import ways  # under this name pickle finds the classes

    ways._in_a_job(Path(sys.argv[1]))
