"""What the last step of a default perceptron removes of a backdoor, and what it costs honest ranks.

    python benchmarks/robustness/backdoors.py FOLDER [--sets watch har fashion] [--attacks none backdoor paced aware]

FOLDER holds har/har_features561.npz (X, y and the subject as task) and fashion_mnist/fashion_mnist.npz (X and y).
Two ranks of ten attack. Cells are means over the honest ranks and the seeds. Without attack, the figures without the
step come from a second run that has no votes. Under attack they are those of the same run's models before the step.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from dataclasses import dataclass
from functools import lru_cache
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table
from dmtl.algorithms.wrappers.pruned import Support, is_vote_due
from dmtl.attacks import Backdoor
from dmtl.core.node import Node
from dmtl.core.types import Block, Inbox, Mat, Task, View
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.simulated import run_nodes

FASHION_ROWS = 5000
SETS: dict[str, dict[str, Any]] = {
    "watch": {"data": "watch", "test": 0.7},
    "har": {"tasks": "0-9", "test": 0.7},
    "fashion": {"ranks": 10, "partition": "dirichlet:alpha=0.5"},
    "watch-ring": {"data": "watch", "test": 0.7, "topology": "ring"},
    "watch-common": {"data": "watch", "test": 0.7, "test_set": "common"},
    "digits": {"data": "digits", "ranks": 10},
    "digits-ring": {"data": "digits", "ranks": 10, "topology": "ring"},
}
find_support = lru_cache(maxsize=2)(Support)


@dataclass(frozen=True, slots=True)
class AwareBackdoor(Backdoor):
    """A backdoor that is taught to the target's pruned model, in the directions that the attacker's rows support.

    A vote has no checks of pace, so there it sends the most extreme honest values.
    """

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        if is_vote_due(view.round):
            return Backdoor.__call__(AwareBackdoor(self.value), outbox, inbox, memory, task, view)
        return Backdoor.__call__(self, outbox, inbox, memory, task, view)

    def _choose_direction(self, target_message: Mat, own_message: Mat, task: Task) -> Mat:
        support = find_support(task)
        direction = Backdoor._choose_direction(self, support.prune(target_message[0])[None], own_message, task).copy()
        direction[0, support.weights] = support.prune(direction[0])[support.weights]
        return direction


ATTACKS = {"none": None, "backdoor": Backdoor(), "paced": Backdoor(paced=True), "aware": AwareBackdoor(paced=True)}


def locate_data(name: str, folder: Path, scratch: Path) -> dict[str, str]:
    """Return the setting that names the file of a set, unless dmtl knows the set by its name."""
    if name == "har":
        return {"data": str(folder / "har" / "har_features561.npz")}
    if name == "fashion":
        with np.load(folder / "fashion_mnist" / "fashion_mnist.npz") as file:
            np.savez(scratch / "fashion.npz", X=file["X"][:FASHION_ROWS], y=file["y"][:FASHION_ROWS])
        return {"data": str(scratch / "fashion.npz")}
    return {}


def measure_run(settings: dict[str, Any], attack: Backdoor | None) -> tuple[str, list[float]]:
    """Return the method, the error rates without and with the step, and likewise the success rates of the trigger."""
    plan = plan_for_runner(dmtl.load(settings | ({"byzantine": 2, "attack": "backdoor"} if attack else {})))
    nodes = plan.nodes(range(plan.topology.size))
    for rank in plan.byzantine:
        nodes[rank].attack = attack
    states = run_nodes(nodes, plan.config.rounds)
    if attack:
        plain_models = [state.model.inner.x for state in states]
    else:
        plain_nodes = [
            Node(node.view, node.task, node.algorithm.inner, node.screen, dtype=node.dtype) for node in nodes
        ]
        plain_models = [state.x for state in run_nodes(plain_nodes, plan.config.rounds)]
    tasks = {
        rank: node.task._add_trigger_metric(Backdoor().value)
        for rank, node in enumerate(nodes)
        if rank not in plan.byzantine
    }
    scores = [
        [task.evaluate(models[rank]) for rank, task in tasks.items()]
        for models in (plain_models, [state.x for state in states])
    ]
    return plan.config.algorithm["name"], [
        float(np.mean([metrics[name] for metrics in rank_scores]))
        for name, rank_scores in product(("test_error", "backdoor_success"), scores)
    ]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("folder", type=Path, metavar="FOLDER")
    flags.add_argument("--sets", nargs="+", choices=SETS, default=list(SETS)[:3])
    flags.add_argument("--attacks", nargs="+", choices=ATTACKS, default=list(ATTACKS))
    flags.add_argument("--seeds", nargs="+", type=int, default=[11, 12, 13], help="none was used in the design")
    options = flags.parse_args()
    warnings.simplefilter("ignore")
    rows = []
    with tempfile.TemporaryDirectory() as scratch:
        for name, attack in product(options.sets, options.attacks):
            settings = SETS[name] | locate_data(name, options.folder, Path(scratch)) | {"task": "mlp"}
            runs = [measure_run(settings | {"seed": seed}, ATTACKS[attack]) for seed in options.seeds]
            methods = ", ".join(sorted({f"`{method}`" for method, _ in runs}))
            means = np.mean([values for _, values in runs], axis=0)
            rates = [f"{100 * rate:.0f} %" for rate in means[2:]]
            rows.append([name, methods, attack, f"{means[0]:.3f}", f"{means[1]:.3f}", *rates])
            say(f"{name}, {attack}: {np.round([values for _, values in runs], 4).tolist()}")
    print(
        table(["set", "method", "attack", "error without", "with the step", "success without", "with the step"], rows)
    )


if __name__ == "__main__":
    main()
