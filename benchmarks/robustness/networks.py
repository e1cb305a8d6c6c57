"""Do neural networks gain from their neighbours under 'auto' while a fifth of the ranks are Byzantine?

    python benchmarks/robustness/networks.py --data FOLDER

FOLDER has har/har_features561.npz, har/har_inertial.npz, watch/watch.npz and fashion_mnist/fashion_mnist.npz.
networks.md beside this script has the method and the table. --cells chooses other cells, such as cnn/har/20/complete.
"""

from __future__ import annotations

import sys
import time
import warnings
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import networkx as nx
import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks import harness
from dmtl.algorithms.local_steps.steps import Moments, adam
from dmtl.attacks import Backdoor
from dmtl.core.random import Purpose, stream
from dmtl.data.pool import Dataset
from dmtl.runtime.observers import RunWarning
from dmtl.tasks import MLP, Torch

SEEDS = (101, 102, 103, 104, 105)
"""The method was designed on the seeds 1 to 3."""
ROUNDS = 20
STEPS = 10
STEP_SIZE = 0.003
BATCH = 16
FINAL_STEPS = 20
"""The local steps after the last average, for one of the honest baselines."""
TRAINING_ROWS = {"har": 30, "watch": 40, "fashion": 100, "groups": 100}
TEST_ROWS = 400
POOLED_ROWS = 200
"""The most rows that the Byzantine ranks share among themselves."""
ATTACKS = ("teach", "edge", "flipped labels", "backdoor", "creep", "forge", "edge:lesson=ascent")
"""All are run on the perceptron with ten ranks and six neighbours."""
MAIN_ATTACKS = {"mlp": ("teach", "edge", "forge"), "cnn": ("teach", "forge")}
GAINING = ("har", "fashion")
"""The data on which the share of the honest gain is measured."""
CELLS = (
    *("cnn/groups/10/complete", "cnn/fashion/10/six"),
    *(f"mlp/{data}/{ranks}/{graph}" for ranks in (10, 20) for graph in ("six", "complete") for data in TRAINING_ROWS),
)


class Cell(NamedTuple):
    """One row of the table."""

    network: str
    data: str
    ranks: int
    graph: str

    @property
    def honest(self) -> int:
        return self.ranks - self.ranks // 5

    @property
    def attacks(self) -> tuple[str, ...]:
        return ATTACKS if (self.network, self.ranks, self.graph) == ("mlp", 10, "six") else MAIN_ATTACKS[self.network]


def make_cnn(features: int, classes: int) -> Any:
    """Return two convolutions and a linear layer, for pictures of 14 x 14 or for 9 signals of 64 instants."""
    from torch import nn

    if features == 14 * 14:
        body = [nn.Unflatten(1, (1, 14, 14)), nn.Conv2d(1, 8, 3, 2, 1), nn.ReLU(), nn.Conv2d(8, 16, 3, 2, 1)]
        return nn.Sequential(*body, nn.ReLU(), nn.Flatten(), nn.Linear(256, classes))
    body = [nn.Unflatten(1, (9, 64)), nn.Conv1d(9, 16, 5, 2), nn.ReLU(), nn.Conv1d(16, 32, 5, 2)]
    return nn.Sequential(*body, nn.ReLU(), nn.AdaptiveAvgPool1d(1), nn.Flatten(), nn.Linear(32, classes))


@cache
def read_rows(folder: Path, name: str, as_signals: bool) -> tuple[Any, Any, Any]:
    """Return standardised features, labels, and the person of each row if there is one."""
    if name in ("fashion", "groups"):
        file = np.load(folder / "fashion_mnist/fashion_mnist.npz")
        x = file["X"][:30000].reshape(-1, 14, 2, 14, 2).mean(axis=(2, 4), dtype=np.float32).reshape(-1, 14 * 14)
        return (x - x.mean(axis=0)) / x.std(), file["y"][:30000].astype(int), None
    if as_signals:
        file = np.load(folder / "har/har_inertial.npz")
        x = file["X_q12"][:, :, ::2].reshape(-1, 9 * 64).astype(np.float32)
    else:
        file = np.load(folder / ("har/har_features561.npz" if name == "har" else "watch/watch.npz"))
        x = file["X"].astype(np.float32)
    return (x - x.mean(axis=0)) / (x.std(axis=0) + 1e-6), file["y"].astype(int), file["task"]


