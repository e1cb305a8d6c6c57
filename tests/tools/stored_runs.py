"""Resume and repeat the stored runs of a release: python tests/tools/stored_runs.py COMMIT [PATTERN]

The code of the release is taken from git. It runs each of its methods in five situations, and each screen, attack,
compressor and further option for 23 rounds, and resumes a copy to 47. This version then resumes the first folder and
repeats its config.toml. Each outcome is one of

same      the models of the release, to 1e-6 of the largest weight
told      a line names the format and says what is different
SILENT    other models without such a line
REFUSED   an error

The exit code is 1 if there is one of the last two. PATTERN selects cases by their arguments; --keep DIR keeps
what the release has made for the next time.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import numpy as np

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "releases"))
from store import command, models

FIRST, LAST = 23, 47
NUMBERS = "--data synthetic:rows=30,features=4 --ranks 4"
CLASSES = "--data synthetic:rows=40,features=4,classes=2 --ranks 4"
STEP = "--algorithm diffusion:step_size=0.02"
DENSE = f"--data synthetic:rows=30,features=4 --ranks 8 --topology complete {STEP} --byzantine 1"
NEEDS = {"trimmed-mean": "b=1", "centred-clipping": "1", "huber": "1", "tv": "0.1", "balance": "1"}
NEEDS |= {"sketch-guard": "1", "clip": "1+median", "nnm": "1+median", "gate": "+median", "bucketing": "2+median"}
"""settings without which a screen does not run"""
OPTIONS = (
    *("--link drop=0.2,age=3", "--split 0-1|2-3@10-30", "--join 3@10", "--dtype float32", "--features rbf"),
    *("--time-varying matching", "--time-varying activation:0.7", "--stream 1"),
    *("--task least-squares:batch=5", "--task least-squares:bias=false", "--held-out 0.2", "--topology star"),
    *("--topology erdos-renyi:0.7", "--topology path --weights uniform", "--topology file:weighted.edges"),
    *("--task mlp", "--task mlp --private head", "--set standardise=false", "--partition iid"),
    *("--compress top-k --screen gate-cap-anchor", "--topology exponential --time-varying one-peer-exponential"),
)
SITUATIONS = ("--topology file:weighted.edges", "--compress top-k", "--topology barabasi-albert:2 --ranks 9")
DATA = (
    *("file:sites.csv,task=site", "file:sites.csv,task=site,target=count", "file:sites.csv,task=site,target=mark"),
    *("file:numbers.csv", "file:sites", "mixture --ranks 4", "exam --tasks 0-3"),
    *("digits-one-vs-rest --tasks 0-3", "localisation --ranks 4 --task bearing"),
    *(f"digits --ranks 4 --partition {name}" for name in ("iid", "dirichlet", "shards", "quantity-skew")),
)
VARIANTS = (
    *("trace-norm:form=factorised", "trace-norm --stop gap=1e-9", "mocha --stop gap=1e-9", "mgda:form=sketch"),
    *("trace-norm --stop gap=1e-9 --task least-squares:bias=false", "fedspd:merge_from=30,step_size=0.02"),
    *("mgda:form=neighbourhood", "drom:sums=gossip", "drom:sums=local", "diffusion:momentum=0.5,step_size=0.02"),
    *("dmtrl:relations=learned", "gradient-tracking:leak=0.1", "dadmm:penalty=l21", "central-fista:penalty=l1"),
    *(f"{method} --task hinge" for method in ("mocha", "dmtrl")),
    *(f"{method} --topology complete --byzantine 1 --attack gaussian" for method in ("pdmm", "network-lasso")),
)


def cases() -> Iterator[str]:
    """Yield the arguments of runs, for the components of the dmtl on the path."""
    try:
        registry = import_module("dmtl.experiment.registry")
    except ImportError:
        registry = import_module("dmtl.registry")
    names = registry.names
    yield from (f"{data} --algorithm {name}" for name in names("algorithm") for data in (NUMBERS, CLASSES))
    for name in names("algorithm"):  # with a given step and without intercepts: where format 1 needs no correction
        step = ":step_size=0.02" if "step_size" in registry.find("algorithm", name).__dataclass_fields__ else ""
        yield from (f"{NUMBERS} --algorithm {name}{step} --task least-squares:bias=false {text}" for text in SITUATIONS)
    yield from (f"--data {text} {STEP}" for text in DATA)
    yield from (f"{CLASSES if 'hinge' in text else NUMBERS} --algorithm {text}" for text in VARIANTS)
    for method in ("amtl", "extra", "pg-extra"):
        yield from (f"{NUMBERS} --algorithm {method}:penalty={name}" for name in names("penalty"))
    for name in (*names("screen"), *names("pre-screen")):
        yield f"{DENSE} --attack gaussian --screen {name}:{NEEDS.get(name, '')}".removesuffix(":")
    yield from (f"{DENSE} --screen median --attack {name}" for name in names("attack"))
    yield from (f"{DENSE.replace('=4', '=4,classes=2')} --poison {name}" for name in names("poison"))
    for method in (STEP, "--algorithm laplacian"):
        yield from (f"{NUMBERS} {method} --compress {name}" for name in names("compressor"))
        yield from (f"{NUMBERS} {method} {text}" for text in OPTIONS)


def write_inputs() -> None:
    """Write a graph with weights, and tables whose names and targets can be read in several ways."""
    Path("weighted.edges").write_text("0 1 2.0\n1 2 0.5\n2 3 1.0\n3 0 3.0\n")
    rng = np.random.default_rng(0)
    rows = [
        (row % 11 + 1, f"{rng.normal():.3f},{rng.normal():.3f},{rng.integers(12)},{rng.integers(3)}.0,g{row // 22 + 5}")
        for row in range(220)
    ]
    head = "a,y,count,mark,group"
    Path("sites.csv").write_text("\n".join([f"site,{head}", *(f"s{site},{row}" for site, row in rows)]))
    Path("numbers.csv").write_text("\n".join([f"task,{head}", *(f"{site},{row}" for site, row in rows)]))
    Path("sites").mkdir()
    for own in range(1, 12):
        Path(f"sites/{own}.csv").write_text("\n".join([head, *(row for site, row in rows if site == own)]))


def store() -> None:
    """Make all runs that the dmtl on the path accepts, in the present folder."""
    write_inputs()
    runs = {}
    for number, text in enumerate(cases()):
        folder = Path(f"run-{number}")
        if command("run", *text.split(), "--rounds", FIRST, "--eval-every", FIRST, "--out", folder, "-q")[0]:
            shutil.copytree(folder, "further")
            if command("run", "--resume", "further", "--rounds", LAST, "-q")[0]:
                runs[folder.name] = {"arguments": text, "repeat": models(folder), "resume": models(Path("further"))}
            shutil.rmtree("further")
    Path("cases.json").write_text(json.dumps(runs))


def outcome(words: list[object], wanted: list[list[float]]) -> tuple[str, str]:
    """Return what a command does with a stored run, and details."""
    succeeded, said = command("run", *words)
    if not succeeded:
        return "REFUSED", said.strip()[-200:]
    reached = np.array(models(Path("trial")))
    apart = np.abs(reached - wanted).max() / max(np.abs(wanted).max(), 1e-300)
    line = next((line for line in said.splitlines() if " format " in line), "")
    return "told" if line else "same" if apart < 1e-6 else "SILENT", f"{apart:.1e}"


def compare(chosen: str) -> int:
    """Resume and repeat the runs in the present folder, print the outcomes and return the exit code."""
    counts = Counter[tuple[str, str]]()
    for name, case in json.loads(Path("cases.json").read_text()).items():
        if not re.search(chosen, case["arguments"]):
            continue
        outcomes = {}
        for way in ("repeat", "resume"):
            shutil.rmtree("trial", ignore_errors=True)
            if way == "resume":
                shutil.copytree(name, "trial")
            words = ["--config", f"{name}/config.toml", "--out"] if way == "repeat" else ["--rounds", LAST, "--resume"]
            outcomes[way] = outcome([*words, "trial"], case[way])
            counts[way, outcomes[way][0]] += 1
        if any(word != "same" for word, _ in outcomes.values()):
            print(name, case["arguments"], *(f"| {way}: {' '.join(outcomes[way])}" for way in outcomes), flush=True)
    for way in ("resume", "repeat"):
        print(f"{way}:", ", ".join(f"{counts[way, word]} {word}" for word in ("same", "told", "SILENT", "REFUSED")))
    return int(any(word.isupper() for _, word in +counts))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("pattern", nargs="?", default="")
    parser.add_argument("--keep", type=Path)
    given, script = parser.parse_args(), Path(__file__).resolve()
    with tempfile.TemporaryDirectory() as scratch:
        folder = (given.keep or Path(scratch) / "runs").resolve()
        if not (folder / "cases.json").exists():
            folder.mkdir(parents=True)
            code = subprocess.check_output(["git", "archive", given.commit, "dmtl"], cwd=script.parent.parent)
            subprocess.run(["tar", "-x", "-C", scratch], input=code, check=True)
            start = f"import runpy; runpy.run_path({str(script)!r})['store']()"
            subprocess.run(
                [sys.executable, "-c", start], cwd=folder, env=os.environ | {"PYTHONPATH": scratch}, check=True
            )
        with contextlib.chdir(folder):
            return compare(given.pattern)


if __name__ == "__main__":
    sys.exit(main())
