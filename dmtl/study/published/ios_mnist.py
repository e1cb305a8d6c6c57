"""Robust averaging on MNIST, with twelve ranks of which two are Byzantine."""

from __future__ import annotations

import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from statistics import NormalDist, median
from typing import Any, NamedTuple

import networkx as nx
import numpy as np

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.omniscient import Knowledge, bind_knowledge
from dmtl.core.node import Node, NodeState
from dmtl.core.task import Task
from dmtl.core.types import Attack, Mat, Mixed, Screen, Vec, View
from dmtl.data.pool import Dataset
from dmtl.network.topology import Topology
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.settings.registry import find_component
from dmtl.settings.specs import get_setting_types, make_from_spec
from dmtl.study.published import _mnist
from dmtl.study.published._published import Figure, Published

__all__ = ["STUDY", "make_budget_setting"]

ROUNDS, QUICK_ROUNDS = 2000, 1000
STEP = 0.9
"""The published step size in round 0. It decays as 1/sqrt(t)."""
METHOD = Diffusion(f"{STEP}/sqrt(t)")
TAU = {"iid": 0.1, "labels": 0.3}
"""The published clipping radius of CC and SCC for each split of the data."""
PENALTY = {"iid": 0.001, "labels": 0.5}
"""The published lambda of DRSA for each split of the data."""
ATTACKS: Mapping[str, Mapping[str, Any]] = {
    "none": {},
    "gaussian": {"sigma": 30.0, "around": "mean"},
    "sign-flip": {"of": "mean"},
    "isolation": {},
    "mimic": {"pick": "random"},
    "alie": {},
}
"""The attack of each column by its name in dmtl, with those of its published settings that dmtl supports."""
RULES = {
    "no comm.": "local",
    "WeiMean": "average",
    "CooMed": "median",
    "GeoMed": "geometric-median",
    "Krum": "krum",
    "TriMean": "trimmed-mean",
    "DRSA": "tv",
    "CC": "centred-clipping",
    "SCC": "self-centred-clipping",
    "FABA": "faba",
    "IOS": "ios",
}
"""The name in dmtl of each published rule. 'local' is an algorithm, and the others are screens."""
SPLITS = {"iid": "equal random parts", "labels": "one label on each honest rank"}
ACCURACIES: Mapping[tuple[str, str], Mapping[str, Sequence[float | None]]] = {
    ("erdos-renyi", "iid"): {
        "no comm.": (90.24, None, None, None, None, None),
        "WeiMean": (91.70, 13.78, 30.93, 90.18, 91.63, 91.67),
        "CooMed": (91.58, 91.56, 87.00, 91.52, 91.46, 91.52),
        "GeoMed": (91.70, 91.68, 87.10, 91.29, 91.70, 91.69),
        "Krum": (90.83, 90.83, 91.23, 90.89, 90.91, 91.45),
        "TriMean": (91.73, 91.61, 86.34, 91.57, 91.61, 91.62),
        "DRSA": (91.69, 91.62, 90.27, 91.61, 91.64, 91.64),
        "CC": (91.68, 91.69, 31.57, 91.51, 91.63, 91.63),
        "SCC": (91.72, 91.74, 32.56, 91.59, 91.71, 91.70),
        "FABA": (91.69, 91.67, 91.71, 91.68, 91.64, 91.67),
        "IOS": (91.68, 91.68, 91.66, 91.66, 91.70, 91.68),
    },
    ("erdos-renyi", "labels"): {
        "no comm.": (10.00, None, None, None, None, None),
        "WeiMean": (91.70, 13.63, 20.89, 10.00, 91.53, 91.21),
        "CooMed": (75.49, 77.92, 66.38, 41.56, 78.74, 82.46),
        "GeoMed": (88.00, 88.63, 23.35, 73.01, 88.68, 89.14),
        "Krum": (19.71, 19.76, 19.16, 19.76, 29.20, 63.79),
        "TriMean": (91.61, 90.40, 70.97, 54.47, 87.54, 82.56),
        "DRSA": (76.43, 89.38, 10.50, 88.60, 85.27, 60.69),
        "CC": (91.60, 91.56, 45.16, 80.03, 91.53, 91.13),
        "SCC": (91.70, 91.57, 20.89, 83.80, 91.52, 91.21),
        "FABA": (91.61, 91.54, 91.55, 91.53, 88.91, 86.87),
        "IOS": (91.70, 91.60, 91.61, 91.55, 88.22, 86.61),
    },
    ("two-castles", "labels"): {
        "WeiMean": (91.73, 15.79, 48.99, 10.00, 91.66, 91.11),
        "CooMed": (77.60, 80.23, 74.55, 33.39, 81.03, 82.03),
        "GeoMed": (89.29, 89.66, 8.36, 10.00, 89.90, 88.63),
        "Krum": (17.45, 19.74, 10.10, 19.74, 29.17, 82.62),
        "TriMean": (91.72, 90.08, 72.02, 58.53, 87.21, 77.85),
        "DRSA": (81.55, 89.24, 11.35, 78.87, 86.06, 61.37),
        "CC": (91.67, 91.60, 48.99, 86.48, 91.64, 91.16),
        "SCC": (91.73, 91.55, 48.99, 86.12, 91.65, 91.11),
        "FABA": (91.72, 91.68, 91.66, 91.64, 88.90, 82.86),
        "IOS": (91.73, 91.68, 91.66, 91.64, 88.84, 82.78),
    },
    ("octopus", "labels"): {
        "CC": (89.26, 89.17, 32.20, 62.48, 89.23, 89.14),
        "SCC": (90.19, 90.16, 32.24, 67.80, 90.24, 90.10),
        "FABA": (89.26, 89.26, 89.26, 89.24, 89.09, 88.87),
        "IOS": (90.19, 90.21, 90.21, 90.20, 89.82, 89.49),
    },
}
"""The accuracy under each of ``ATTACKS``, by graph and split of the data and then by rule, or None if not published."""


