"""Digests of the models of some 400 small runs, which show whether a change of the code changes any result.

    python tests/tools/fingerprint.py --save before.json       # before the change
    python tests/tools/fingerprint.py --against before.json    # after it: lists every run that differs

Every algorithm, penalty, screen, attack, task, data set, partition, compressor, topology and link condition runs at
least once. Three runs stop at a checkpoint and resume, and ten are MPI jobs. One digest covers all arrays in the final
state of the algorithm, whatever their names, and another one the metrics of the last evaluation. Digests depend on the
processor and on the versions of numpy and BLAS, so compare only files from the same machine.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import warnings
import zlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from importlib.util import find_spec
from pathlib import Path
from typing import Any

os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1", MKL_NUM_THREADS="1")

import numpy as np

from dmtl.cli.start import start_run
from dmtl.core.errors import CompatibilityError, DmtlError
from dmtl.formats._run_files import choose_files
from dmtl.results.storage.files import read_arrays, read_events, read_rank_logs
from dmtl.settings.registry import list_component_names

Settings = dict[str, Any]

EXAMPLES = Path(__file__).parents[2] / "examples"

BASE: Settings = {
    "data": "synthetic:rows=20,features=5",
    "topology": "complete",
    "ranks": 6,
    "rounds": 12,
    "seed": 3,
    "held_out": 0.25,
    "force": True,
    "eval_every": 6,
}

VARIANTS = {
    "algorithm": (
        *("collaborative:gossip=true", "dada:pace=1,warm_up=2", "drom:sums=gossip,g=0.1,rounds=2,history=3"),
        *("drom:sums=local,g=0.1,clip=1", "fedavg-gossip:steps=3,momentum=0.5", "fedem:one=true,learners=2"),
        *("relationship:form=lifted", "trace-norm:form=lifted,engine=pg-extra", "trace-norm:form=factorised,rank=2"),
        *("uncertainty-weighted:learn=gradient", "nids:penalty=(robust:low_rank=0.1)", "dirty:engine=dadmm"),
        *(
            "dadmm:penalty=(l1:strength=0.01),common=true",
            "pg-extra:penalty=(clustered:k=2)",
            "mgda:form=neighbourhood",
        ),
        *("mgda:form=sketch,m=4,normalise=loss+", "gradient-tracking:leak=0.1,cap=1", "pdmm:cap=0.3"),
        *("resilient-mtl:score=paper,warm_up=0,guard=0", "resilient-mtl:score=held-out,gamma=0.5,warm_up=2"),
        *("resilient-mtl:rule=distance-f", "private-coordinate-descent:epsilon=0.5,delta=0.01,step_size=0.1"),
        *("clustered-fl:tol1=9.0,tol2=0.1", "diffusion:momentum=0.5", "mocha:passes=0.5,least=0.1,drop=0.2"),
        *("dmtc-joint:tasks=2,relearn=3", "shared-subspace:rank=2,warm_up=4"),
    ),
    "screen": (
        *("nnm:f=1+median", "clip:1+average", "gate+nna:b=1", "bucketing:s=2+median"),
        *("self-centred-clipping:oracle=true", "ubar:held_out=false", "trimmed-mean:b=2"),
    ),
}
"""settings that select another method behind the same name"""

GIVEN = {
    "balance": "gamma=2",
    "centred-clipping": "tau=0.5",
    "gate-cap-anchor": "warm_up=1",
    "huber": "tau=0.5",
    "sketch-guard": "gamma=0.5,width=2",
    "trimmed-mean": "b=1",
    "tv": "lam=0.1",
    "dual": "inner=dissensus",
    "omit": "anew=true",
    "sleeper": "t0=4,inner=(line-search:direction=away)",
    "stale": "s=3",
    "clustered": "k=2",
    "erdos-renyi": "p=0.5",
    "near": "radius=2",
    "random-regular": "d=3",
}
"""settings of components without defaults, or whose defaults have no effect in so few rounds"""


def specs(kind: str) -> list[str]:
    """Return the specifications of all components of a kind."""
    return [f"{name}:{GIVEN[name]}" if name in GIVEN else name for name in list_component_names(kind)] + [
        *VARIANTS.get(kind, ())
    ]


def one_of(options: Sequence[Any], spec: str) -> Any:
    """Return the option of that component, which stays the same when other components are added."""
    return options[zlib.crc32(spec.encode()) % len(options)]


def runs() -> Iterator[Settings]:
    """Yield the settings in which each configuration differs from ``BASE``."""
    yield from ({"algorithm": algorithm} for algorithm in specs("algorithm"))
    conditions = ({"link": "drop=0.2"}, {"link": "age=3,drop=0.1"}, {"time_varying": "matching"})
    for algorithm in specs("algorithm"):
        yield {"algorithm": algorithm, "topology": "ring", "dtype": "float32", **one_of(conditions, algorithm)}
    yield from ({"algorithm": f"central-fista:penalty=({penalty})"} for penalty in specs("penalty"))
    attacks = ("alie", "two-faced", "sign-flip", "silent", "dissensus")
    for screen in specs("screen"):
        yield {"screen": screen, "byzantine": [{"count": 1, "attack": one_of(attacks, screen)}]}
    methods = [
        {"algorithm": algorithm, "screen": screen}
        for algorithm in ("diffusion", "gradient-tracking", "network-lasso")
        for screen in ("median", "cs-plus")
    ]
    for attack in specs("attack"):
        yield {**one_of(methods, attack), "byzantine": [{"count": 2, "attack": attack}]}
    yield from ({"byzantine": [{"count": 1, "poison": poison}]} for poison in list_component_names("poison"))
    yield from data_and_tasks()
    yield from links()
    yield from batches_and_planning()


def batches_and_planning() -> Iterator[Settings]:
    """Yield runs with enough ranks to be batched, and runs for which the plan chooses strengths or the length."""
    attacked = {"screen": "median", "byzantine": [{"count": 1, "attack": "nan"}]}
    for algorithm in ("diffusion", "laplacian", "pdmm", "gradient-tracking", "joint-sparse", "empirical-bayes"):
        yield {"algorithm": algorithm, "ranks": 12}
        yield {"algorithm": algorithm, "ranks": 12, **attacked}
    yield {"algorithm": "laplacian", "ranks": 70, "topology": "ring", "rounds": 0}
    tuned = {"algorithm": "laplacian", "ranks": 9, "rounds": 0, "tune": "strength=1:0.1"}
    yield from (tuned, {**tuned, "tune": "auto"}, {**tuned, "agreement": "trusting"}, {**tuned, **attacked})
    yield {"rounds": 0, **attacked}


def data_and_tasks() -> Iterator[Settings]:
    """Yield settings with every data set, task, partition, feature map and shift."""
    several = {"chem97", "digits-one-vs-rest", "exam", "hsb82", "watch"}
    fetched = ("school", "landmine", "computer-survey", "parkinsons", "wisdm")
    for data in list_component_names("data"):
        if data not in ("file", "images", "mnist", "fashion-mnist", "cifar10", "cifar100", *fetched):
            yield {"data": data, "rounds": 4, **({"tasks": "0-5"} if data in several else {})}
    yield {"data": f"file:{EXAMPLES / 'stations'},target=ozone", "ranks": 4, "held_out": 0.0}
    digits = {"data": "digits", "rounds": 4}
    network = [f"torch:{EXAMPLES / 'cnn.py'}:CNN"] if find_spec("torch") else []
    for task in ("softmax", "mlp:hidden=4x3,batch=5", *network):
        yield {**digits, "task": task, "algorithm": "diffusion:step_size=0.1"}
    for task in ("hinge", "logistic:batch=5", "least-squares", "gp-features", "many:inner=logistic"):
        partition = "iid" if task.startswith("many") else "natural"
        yield {"data": "digits-one-vs-rest", "ranks": 10, "task": task, "partition": partition, "rounds": 4} | {
            "algorithm": "diffusion:step_size=0.1"
        }
    yield {"data": "localisation", "algorithm": "laplacian:step_size=0.1", "task": "bearing", "standardise": False}
    yield from (
        {**digits, "partition": partition} for partition in list_component_names("partition") if partition != "natural"
    )
    yield from ({"features": features} for features in list_component_names("features"))
    yield from ({**digits, "shift": shift} for shift in list_component_names("shift"))
    yield {"stream": 2, "algorithm": "resilient-mtl:gamma=0.5,warm_up=2"}
    yield {"stream": 2, "algorithm": "laplacian:step_size=0.1/sqrt(t)"}
    layers = {**digits, "task": "mlp:hidden=4x3,batch=5", "private": "head"}
    for algorithm in ("diffusion", "cross-stitch", "mgda:form=sketch", "mgda-ub", "relationship-network"):
        yield {**layers, "algorithm": f"{algorithm}{',' if ':' in algorithm else ':'}step_size=0.1"}
    for gap in (100, 1e-9):
        yield {"algorithm": "joint-sparse", "stop": f"gap={gap}", "task": "least-squares:l2=0.1"}


def links() -> Iterator[Settings]:
    """Yield settings with every topology, kind of weights, compressor, time-varying graph and condition."""
    yield from ({"topology": topology, "ranks": 8} for topology in specs("topology") if topology != "file")
    yield {"topology": "file:florentine", "ranks": 15}
    yield from ({"topology": "ring", "weights": weights} for weights in list_component_names("weights"))
    one_peer = {"topology": "exponential:directed=true", "weights": "uniform"}
    for spec in ("activation:p=0.5", "matching", "one-peer-exponential"):
        yield {"time_varying": spec, **(one_peer if spec.startswith("one") else {})}
    for compressor in list_component_names("compressor"):
        for attack in (None, "alie", "two-faced"):
            groups = [{"count": 1, "attack": attack}] if attack else []
            yield {"compressor": compressor, "screen": "median" if attack else "average", "byzantine": groups}
        yield {"compressor": compressor, "algorithm": "pdmm"}
    yield {"compressor": "quantise:feedback=false", "link": "age=2,drop=0.2"}
    split = {"splits": ["0-2|3-5@3-7"], "join": "5@5"}
    for conditions in (split, {**split, "time_varying": "activation:p=0.5", "link": "drop=0.1"}, {"link": "age=4"}):
        yield conditions
        yield {**conditions, "screen": "median", "byzantine": [{"count": 1, "attack": "alie"}]}
    clock = {"transport": "simulated-async", "slow": "2:5x", "link": "delay=0.003,jitter=0.002,drop=0.1"}
    yield from ({**clock, "algorithm": algorithm} for algorithm in ("diffusion", "amtl", "laplacian"))


RESUMED: tuple[Settings, ...] = (
    {"algorithm": "gradient-tracking"},
    {"screen": "self-centred-clipping", "byzantine": [{"count": 1, "attack": "alie"}], "link": "age=3"},
    {"compressor": "top-k", "algorithm": "laplacian"},
)
"""runs that stop at a checkpoint and resume"""

ON_MPI: tuple[Settings, ...] = (
    {"algorithm": "diffusion"},
    {"algorithm": "pdmm"},
    {"algorithm": "trace-norm"},
    {"algorithm": "joint-sparse", "stop": "gap=100", "task": "least-squares:l2=0.1"},
    {"screen": "median", "byzantine": [{"count": 1, "attack": "alie"}]},
    {"screen": "cs-plus", "byzantine": [{"count": 2, "attack": "dissensus"}]},
    {"screen": "median", "byzantine": [{"count": 1, "attack": "oversize"}]},
    {"compressor": "quantise", "algorithm": "gradient-tracking"},
    {"link": "age=3,drop=0.1"},
    {"time_varying": "matching", "topology": "ring"},
)


def in_process(settings: Settings, resume: bool = False) -> str:
    """Return the digests of a run in this process; ``resume``: it stops half way and resumes from its checkpoint."""
    warnings.simplefilter("ignore")
    np.seterr(all="ignore")
    with tempfile.TemporaryDirectory() as folder:
        whole = {**BASE, **settings, "out": folder, "overwrite": True}
        try:
            if resume:
                half = whole["rounds"] // 2
                start_run(lambda: {**whole, "rounds": half, "checkpoint_every": half}, quiet=True)
                start_run(lambda: whole, quiet=True, resume=folder)
            else:
                start_run(lambda: whole, quiet=True)
        except CompatibilityError:  # a method that needs every message runs on perfect links
            perfect = {key: value for key, value in settings.items() if key not in ("link", "time_varying")}
            return in_process(perfect, resume) if perfect != settings else "refused"
        except DmtlError as error:
            return f"refused: {error}"
        return digests(Path(folder))


def on_mpi(settings: Settings) -> str:
    """Return the digests of a run as an MPI job."""
    with tempfile.TemporaryDirectory() as folder:
        whole = {**BASE, **settings, "out": folder, "overwrite": True, "patience": 60}
        code = f"from dmtl.cli.start import start_run; raise SystemExit(start_run(lambda: {whole!r}, quiet=True))"
        launcher = [str(Path(sys.executable).with_name("mpirun")), "--oversubscribe", "-n", str(whole["ranks"])]
        root = {f"{who}_ALLOW_RUN_AS_ROOT{how}": "1" for who in ("OMPI", "PRTE") for how in ("", "_CONFIRM")}
        done = subprocess.run(
            [*launcher, sys.executable, "-c", code], env={**os.environ, **root}, capture_output=True, timeout=120
        )
        return digests(Path(folder)) if done.returncode == 0 else f"exit code {done.returncode}"


def digests(folder: Path) -> str:
    """Return the digests of a run folder: one of all models, one of the last metrics."""
    models, figures = hashlib.sha256(), hashlib.sha256()
    states = choose_files(folder).members
    for rank, log in read_rank_logs(folder).items():
        file = read_arrays(states.get(f"rank-{rank:04d}.npz"))
        parts = [file[key] for key in file if key.startswith("model")]
        for part in sorted(f"{part.dtype} {part.shape} ".encode() + part.tobytes() for part in parts):
            models.update(part)
        last = [line for line in read_events(log)[0] if "loss" in line][-1]
        numbers = [value for key, value in last.items() if isinstance(value, float) and key not in ("time", "seconds")]
        figures.update(repr(sorted(numbers)).encode())
    return f"{models.hexdigest()[:16]} {figures.hexdigest()[:16]}"


def job(settings: Settings) -> tuple[str, str]:
    """Return the name and the digests of a run."""
    name = " ".join(f"{key}={value}" for key, value in settings.items()).replace(str(EXAMPLES), "examples")
    return name, in_process(settings)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--save", type=Path, help="write the digests to this file")
    parser.add_argument("--against", type=Path, help="compare them with those of this file")
    parser.add_argument("--only", default="", help="select the runs whose settings contain this text")
    given = parser.parse_args()
    chosen = [settings for settings in runs() if given.only in str(settings)]
    with ProcessPoolExecutor() as pool:
        digests = dict(pool.map(job, chosen, chunksize=4))
    if not given.only:
        digests |= {f"resumed {settings}": in_process(settings, resume=True) for settings in RESUMED}
        digests |= {f"MPI {settings}": on_mpi(settings) for settings in ON_MPI}
    refused = sum("refused" in value for value in digests.values())
    print(f"{len(digests)} runs, {refused} refused")
    for name, value in digests.items():
        if "refused" in value:
            print(f"{name}\n  {value}")
    if given.save:
        given.save.write_text(json.dumps(digests, indent=1))
    if not given.against:
        return 0
    before = json.loads(given.against.read_text())
    different = {name: value for name, value in digests.items() if before.get(name) != value}
    for name, value in different.items():
        print(f"differs: {name}\n  {before.get(name, 'no such run')}\n  {value}")
    print(f"{len(digests) - len(different)} equal, {len(different)} different")
    return int(bool(different))


if __name__ == "__main__":
    sys.exit(main())
