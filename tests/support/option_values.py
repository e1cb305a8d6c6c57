"""Ordinary values for every option of every command, and the files that they name.

A value is the text that follows its option. It may go on with further options that it needs. Its last word is ``MPI``
if the command is to run on two processes. The first value of an option must be accepted by each command that has it.
"""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

import numpy as np
import pandas as pd

MPI = "MPI"
FLAG = ("",)
LOOPBACK = "127.0.0.0/8"
_GOSSIP = "--algorithm laplacian --topology complete"
_PAIR = f"--tasks 0-1 {MPI}"

EXPERIMENT = {
    "--data": ("sites.csv", "parts"),
    "--target": ("y", "ill", "grade", "visits"),
    "--task-column": ("site",),
    "--drop": ("age", "age,arm", "x+ward"),
    "--categories": ("ward",),
    "--exposure": ("days --target visits",),
    "--trials": ("days --target dry",),
    "--row-weights": ("days",),
    "--tasks": ("1-5", "0,2-4", "Ely,York", "Ely"),
    "--partition": ("iid", "dirichlet:alpha=0.5 --target grade", "shards"),
    "--test": ("0.5", "0"),
    "--test-set": ("common", "own"),
    "--features": ("polynomial", "rbf", "auto"),
    "--standardise": ("pooled", "own", "none"),
    "--targets": ("common", "own", "none"),
    "--loss": (
        "least-squares",
        "logistic --target ill",
        "softmax:batch=4 --target grade",
        "poisson --target visits",
        "hinge --target ill --algorithm mocha",
        "mlp:hidden=3 --algorithm auto",
    ),
    "--held-out": ("0.25",),
    "--shift": ("noise",),
    "--stream": ("2 --step-size 0.02", "--algorithm auto"),
    "--algorithm": (
        *("pdmm", "auto", "local", "empirical-bayes", "laplacian:strength=auto", "hedged-stream"),
        "diffusion:momentum=0.5",
    ),
    "--step-size": ("0.02", "'0.1*0.99^t'"),
    "--lr-decay": ("0.95 --step-size 0.02",),
    "--local-steps": ("2 --algorithm fedavg-gossip",),
    "--tune": ("l2", "--algorithm laplacian"),
    "--tune-folds": ("2 --tune l2 --screen none",),
    "--private": ("head --loss mlp:hidden=3 --step-size 0.05",),
    "--personalise": FLAG,
    "--no-personalise": FLAG,
    "--start-from": ("run", "model"),
    "--topology": ("complete", "star", "torus:2x3", "random-regular:d=3", "file:edges.txt"),
    "--weights": ("metropolis", "uniform"),
    "--time-varying": ("matching --algorithm diffusion", "activation:p=0.7"),
    "--ranks": ("6", f"6 {MPI}", "3"),
    "--compress": ("float32", "top-k", "quantise"),
    "--byzantine": ("1", "20%", "20%@hubs", "20%@cut", "2,", "Ely,York"),
    "--attack": tuple(f"{name} --byzantine 1 {_GOSSIP}" for name in ("sign-flip", "alie", "gaussian", "own.py:double")),
    "--poison": ("label-flip --byzantine 1 --target ill", "wrong-rows --byzantine 1"),
    "--screen": (f"median {_GOSSIP}", "auto", f"nnm+trimmed-mean --byzantine 1 {_GOSSIP}", "krum:f=2"),
    "--force": FLAG,
    "--no-force": FLAG,
    "--baseline": FLAG,
    "--no-baseline": FLAG,
    "--twin": ("--byzantine 1",),
    "--no-twin": ("--byzantine 1",),
    "--rounds": ("12", "1"),
    "--stop": (
        "settled=0.1% --rounds 12",
        "settled=0.1%",
        "stalled=3",
        "held_out_rmse=0.5 --held-out 0.3",
        "test_error=0.1",
        "gap=1e-6",
    ),
    "--seconds": ("1 --transport simulated-async",),
    "--out": ("elsewhere", "run"),
    "--name": ("first",),
    "--overwrite": ("--out run",),
    "--no-overwrite": FLAG,
    "--eval-every": ("2", "100"),
    "--seed": ("7",),
    "--dtype": ("float32",),
    "--link": ("drop=0.2 --algorithm diffusion", "age=1", "delay=0.001", "jitter=0.001 --transport simulated-async"),
    "--split": ("'0-2|3-5@2-4' --algorithm diffusion", "'0-2|3-5@50-60'"),
    "--join": ("3@2 --algorithm diffusion", "3@50", f"3@2 {MPI}"),
    "--slow": ("2:3x", "2:3x --transport simulated-async"),
    "--max-age": ("4 --algorithm diffusion --transport simulated-async",),
    "--pace": ("0.001",),
    "--on-failure": ("abort", "continue"),
    "--patience": ("900", "0"),
    "--checkpoint-every": ("2", "2 --transport simulated-async"),
    "--transport": ("simulated", "simulated-async", f"sync {_PAIR}", f"async {_PAIR}"),
    "--sums": ("numpy",),
    "--interface": (LOOPBACK, f"{LOOPBACK} {_PAIR}"),
    "--returns": FLAG,
    "--no-returns": FLAG,
    "--place": ("", MPI),
    "--no-place": FLAG,
    "--stall-warn": ("0",),
    "--timeline": (_PAIR, ""),
    "--no-timeline": FLAG,
    "--trace": (_PAIR, ""),
    "--no-trace": FLAG,
    "--config": ("settings.toml",),
    "--set": ("dtype=float32", "algorithm.step_size=0.05"),
    "--trust-code": FLAG,
}
_BATCH = {
    "--nodes": ("2",),
    "--ranks": ("3",),
    "--cores": ("8",),
    "--gpus": ("1",),
    "--memory": ("4G",),
    "--time": ("1:30:00", "2-0:00:00"),
    "--queue": ("short",),
    "--account": ("physics",),
    "--constraint": ("a100",),
    "--array": ("2 -- study --over topology=ring,complete",),
    "--throttle": ("1 --array 2 -- study --over topology=ring,complete",),
    "--array-limit": ("2 --array 3 -- study --over topology=ring,complete",),
    "--directive": ("'-m a'",),
    "--restarts": ("2 --ranks 2 -- python own.py",),
    "--module": ("openmpi",),
    "--env": ("environment",),
    "--container": ("dmtl.sif",),
    "--launcher": ("mpiexec",),
    "--job-name": ("first",),
    "--warn-before": ("60",),
    "--out": ("job.sh",),
}
_REJOIN = {"--rank": ("2",), "--trust-code": FLAG, "--quiet": FLAG}
_OTHER_HOST = "--hosts 127.0.0.1:2 --agent 'sh agent.sh'"