@dataclass(frozen=True)
class NoData(Task):
    """The task of a Byzantine rank, which has no data in the published programs."""

    dim: int

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        return 0.0

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        return np.zeros_like(w)


class HonestMean(Screen):
    """The screen of a Byzantine rank. It averages the honest messages, from which the rank computes malicious ones."""

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        is_honest = [source not in view.colluders for source in view.sources]
        if len(rows) <= len(is_honest):  # In round 0 the other rushing attacker has sent no message.
            is_honest = [True] * (len(rows) - 1)
        return Mixed(rows[1:][is_honest].mean(axis=0), np.ones(len(rows) - 1))


class Network(NamedTuple):
    """A graph and its Byzantine ranks."""

    graph: nx.Graph
    byzantine: tuple[int, ...]

    def list_honest_ranks(self) -> list[int]:
        """Return the honest ranks."""
        return [rank for rank in self.graph if rank not in self.byzantine]

    def count_byzantine_neighbours(self, rank: int) -> int:
        """Return the number of Byzantine neighbours of a rank."""
        return sum(neighbour in self.byzantine for neighbour in self.graph[rank])

    def drop_byzantine_ranks(self) -> Network:
        """Return the graph of the honest ranks, which the published runs without an attack use."""
        return Network(nx.convert_node_labels_to_integers(self.graph.subgraph(self.list_honest_ranks())), ())


def make_budget_setting(screen_name: str, byzantine_count: int) -> dict[str, Any]:
    """Return a screen's setting b or f for the number of Byzantine neighbours, or an empty dict if it has neither."""
    return {key: byzantine_count for key in ("b", "f") if key in get_setting_types("screen", screen_name)}


@cache
def _make_network(name: str) -> Network:
    """Return a published graph with its Byzantine ranks, drawn by the published seeds of Python's generator."""
    if name == "octopus":
        return Network(find_component("topology", name)().graph(12, 0), (6, 7))
    if name == "two-castles":
        return Network(
            find_component("topology", name)().graph(12, 0), tuple(sorted(random.Random(40).sample(range(12), 2)))
        )
    rng = random.Random(300)
    graph = nx.fast_gnp_random_graph(12, 0.7, seed=rng)
    while not nx.is_connected(graph):
        graph = nx.fast_gnp_random_graph(12, 0.7, seed=rng)
    return Network(graph, tuple(sorted(rng.sample(range(12), 2))))


