"""Store small runs of a release, for ``test_stored.py``: python -m tests.releases.store VERSION

They are made by the dmtl that Python finds, and go into stored/VERSION.tar.xz with the models and predictions of that
dmtl. For an earlier release, run this file by its path with the code of that release in PYTHONPATH.
"""

from __future__ import annotations

import contextlib
import io
import json
import pickle
import sys
import tarfile
import tempfile
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pandas as pd

STORED = Path(__file__).resolve().parent / "stored"
DRAWN = "--data synthetic:rows=20,features=3 --ranks 4"
OWN = "--data file:sites.csv,task=site"
STEP = "--algorithm diffusion:step_size=0.02"
ATTACKED = f"{DRAWN} --topology complete --byzantine 1"
RUNS = {
    "diffusion": f"{DRAWN} {STEP},momentum=0.5",
    "default-step": f"{DRAWN} --algorithm diffusion",
    "own-file": f"{OWN} --algorithm laplacian",
    "trace-norm": f"{OWN} --algorithm trace-norm:strength=0.1",
    "tracking": f"{DRAWN} --algorithm gradient-tracking",
    "mgda": f"{DRAWN} --algorithm mgda",
    "certified": f"{DRAWN} --algorithm mocha --task least-squares:bias=false --stop gap=1e-12",
    "fedavg": f"{DRAWN} --algorithm fedavg-gossip:step_size=0.02 --link drop=0.2,age=3",
    "quantised": f"{DRAWN} {STEP} --compress quantise",
    "top-k": f"{DRAWN} --algorithm laplacian --compress top-k:share=0.4",
    "folder": "--data file:sites --algorithm laplacian",
    "median": f"{ATTACKED} {STEP} --screen median --attack alie",
    "gate": f"{ATTACKED} {STEP} --screen gate-cap-anchor --attack stale",
    "pdmm": f"{ATTACKED} --algorithm pdmm:cap=1 --attack gaussian",
}
"""of 23 rounds, with a checkpoint of round 14"""
OPEN_RUNS = {"settled": f"{OWN} --algorithm laplacian", "tuned": f"{OWN} --algorithm laplacian --tune strength=0.1:1"}
"""which end by themselves; not in the first release"""
LATER_RUNS = {
    "auto": f"{OWN} --algorithm empirical-bayes",
    "auto-attacked": f"{ATTACKED} --algorithm empirical-bayes --attack sign-flip",
}
"""from 0.3.0 on, in which 'auto' was this method"""
MIXED_RUNS = {
    "mixed": f"{OWN} --algorithm auto",
    "mixed-classes": f"{DRAWN.replace('=3', '=3,classes=2')} --algorithm auto",
}
"""of 23 rounds, from 0.4.0 on"""
NETWORK_RUNS = {"median-pull": f"{ATTACKED} --algorithm median-pull --attack sign-flip"}
"""of 23 rounds, from 0.5.0 on"""
GUARDED_RUNS = {
    "sealed": f"{OWN} --algorithm auto:summaries=false",
    "held-out": f"{DRAWN} --loss mlp:hidden=4 --algorithm auto --rounds 23",
}
"""from 0.6.0 on"""
TRUSTING_RUNS = {
    "screened-penalty": f"{OWN} --algorithm trace-norm --screen auto",
    "trusting-network": f"{DRAWN} --loss mlp:hidden=16 --algorithm auto",
    "cautious-network": f"{DRAWN} --loss mlp:hidden=16 --algorithm auto:trust_majority=false",
}
"""of 23 rounds, from 0.7.0 on"""
PERSONAL_RUNS = {
    "personalised": f"{ATTACKED} --algorithm laplacian --screen auto --personalise --attack lure",
    "missing-messages": f"{ATTACKED} {STEP} --screen median --attack alie --link drop=0.3",
    "learned-relations": f"{DRAWN.replace('=3', '=3,classes=2')} --loss hinge --algorithm mocha:relations=learned",
}
"""of 23 rounds, from 0.8.0 on"""
LEARNT_RUNS = {"learnt-strength": f"{ATTACKED} --algorithm laplacian:strength=auto --screen median --attack hug"}
"""of 23 rounds, from 0.11.0 on"""
STREAM_RUNS = {"stream": f"{ATTACKED.replace('=20', '=40')} --algorithm auto --stream 1 --attack ipm"}
"""of 23 rounds, from 0.14.0 on"""
CLIPPED_RUNS = {"step-clipping": f"{ATTACKED} {STEP} --screen step-clipping --attack alie"}
"""of 23 rounds, from 0.16.0 on"""
TOLERANT_RUNS = {"tolerance": f"{ATTACKED} {STEP} --loss mlp:hidden=4 --screen auto --attack rewind"}
"""of 23 rounds, from 0.17.0 on"""
FITS = {"fit": "", "fit-curves": "--features auto"}
FORMULAS = {"fit-formula": "y~a*b+I(a^2)", "fit-classical": "y~a+b+(a|site) --no-robust"}
"""from 0.5.0 on"""
STUDY = f"study {DRAWN} --rounds 5 --over algorithm=local,laplacian --jobs 1 --out study -q"
ROWS = [[0.5, -1.0], [2.0, 3.0]]
NAMED_ROWS = pd.DataFrame(ROWS, columns=["a", "b"])
SITES = ("s1", "s2", "s10", "s11")
"""whose alphabetical order is not their natural one"""