VALUES = {
    "run": EXPERIMENT | {"--print-config": FLAG, "--resume": ("run --rounds 9", "model"), "--quiet": FLAG},
    "check": EXPERIMENT
    | {"--b": ("2", "0"), "--hosts": ("2",), "--json": FLAG, "--timeline": FLAG, "--trace": FLAG}
    | {"--ranks": ("6", "3"), "--join": ("3@2",), "--transport": ("async", "sync"), "--interface": (LOOPBACK,)}
    | {"--place": FLAG},
    "study": EXPERIMENT
    | {"--ranks": ("6", "3"), "--join": ("3@2",), "--transport": ("simulated-async",), "--interface": (LOOPBACK,)}
    | {"--place": FLAG, "--timeline": FLAG, "--trace": FLAG}
    | {
        "--over": ("topology=ring,star", "byzantine=0,20%", "algorithm=auto,pdmm", "attack=standard --byzantine 1"),
        "--seeds": ("2",),
        "--jobs": ("1",),
        "--script": (f"loop.py --ranks 2 {MPI}",),
        "--part": ("1/2",),
        "--mpi": ("--tasks 0-1",),
        "--dry-run": FLAG,
        "--resume": FLAG,
        "--quiet": FLAG,
    },
    "fit": EXPERIMENT
    | {
        "--task": ("site", "ward"),
        "--formula": ("'y ~ x * arm + (1 + x | site)'", "'ill ~ log(age) + (1 | site)'", "'y ~ x' --task site"),
        "--random": ("x", "1"),
        "--robust": FLAG,
        "--no-robust": FLAG,
        "--certify": ("1",),
        "--folds": ("2", "0"),
        "--calibration": ("0.3",),
        "--from": ("model",),
        "--quiet": FLAG,
        "--gaps": ("-9,unknown",),
        "--separator": ("';' --data semicolons.csv",),
        "--decimal": ("comma --data semicolons.csv", "point"),
        "--encoding": ("latin-1",),
        "--header": ("first", "none"),
        "--sheet": ("sites --data sites.xlsx",),
        "--classes": ("4 --target ward",),
        "--min-count": ("2",),
    },
    "summary": {"--all": FLAG, "--json": FLAG},
    "predict": {
        "--data": ("sites.csv", "new.csv"),
        "--task": ("Ely", "elsewhere"),
        "--out": ("predictions.csv",),
        "--encoding": ("latin-1",),
        "--trust-code": FLAG,
        "--keep": ("age+arm",),
        "--interval": ("0.8",),
        "--conformal": ("--interval 0.6",),
    },
    "export": {"--task": ("York", "elsewhere"), "--out": ("other.onnx",), "--trust-code": FLAG},
    "report": {
        "--all": FLAG,
        "--json": FLAG,
        "--html": FLAG,
        "--out": ("page",),
        "--rows": ("topology",),
        "--columns": ("topology",),
        "--metric": ("loss", "disagreement --json", "objective --json", "bytes", "rounds", "auc"),
        "--format": ("markdown", "latex", "csv", "json"),
        "--plot": ("convergence", "gap", "relations", "features", "trust", "scaling", "breakdown", "spectral-gap"),
        "--figure": ("figure.svg", "figure.pdf"),
        "--along": ("bytes",),
        "--label": ("ring=Ring",),
        "--width": ("2 --figure figure.png",),
        "--where": ("topology=ring",),
        "--against": ("topology=ring",),
        "--worst": ("rank", "topology"),
        "--no-baseline": FLAG,
        "--trust-code": FLAG,
    },
    "watch": {"--once": FLAG},
    "timeline": {"--out": ("timeline.json",)},
    "unpack": {"--out": ("files",)},
    "rejoin": _REJOIN,
    "list": {"--all": FLAG, "--json": FLAG},
    "show": {"--kind": ("screen",)},
    "doctor": {"--json": FLAG},
    "topology": {
        "--ranks": ("9", "2", "1"),
        "--weights": ("uniform", "laplacian"),
        "--seed": ("7",),
        "--draw": ("graph.svg",),
        "--json": FLAG,
    },
    "leaderboard": {
        "--out": ("board",),
        "--jobs": ("1",),
        "--seeds": ("1",),
        "--resume": FLAG,
        "--markdown": FLAG,
        "--table": ("board.csv",),
        "--tasks": FLAG,
        "--data": ("parts --tasks",),
    },
    "reproduce": {
        "--data": ("parts",),
        "--quick": FLAG,
        "--seeds": ("2",),
        "--out": ("repeated",),
        "--jobs": ("1",),
        "--markdown": FLAG,
    },
    "launch": {
        "-n": ("3",),
        "--hosts": ("127.0.0.1:2 --agent 'sh agent.sh'",),
        "--agent": ("'sh agent.sh' --hosts 127.0.0.1:2",),
        "--port": ("{port} -n 1",),
        "--workdir": (f"parts {_OTHER_HOST}",),
        "--python": (f"{{python}} {_OTHER_HOST}",),
    },
    "slurm": _BATCH | {"--qos": ("normal",)},
    "pbs": _BATCH,
    "lsf": _BATCH,
}
"""The values by command and option."""