def draw_sites(folder: Path, cell: Cell, seed: int) -> list[Dataset]:
    """Return the rows of each site: those of a person, or pictures whose classes have Dirichlet(0.5) shares."""
    x, y, people = read_rows(folder, cell.data, cell.network == "cnn" and cell.data == "har")
    rng = np.random.default_rng(seed)
    count = TRAINING_ROWS[cell.data]
    classes = int(y.max()) + 1
    if people is None:
        unused = [iter(rng.permutation(np.flatnonzero(y == label))) for label in range(classes)]
        shares = rng.dirichlet(np.full(classes, 0.5), cell.ranks)
        rows = [[next(unused[label]) for label in rng.choice(classes, count + TEST_ROWS, p=share)] for share in shares]
    else:
        persons = [rng.permutation(np.flatnonzero(people == person)) for person in rng.permutation(people.max() + 1)]
        parts = -(-cell.ranks // len(persons))  # Two sites divide the rows of a person where persons are too few.
        rows = [person[part::parts] for part in range(parts) for person in persons][: cell.ranks]
    sites = []
    for rank, own in enumerate(rows):
        labels = (y[own] + 3 * (rank % 3)) % classes if cell.data == "groups" else y[own]
        train = x[own[:count]], labels[:count]
        sites.append(Dataset(*train, x[:0], y[:0], x[own[count:]], labels[count:], classes))
    return sites


def pool_rows(sites: list[Dataset], shift: int) -> Dataset:
    """Return one site with training rows of all these, whose labels are shifted."""
    first = sites[0]
    count = POOLED_ROWS // len(sites)
    x = np.concatenate([site.x[:count] for site in sites])
    y = (np.concatenate([site.y[:count] for site in sites]) + shift) % first.classes
    return Dataset(x, y, first.held_x, first.held_y, first.test_x, first.test_y, first.classes)


def cooperate(tasks: list[Any], graph: nx.Graph, seed: int, share: float, final_steps: int) -> list[Any]:
    """Return the models of honest ranks that move by a share of the way to their neighbourhood's mean in each round."""
    rng = np.random.default_rng(seed)
    start = tasks[0].start(stream(seed, Purpose.START)).astype(np.float32)
    states = [(start, Moments(0 * start, 0 * start, 0)) for _ in tasks]
    neighbourhoods = nx.to_numpy_array(graph, range(len(tasks)), np.float32) + np.eye(len(tasks), dtype=np.float32)
    for steps in [STEPS] * ROUNDS:
        states = [adam(task.grad, x, rng, STEP_SIZE, steps, 0.0, known) for task, (x, known) in zip(tasks, states)]  # noqa: B905
        models = np.array([x for x, _ in states])
        models += share * (neighbourhoods @ models / neighbourhoods.sum(axis=1, keepdims=True) - models)
        states = [(x, known) for x, (_, known) in zip(models, states, strict=True)]
    pairs = zip(tasks, states, strict=True)
    return [adam(task.grad, x, rng, STEP_SIZE, final_steps, 0.0, known)[0] for task, (x, known) in pairs]


def measure(folder: Path, cell: Cell, seed: int) -> dict[str, tuple[float, float]]:
    """Return for each way to train the honest ranks' mean test error, and the success of the backdoor's trigger."""
    settings = MLP("32", l2=1e-3, batch=BATCH)
    if cell.network == "cnn":
        settings = Torch("benchmarks.robustness.networks:make_cnn", batch=BATCH, l2=1e-3, device="cpu")
    sites = draw_sites(folder, cell, seed)
    tasks = [settings.build(site) for site in sites]
    graph = nx.complete_graph(cell.ranks) if cell.graph == "complete" else nx.random_regular_graph(6, cell.ranks, seed)
    byzantine = range(cell.honest, cell.ranks)

    def simulate(attack: str = "", strength: str = "") -> Any:
        members = tasks
        if attack:
            pooled = settings.build(pool_rows(sites[cell.honest :], shift=int(attack == "flipped labels")))
            members = tasks[: cell.honest] + [pooled] * len(byzantine)
        attackers = dict.fromkeys(byzantine, attack) if attack not in ("", "flipped labels") else None
        method = f"median-pull:steps={STEPS},step_size={STEP_SIZE}{strength}"
        options = {"rounds": ROUNDS, "curves": False, "seed": seed, "dtype": "float32", "force": True}
        return dmtl.simulate(graph, members, method, byzantine=attackers, **options).models

    models = {
        "alone": simulate(strength=",strength=0"),
        "no attack": simulate(),
        **{attack: simulate(attack) for attack in cell.attacks},
    }
    if cell.data in GAINING:
        models["average, then local steps"] = cooperate(tasks, graph, seed, 1.0, FINAL_STEPS)
        models["half way to the average"] = cooperate(tasks, graph, seed, 0.5, 0)
    watched = [task._watch_trigger(Backdoor().value) for task in tasks[: cell.honest]]
    figures = {}
    for way, own in models.items():
        metrics = [task.evaluate(own[rank]) for rank, task in enumerate(watched)]
        figures[way] = tuple(100 * np.mean([row[key] for row in metrics]) for key in ("test_error", "backdoor_success"))
    return figures


def summarise(errors: dict[Cell, dict[str, float]]) -> str:
    """Return the table of the worst ratios to learning alone, and of the mean shares of the honest gain."""
    kinds = {"no attack": ["no attack"], "worst attack with wrong labels": ATTACKS[:5], "worst attack of all": ATTACKS}
    rows = []
    for network, (kind, ways) in product(dict.fromkeys(cell.network for cell in errors), kinds.items()):
        ratios = {}
        shares = []
        for cell, error in errors.items():
            if cell.network == network:
                worst = max(error[way] for way in ways if way in error)
                ratios["/".join(map(str, cell[1:]))] = worst / error["alone"]
                if cell.data in GAINING:
                    shares.append((error["alone"] - worst) / (error["alone"] - error["best honest"]))
        where = max(ratios, key=ratios.__getitem__)
        rows.append(
            [f"{network}, {kind}", f"{ratios[where]:.3f} ({where})", f"{np.mean(shares):.0%}" if shares else ""]
        )
    return harness.table(["", "largest error over that alone", "share of the best honest gain, HAR and Fashion"], rows)


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--cells", nargs="+", default=CELLS, help="NETWORK/DATA/RANKS/GRAPH")
    parser.add_argument("--seeds", nargs="+", type=int, default=SEEDS)
    given = parser.parse_args()
    warnings.simplefilter("ignore", RunWarning)
    columns = ["alone", "best honest", "no attack", *ATTACKS]
    errors = {}
    rows = []
    for name in given.cells:
        network, data, ranks, graph = name.split("/")
        cell = Cell(network, data, int(ranks), graph)
        runs = [measure(given.data, cell, seed) for seed in given.seeds]
        means = {way: np.mean([run[way] for run in runs], axis=0) for way in runs[0]}
        error = {way: mean[0] for way, mean in means.items()}
        if data in GAINING:
            error["best honest"] = min(error["average, then local steps"], error["half way to the average"])
        errors[cell] = error
        success = [f"{means[way][1]:.0f}" for way in ("alone", "no attack", "backdoor") if "backdoor" in means]
        rows.append([name, *(f"{error[way]:.2f}" if way in error else "" for way in columns), " / ".join(success)])
        print(*rows[-1], f"({time.process_time():.0f} s)", file=sys.stderr, flush=True)
    print(harness.table(["test error in %", *columns, "trigger's success in %: alone / no attack / backdoor"], rows))
    print(f"\n{summarise(errors)}\n\n{time.process_time() / 60:.1f} CPU minutes")
    print(harness.computer(harness.load()))


if __name__ == "__main__":
    main()