def command(*words: object) -> tuple[bool, str]:
    """Run a command of the dmtl on the path in this process; return whether it succeeded, and what it said."""
    main = import_module("dmtl.cli")
    cli = getattr(main, "cli", None) or import_module("dmtl.cli.main").cli
    said = io.StringIO()
    try:
        with contextlib.redirect_stderr(said), contextlib.redirect_stdout(said):
            code = cli.main([*map(str, words)], standalone_mode=False)
    except Exception as error:  # an outcome like any other
        return False, f"{type(error).__name__}: {error}"
    return not code, said.getvalue()


def models(folder: Path) -> list[list[float]]:
    """Return the final model of each rank."""
    files = {path.name: path.read_bytes() for path in folder.glob("rank-????.npz")}
    for path in folder.glob("*.tar"):
        with tarfile.open(path) as archive:
            files |= {one.name: archive.extractfile(one).read() for one in archive if one.name[9:] == ".npz"}
    states = [np.load(io.BytesIO(files[name])) for name in sorted(files)]
    return [state[min((key for key in state if key.endswith(".x")), key=len)].tolist() for state in states]


def own_loop(rounds: int) -> tuple[int, list[float]]:
    """Train in a loop of one's own, from its checkpoint; return the round of that, and the model."""
    import dmtl

    with dmtl.join(topology="complete", out="loop") as peer:
        w = np.zeros(2)
        first = peer.restore(w=w).get("round", 0)
        for round in range(first, rounds):
            w -= 0.1 * (w - [peer.rank, 1.0])
            w[:] = peer.average(w)
            peer.save(w=w, round=round + 1)
    return first, w.tolist()


def _must(text: str) -> str:
    succeeded, said = command(*text.split())
    if not succeeded:
        raise SystemExit(f"dmtl {text}: {said}")
    return said


def _crashed(name: str, text: str) -> list[list[float]]:
    """Leave the folder of a run as after a crash, with its first checkpoint only; return its final models."""
    keep = patch("pathlib.Path.unlink")  # or the run would delete that checkpoint
    with keep:
        _must(f"run {text} --checkpoint-every 14 --eval-every 14 --out {name} -q")
    final = models(Path(name))
    for path in Path(name).iterdir():
        if path.suffix in (".npz", ".tar") and "000014" not in path.name:
            path.unlink()
    return final