def _build_screen(name: str, split: str, network: Network, rank: int, rounds: int) -> Screen:
    """Return a screen with the published settings, which include the number of Byzantine neighbours of this rank."""
    screen_settings = make_budget_setting(name, network.count_byzantine_neighbours(rank))
    if name in ("centred-clipping", "self-centred-clipping"):
        screen_settings = {"tau": TAU[split]}
    if name == "tv":  # The published force decays with the step size. dmtl's is constant, and takes the last value.
        weight = 1 / (1 + float(np.mean([degree for _, degree in network.graph.degree])))
        screen_settings["lam"] = PENALTY[split] * STEP / math.sqrt(rounds) / (2 * weight)
    screen: Screen = make_from_spec("screen", {"name": name, **screen_settings})
    return screen


def _build_attack(name: str, network: Network) -> Attack:
    """Return an attack with the published settings."""
    attack_settings = dict(ATTACKS[name])
    if name == "alie":  # The paper sends mu + z s, where z depends on the neighbourhood of the victim.
        victims = [rank for rank in network.list_honest_ranks() if network.count_byzantine_neighbours(rank)]
        attack_settings["z"] = -median(
            _compute_alie_z(network.graph.degree[rank], network.count_byzantine_neighbours(rank)) for rank in victims
        )
    attack: Attack = make_from_spec("attack", {"name": name, **attack_settings})
    return attack


