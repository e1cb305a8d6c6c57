"""Store small runs and studies that need a gate, for ``test_gated.py``: python -m tests.releases.store_gated

A gate is a comparison with a constant ``FIRST_FORMAT_WITH_...`` of ``dmtl/formats/table.py``. Each case is made by a
release before its gate, whose code is taken from git, and goes into gated/NAME.tar.xz with its data and the results of
that release. An archive that exists stays as it is.

A run stores most choices of its plan as values, and then needs no gate for them. A study plans each missing run again,
so such gates have a study.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import numpy as np
import pandas as pd

from tests.releases.store import ATTACKED, DRAWN, STEP, _anonymous, _must, models

PROJECT = Path(__file__).resolve().parents[2]
GATED = PROJECT / "tests" / "releases" / "gated"
COMMITS = {
    1: "ef2b844",
    2: "71b63e5",
    3: "5172b86",
    4: "7af065e",
    5: "645b435",
    6: "b72c624",
    7: "1329001",
    8: "0883347",
    9: "6638f51",
    10: "80721e8",
    11: "0c84009",
    12: "0a86813",
    13: "cc2b118",
    14: "5f8304b",
    15: "1f8b7e4",
    16: "628d453",
    17: "6545218",
    18: "2c0302e",
    19: "794a431",
    20: "716b431",
}
"""The commit of the release that wrote each format."""


class Case(NamedTuple):
    """A run or a study that needs a gate."""

    gate: str
    """The name of the constant, without FIRST_FORMAT_WITH_."""
    format: int
    """The format of the release that makes the case."""
    arguments: str
    checkpoint: int = 14
    """The round at which a run is left as after a crash."""


TABLE = "--data file:rows.csv,task=site"
COMPLETE = f"{DRAWN} --topology complete"
SHORT = "--rounds 23"
SCREENS = f"{COMPLETE} --algorithm diffusion --rounds 5 --over screen=average,median"
UNSCALED = f"{DRAWN} {SHORT} --set standardise=none --over algorithm=pdmm,dadmm"
RUNS = {
    "steep-column": Case("COLUMN_STEPS", 19, f"{TABLE} --topology complete --algorithm diffusion --test 0 {SHORT}"),
    "oscillation": Case(
        "OSCILLATION_END",
        19,
        "--data synthetic:rows=20,features=3 --ranks 5 --topology complete --algorithm pdmm --screen median "
        "--stop settled=0.01% --rounds 1200",
        1000,
    ),
    "lists-in-text": Case("TEXT_VECTORS", 19, f"{TABLE},categories=onehot --algorithm laplacian {SHORT}"),
    "silent-twin": Case("HONEST_TWIN", 18, f"{ATTACKED} {STEP} --screen median --attack alie {SHORT}"),
    "default-rho": Case("CHOSEN_RHO", 18, f"{DRAWN} --algorithm dadmm --set standardise=none {SHORT}"),
    "rotated-table": Case("ROTATED_PIXELS", 16, f"{TABLE} --shift rotation {STEP} {SHORT}"),
    "unsealed-lie": Case("SEALED_LIES", 14, f"{ATTACKED} --algorithm trace-norm --screen auto --attack ipm {SHORT}"),
    "mixed-matchings": Case(
        "ANY_NETWORK", 13, f"{COMPLETE} --algorithm mixed-model --time-varying matching --rounds 40", 4
    ),
    "tuned-screen": Case(
        "PLANNING", 10, f"{COMPLETE} --algorithm laplacian --screen auto --tune strength=0.1:1 --rounds 100", 60
    ),
    "rare-events": Case(
        "RARE_EVENTS",
        8,
        f"{TABLE},drop=b+c+d --loss logistic --topology complete --test 0 --algorithm laplacian "
        "--tune strength=1:0.01 --tune-folds 2 --rounds 200",
        120,
    ),
    "all-features": Case(
        "SELECTION", 7, f"{TABLE} --topology complete --algorithm joint-sparse --screen auto --test 0"
    ),
    "inactive-links": Case(
        "FILLED_PLACES", 7, f"{COMPLETE} {STEP} --screen median --time-varying activation:0.7 {SHORT}"
    ),
    "one-split": Case("TUNING_FOLDS", 7, f"{DRAWN} --algorithm laplacian --tune strength=0.1:1 --rounds 100", 60),
    "no-honest-rank": Case("HONEST_RANK", 7, f"{DRAWN} {STEP} --byzantine 4 --attack sign-flip {SHORT}"),
    "rare-class": Case(
        "KEPT_CLASSES", 6, f"{TABLE},group=group --loss logistic --test 0 --held-out 0.6 {STEP} {SHORT}"
    ),
    "nearest-tasks": Case("SAMPLES", 4, f"{TABLE} --loss poisson --algorithm auto", 2),
    "same-rows": Case("SHARED_ROWS", 4, f"--data file:rows.csv,target=y+a+b {STEP} {SHORT}"),
}
STUDIES = {
    "false-scales": Case("TRUE_SCALES", 19, f"{ATTACKED} {STEP} --screen median --rounds 5 --over attack=alie,ipm"),
    "screened-step": Case("SINGLE_RUN_CELLS", 19, SCREENS),
    "unlimited-rho": Case("LIMITED_RHO", 19, UNSCALED.replace(DRAWN, TABLE)),
    "own-steps": Case("COMMON_STEPS", 18, SCREENS),
    "fixed-rho": Case("CHOSEN_RHO", 18, UNSCALED),
    "wide-rows": Case(
        "EMBEDDINGS",
        18,
        "--data synthetic:rows=6,features=1001 --ranks 4 --topology complete --algorithm laplacian "
        "--rounds 5 --over screen=auto",
    ),
    "no-clusters": Case(
        "CLUSTER_VOTES",
        17,
        f"{TABLE} --topology complete --test 0 --loss mlp:hidden=8 --rounds 20 --over algorithm=auto:step_size=0.02",
    ),
    "stream-length": Case("STREAM_LEVELS", 14, f"{DRAWN} --stream 1 --over algorithm=diffusion:step_size=0.02"),
    "auto-matchings": Case("ANY_NETWORK", 13, f"{COMPLETE} --time-varying matching --rounds 23 --over algorithm=auto"),
    "open-warm-up": Case("FAIR_STREAMS", 13, f"{COMPLETE} --stream 1 --rounds 14 --over algorithm=drom,resilient-mtl"),
    "false-keyword": Case(
        "TRUTH_WORDS",
        13,
        "--data synthetic:rows=20,features=3 --topology networkx:grid_2d_graph,m=2,n=3,periodic=no "
        "--rounds 5 --over algorithm=laplacian",
    ),
    "graphs": Case("COMPETING_GRAPHS", 12, f"{DRAWN} {STEP} --rounds 5 --over topology=ring,star"),
    "stated-ridge": Case(
        "HEEDED_SETTINGS",
        11,
        f"{COMPLETE} --algorithm laplacian --loss least-squares:l2=0.1 --rounds 5 --over screen=auto",
    ),
    "no-baseline": Case("ALONE_IN_ALL_STUDIES", 11, f"{DRAWN} --rounds 5 --over algorithm=laplacian,diffusion"),
    "own-scales": Case("ONE_BASELINE", 10, f"{SCREENS} --set standardise=own"),
    "local-steps": Case("EXACT_LOCAL", 10, f"{DRAWN} --over algorithm=local"),
    "fixed-strength": Case("LEARNT_STRENGTH", 10, f"{COMPLETE} --algorithm laplacian --rounds 5 --over screen=auto"),
    "training-scores": Case("HELD_OUT_SCORES", 8, f"{COMPLETE} --rounds 23 --over algorithm=resilient-mtl"),
    "own-solvers": Case(
        "MATCHED_CELLS", 8, f"{COMPLETE} --algorithm laplacian --rounds 5 --over screen=average,median"
    ),
    "ridge-baseline": Case(
        "BEST_ALONE", 6, f"{COMPLETE} {STEP} --screen median --attack alie --rounds 5 --over byzantine=1"
    ),
    "no-summaries": Case("SUMMARIES", 3, f"{DRAWN} --rounds 23 --over algorithm=auto"),
}
STUDY_OPTIONS = "--seeds 1 --jobs 1 --out stored -q"


def draw_table(name: str) -> pd.DataFrame:
    """Return the rows of some sites, with the peculiarity that a case needs. The target is the last column."""
    rng = np.random.default_rng(0)
    sites, rows = (8, 40) if name == "no-clusters" else (6, 10)
    site, row = np.divmod(np.arange(sites * rows), rows)
    table = pd.DataFrame(rng.normal(size=(len(site), 4)) * [1, 2, 3, 4], columns=[*"abcd"])
    y = table.a - table.b / 2 + site / 4 + rng.normal(size=len(site)) / 4
    changes = {
        "steep-column": {"a": table.a + 300 * (table.index < 2)},
        "unlimited-rho": {"d": table.d * 10},
        "lists-in-text": {"d": [str([*range(number % 3, number % 3 + 8)]) for number in row]},
        "no-clusters": {"y": (np.argmax(table / [1, 2, 3, 4], axis=1) + site % 2) % 4},
        "rare-events": {"y": 1 * (site < 2) * (row == site)},
        "all-features": {f"noise{index}": rng.normal(size=len(site)) for index in range(16)},
        "rare-class": {"y": 1 * np.isin(row, [1, 3]), "group": table.index // 2},
        "nearest-tasks": {"y": rng.poisson(np.exp(y / 3))},
    }.get(name, {})
    target = changes.pop("y", y)
    return table.assign(site=site, **changes, y=target).round(2)


def read_twin_errors(folder: Path) -> list[float]:
    """Return the error of each rank in the twin of a run, if it has one."""
    lines = (line for path in sorted(folder.glob("*.jsonl")) for line in path.read_text().splitlines() if line)
    errors = {
        event["rank"]: event["influence"]["silent_error"] for event in map(json.loads, lines) if event.get("influence")
    }
    return [errors[rank] for rank in sorted(errors) if errors[rank] is not None]


def keep_only_checkpoint(folder: Path, checkpoint: int) -> None:
    """Leave the folder of a finished run as after a crash, with the states of one round only."""
    for path in folder.iterdir():
        if path.suffix in (".npz", ".tar") and f"{checkpoint:06}" not in path.name:
            path.unlink()
    assert any(folder.glob(f"*{checkpoint:06}*")), f"the run has no checkpoint of round {checkpoint}"


def _store_run(case: Case) -> None:
    """Leave a run as after a crash, and beside it the results that it reached."""
    folder = Path("stored")
    with patch("pathlib.Path.unlink"):  # The run would delete its first checkpoint.
        _must(f"run {case.arguments} --checkpoint-every {case.checkpoint} --eval-every 1000 --out {folder} -q")
    Path("known.json").write_text(json.dumps({"models": models(folder), "twin_errors": read_twin_errors(folder)}))
    keep_only_checkpoint(folder, case.checkpoint)


def _store_study(case: Case) -> None:
    """Leave a finished study, without the tables and figures that follow from its runs."""
    _must(f"study {case.arguments} {STUDY_OPTIONS}")
    for path in Path("stored").iterdir():
        if path.name not in ("study.json", "runs.jsonl"):
            (shutil.rmtree if path.is_dir() else os.remove)(path)


def store(name: str) -> None:
    """Write the archive of a case with the dmtl that Python finds."""
    case = (RUNS | STUDIES)[name]
    host = patch("socket.gethostname", return_value="host")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), host:
        if "rows.csv" in case.arguments:
            draw_table(name).to_csv("rows.csv", index=False)
        (_store_study if name in STUDIES else _store_run)(case)
        with tarfile.open(GATED / f"{name}.tar.xz", "w:xz") as archive:
            archive.add(".", filter=_anonymous)


def main() -> None:
    """Let each release store its missing cases, in a process that finds its code first."""
    GATED.mkdir(exist_ok=True)
    missing = {name: case for name, case in (RUNS | STUDIES).items() if not (GATED / f"{name}.tar.xz").exists()}
    for number in sorted({case.format for case in missing.values()}):
        names = [name for name, case in missing.items() if case.format == number]
        with tempfile.TemporaryDirectory() as release:
            code = subprocess.check_output(["git", "archive", COMMITS[number], "dmtl"], cwd=PROJECT)
            subprocess.run(["tar", "-x", "-C", release], input=code, check=True)
            script = f"from tests.releases.store_gated import store\nfor name in {names}: store(name)"
            variables = os.environ | {"PYTHONPATH": os.pathsep.join((release, str(PROJECT)))}
            subprocess.run([sys.executable, "-c", script], cwd=release, env=variables, check=True)
        print(f"format {number}: {', '.join(names)}")


if __name__ == "__main__":
    main()