def _store() -> None:
    """Fill the present folder."""
    import dmtl

    rng = np.random.default_rng(1)
    x, sites = (rng.normal(size=(48, 2)) * [1, 5] + 3).round(2), np.repeat(SITES, 12)
    y = (x @ [1.0, -0.3] + np.repeat([10, 11, 12, 13], 12) + rng.normal(size=48) / 4).round(2)
    lines = (f"{site},{a},{b},{target}\n" for site, (a, b), target in zip(sites, x, y, strict=True))
    Path("sites.csv").write_text("".join(("site,a,b,y\n", *lines)))
    Path("sites").mkdir()
    for site in SITES:
        rows = np.column_stack((x, y))[sites == site]
        np.savetxt(f"sites/{site[1:]}.csv", rows, "%g", ",", header="a,b,y", comments="")
    known: dict[str, object] = {}
    runs = {name: _crashed(name, f"{text} --rounds 23") for name, text in RUNS.items()}
    _must(f"run {RUNS['trace-norm']} --test 0.25 --rounds 23 --eval-every 23 --out finished -q")
    report = _must("report --json finished")
    known["error"] = json.JSONDecoder().raw_decode(report, report.index("{"))[0]["runs"][0]["error"]
    known["finished"] = models(Path("finished"))
    if hasattr(dmtl, "join"):
        runs |= {name: _crashed(name, text) for name, text in OPEN_RUNS.items()}
        known["predictions"] = dmtl.load("finished").predict(ROWS, task="s10").tolist()
        _must(f"{STUDY} --seeds 2")
        estimator = dmtl.MultiTaskRegressor(rounds=20).fit(x, y, sites)
        Path("estimator.pickle").write_bytes(pickle.dumps(estimator))
        known["estimator"] = estimator.predict(ROWS, SITES[1:3]).tolist()
        with tempfile.TemporaryDirectory() as other, contextlib.chdir(other):
            known["loop"] = [model for _, model in dmtl.spawn(lambda: own_loop(4), ranks=2)]
        dmtl.spawn(lambda: own_loop(2), ranks=2)
    if hasattr(dmtl, "trainer_callback"):
        runs |= {name: _crashed(name, text) for name, text in LATER_RUNS.items()}
    if hasattr(dmtl, "fit"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in MIXED_RUNS.items()}
        for name, options in FITS.items():
            _must(f"fit sites.csv --target y --task site --folds 0 {options} --out {name} -q")
            known[name] = np.asarray(dmtl.load(name).predict(ROWS, task="s10", interval=0.9)).tolist()
    if hasattr(dmtl, "SummaryAttack"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in NETWORK_RUNS.items()}
        for name, formula in FORMULAS.items():
            _must(f"fit sites.csv --formula {formula} --task site --folds 0 --out {name} -q")
            known[name] = np.asarray(dmtl.load(name).predict(NAMED_ROWS, task="s10", interval=0.9)).tolist()
    if hasattr(dmtl.Config, "shared_rows"):
        runs |= {name: _crashed(name, text) for name, text in GUARDED_RUNS.items()}
    if hasattr(dmtl.Config, "twin"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in TRUSTING_RUNS.items()}
    if hasattr(dmtl.Config, "personalise"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in PERSONAL_RUNS.items()}
    if hasattr(dmtl, "run_study"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in LEARNT_RUNS.items()}
    if hasattr(import_module("dmtl.algorithms"), "HedgedStream"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in STREAM_RUNS.items()}
    if hasattr(import_module("dmtl.screens"), "StepClipping"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in CLIPPED_RUNS.items()}
    if hasattr(import_module("dmtl.attacks"), "Rewind"):
        runs |= {name: _crashed(name, f"{text} --rounds 23") for name, text in TOLERANT_RUNS.items()}
    Path("known.json").write_text(json.dumps({**known, "runs": runs}))


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)


def main(version: str) -> None:
    """Write the archive of a release; one that exists stays."""
    archive = STORED / f"{version}.tar.xz"
    if archive.exists():
        raise SystemExit(f"{archive} exists, and what a release has stored never changes. Give a new version.")
    host = patch("socket.gethostname", return_value="host")
    with tempfile.TemporaryDirectory() as place, contextlib.chdir(place), host:
        _store()
        STORED.mkdir(exist_ok=True)
        with tarfile.open(archive, "w:xz") as packed:
            packed.add(".", filter=_anonymous)


if __name__ == "__main__":
    main(*sys.argv[1:])