def _compute_alie_z(neighbour_count: int, byzantine_count: int) -> float:
    """Return the factor z of the attack ALIE for a victim with these numbers of all and of Byzantine neighbours."""
    return NormalDist().inv_cdf((neighbour_count - ((neighbour_count + 1) // 2 - byzantine_count)) / neighbour_count)


@cache
def _build_tasks(path: Path, split: str) -> tuple[list[Task], _mnist.Images]:
    """Return the tasks of the ten honest ranks, and the images.

    With the ``split`` "labels" each rank has one digit, and otherwise every tenth image.
    """
    data = _mnist.read_prepared_images(path)
    owners = data.y if split == "labels" else np.arange(len(data.y)) % 10
    softmax = make_from_spec("task", {"name": "softmax", "l2": 0.01, "batch": 32})
    no_rows = data.x[:0], data.y[:0].astype(np.float64)
    rows_by_rank = [np.flatnonzero(owners == rank) for rank in range(10)]
    tasks = [
        softmax.build(Dataset(data.x[rows], data.y[rows].astype(np.float64), *no_rows, *no_rows, classes=10))
        for rows in rows_by_rank
    ]
    return tasks, data


def _compute_accuracy(models: Sequence[Vec], data: _mnist.Images) -> float:
    """Return the mean test accuracy of models, in percent."""
    is_correct = [(data.test_x @ w[:-10].reshape(-1, 10) + w[-10:]).argmax(axis=1) == data.test_y for w in models]
    return 100 * float(np.mean(is_correct))


def _run_experiment(row_settings: Mapping[str, Any], seed: int, is_quick: bool, path: Path) -> Mapping[str, float]:
    """Return the mean accuracy of the honest ranks over the last tenth of the rounds, as published."""
    rounds = QUICK_ROUNDS if is_quick else ROUNDS
    tasks, data = _build_tasks(path, row_settings["split"])
    if row_settings["rule"] == "local":
        return {"accuracy": _compute_accuracy(_train_alone(tasks, seed, rounds), data)}
    network = _make_network(row_settings["graph"])
    if row_settings["attack"] == "none":
        network = network.drop_byzantine_ranks()
    nodes = _build_nodes(row_settings, network, tasks, seed, rounds)
    accuracies: list[float] = []
    models: dict[int, Vec] = {}
    evaluation_interval = rounds // 20

    def record_accuracy(rank: int, state: NodeState) -> None:
        models[rank] = state.x
        if rank == len(nodes) - 1 and state.view.round > rounds - 2 * evaluation_interval:
            accuracies.append(
                _compute_accuracy([models[honest_rank] for honest_rank in network.list_honest_ranks()], data)
            )

    run_nodes(
        nodes, rounds, record_accuracy, evaluation_interval, states=[node.start(np.zeros(7850)) for node in nodes]
    )
    return {"accuracy": float(np.mean(accuracies))}


def _build_nodes(
    row_settings: Mapping[str, Any], network: Network, honest_tasks: Sequence[Task], seed: int, rounds: int
) -> list[Node]:
    """Return the nodes of all ranks, with the screen and the attack that ``row_settings`` name.

    The Byzantine ranks have no data, and compute their messages from the mean of the honest ones.
    """
    topology = Topology(network.graph, find_component("weights", "metropolis")(network.graph))
    tasks: dict[int, Task] = dict.fromkeys(network.byzantine, NoData(7850))
    tasks |= zip(network.list_honest_ranks(), honest_tasks, strict=True)
    nodes = []
    for rank in network.graph:
        view = topology.view(rank, seed, True, network.byzantine if rank in network.byzantine else ())
        if rank in network.byzantine:
            mean_screen = HonestMean()
            knowledge = Knowledge(rank, topology, METHOD, mean_screen, network.byzantine, tasks.__getitem__)
            attack = bind_knowledge(_build_attack(row_settings["attack"], network), knowledge)
            nodes.append(Node(view, tasks[rank], METHOD, mean_screen, attack, dtype=np.float32))
        else:
            screen = _build_screen(row_settings["rule"], row_settings["split"], network, rank, rounds)
            nodes.append(Node(view, tasks[rank], METHOD, screen, dtype=np.float32))
    return nodes


def _train_alone(tasks: Sequence[Task], seed: int, rounds: int) -> list[Vec]:
    """Return the models of ranks without neighbours."""
    topology = Topology(nx.empty_graph(1), np.eye(1))
    models = []
    for rank, task in enumerate(tasks):
        node = Node(topology.view(0, seed + rank, True), task, METHOD, Average(), dtype=np.float32)
        models.append(run_nodes([node], rounds)[0].x)
    return models


def _list_figures() -> list[Figure]:
    """Return the published numbers of the tables, with the settings of the runs that reproduce them."""
    return [
        Figure(
            f"{graph}, {SPLITS[split]}",
            f"{rule} ({RULES[rule]})",
            attack,
            f"{accuracy:.1f}",
            {"graph": graph, "split": split, "rule": RULES[rule], "attack": attack},
            "accuracy",
        )
        for (graph, split), accuracies_by_rule in ACCURACIES.items()
        for rule, accuracies in accuracies_by_rule.items()
        for attack, accuracy in zip(ATTACKS, accuracies, strict=True)
        if accuracy is not None
    ]


def _is_in_quick_run(figure: Figure) -> bool:
    row_settings = figure.settings
    return (row_settings["graph"], row_settings["split"]) == ("erdos-renyi", "labels") and row_settings["attack"] in (
        "none",
        "gaussian",
        "alie",
    )


STUDY = Published(
    "Robust averaging on MNIST, twelve ranks, two of them Byzantine",
    "Wu, Chen and Ling, Byzantine-resilient decentralized stochastic optimization with robust aggregation rules, IEEE "
    "Transactions on Signal Processing 71, 2023 (tables of the authors' program)",
    "mean test accuracy of the honest ranks, in %",
    _list_figures(),
    _run_experiment,
    45.0,
    _is_in_quick_run,
    (
        "2,000 rounds from zero, published: 50,000 from random models of length 530.",
        "isolation and sign-flip use the messages that a Byzantine rank receives, not those of its victim.",
        "mimic copies one rank in all rounds, published: another one in every round.",
        "tv has the force of the published last round in all rounds.",
    ),
    _mnist.MNIST,
)