_FILES = {
    "loop.py": "import dmtl\nwith dmtl.join() as peer:\n    peer.log(test_error=peer.average(1.0, kind='metric'))\n",
    "edges.txt": "".join(f"{rank} {(rank + step) % 6}\n" for rank in range(6) for step in (1, 2)),
    "settings.toml": "rounds = 5\n",
    "own.py": "def double(honest):\n    return 2 * honest.mean(axis=0)\n",
    "agent.sh": 'shift\nexec sh -c "$*"\n',  # It takes the place of ssh, and stays on this machine.
    "dmtl.sif": "",
    "environment/bin/dmtl": "",
}


def write_inputs(folder: Path) -> None:
    """Write the files that the values name. The table has six sites, a gap, and a target of each kind."""
    rng = np.random.default_rng(0)
    site = np.repeat(["Bath", "Ely", "Hull", "Leeds", "Ripon", "York"], 20)
    x = rng.normal(size=len(site))
    y = x + rng.normal(size=6).repeat(20) + rng.normal(size=len(site))
    days = rng.integers(2, 9, len(site))
    table = pd.DataFrame(
        {
            "site": site,
            "x": np.where(np.arange(len(site)) == 30, np.nan, x.round(2)),
            "age": rng.integers(20, 80, len(site)),
            "arm": rng.choice(["new", "usual"], len(site)),
            "ward": rng.integers(0, 4, len(site)),
            "days": days,
            "y": y.round(2),
            "ill": np.where(x + rng.normal(size=len(site)) > 0, "yes", "no"),
            "grade": np.array(["low", "fair", "high"])[np.digitize(x + rng.normal(size=len(site)), [-0.6, 0.6])],
            "visits": rng.poisson(days * np.exp(x / 3)),
            "dry": rng.binomial(days, 1 / (1 + np.exp(-x))),
        }
    )
    table.to_csv(folder / "sites.csv", index=False)
    table.to_csv(folder / "semicolons.csv", index=False, sep=";", decimal=",")
    table[:20].assign(site="Wells").to_csv(folder / "new.csv", index=False)
    if find_spec("openpyxl"):
        table.to_excel(folder / "sites.xlsx", sheet_name="sites", index=False)
    parts = {f"parts/{name}.csv": rows.to_csv(index=False) for name, rows in table.groupby("site")}
    for name, text in (_FILES | parts).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    (folder / "environment/bin/dmtl").chmod(0o755)
