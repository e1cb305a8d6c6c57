"""What ``laplacian:strength=auto`` gains over learning alone, what attacks take from that, and what a round costs.

    python benchmarks/robustness/learnt_strength.py [--parts errors time] [--seeds 41 42]

A cell of the first table has the honest ranks' test error over that of ``local:best=true``: the mean over the draws,
and in brackets the worst draw. For classes the error is the log loss. Under attack a fifth of the ranks are Byzantine,
and the worst attack of each draw counts. The second table has the time of a round over that of ``solver=proximal``,
measured in turns on 15 tasks with 1,000 features.
"""

from __future__ import annotations

import sys
import time
import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import alternated, parser, planned, spread, table
from benchmarks.robustness.personalised import evaluate
from benchmarks.robustness.real_tables import RANKS, draw_tasks
from dmtl.core.types import Block, Inbox, Task, View

Settings = dict[str, Any]

LEARNT = "laplacian:strength=auto"
SIX_NEIGHBOURS = "random-regular:d=6"
FALSE_VOTES = "benchmarks.robustness.learnt_strength:FalseVotes"
ATTACKS = ("sign-flip", "hug", "push", f"{FALSE_VOTES}:vote=-100", f"{FALSE_VOTES}:vote=100")
COLUMNS: dict[str, tuple[Settings, Sequence[str]]] = {
    "median, `strength=1`": ({"algorithm": "laplacian", "screen": "median", "rounds": 100}, ()),
    "no screen": ({"algorithm": LEARNT}, ()),
    "median": ({"algorithm": LEARNT, "screen": "median"}, ()),
    "median, attacked": ({"algorithm": LEARNT, "screen": "median"}, ATTACKS),
    "`--screen auto`, attacked": ({"algorithm": "laplacian", "screen": "auto"}, ATTACKS[:3]),
}
GENERATED: dict[str, Settings] = {
    "three clusters": {"data": "synthetic:rows=30"},
    "unrelated tasks": {"data": f"synthetic:rows=30,clusters={RANKS}"},
    "tasks that vary along a ring": {"data": "synthetic:rows=30,shape=graph-smooth", "topology": "ring"},
    "digits with skewed classes": {"data": "digits", "partition": "dirichlet:alpha=0.3", "test": 0.7},
}


@dataclass(frozen=True)
class FalseVotes(dmtl.Attack):
    """The honest proposal, with the same extreme vote on both variances."""

    vote: float

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        forged = outbox.copy()
        forged[:, 1:] = self.vote
        return forged, memory


def measure_error(settings: Settings, attackers: Sequence[int]) -> float:
    """Return the mean error of the ranks that are no ``attackers``."""
    return float(np.mean([rank.get("test_rmse") or rank["test_loss"] for rank in evaluate(settings, attackers)]))


def measure_ratio(draw: Settings, method: Settings, attacks: Sequence[str]) -> float:
    """Return the error of a method over that of learning alone, under the worst of the ``attacks`` if there are any."""
    attackers = np.random.default_rng(draw["seed"]).permutation(RANKS)[: RANKS // 5].tolist() if attacks else []
    settings = {"topology": SIX_NEIGHBOURS, "force": True, "truthful_scales": False} | method | draw
    groups = [[{"ranks": sorted(attackers), "attack": attack}] for attack in attacks] or [[]]
    error = max(measure_error(settings | {"byzantine": group}, attackers) for group in groups)
    return error / measure_error(draw | {"algorithm": "local:best=true", "rounds": 1}, attackers)


def tabulate_errors(seeds: Sequence[int], folder: Path) -> str:
    """Return the table of errors, with a row for each kind of tasks."""
    real = [draw_tasks(name, seeds[0], folder / f"{name}.npz") for name in ("Produc", "USSeatBelts")]
    kinds = {
        "two real tables, 1,000 rounds": [draw | {"rounds": 1000} for draw in real],
        **{name: [data | {"ranks": RANKS, "seed": seed} for seed in seeds] for name, data in GENERATED.items()},
    }
    rows = []
    for name, draws in kinds.items():
        columns = ([measure_ratio(draw, *column) for draw in draws] for column in COLUMNS.values())
        rows.append([name, *(f"{np.mean(ratios):.2f} ({max(ratios):.2f})" for ratios in columns)])
    return table(["tasks", *COLUMNS], rows)


def time_rounds(nodes: Sequence[dmtl.Node], rounds: int = 40) -> float:
    """Return the processor seconds of the nodes' steps, which each takes by itself as on an MPI rank."""
    states = [node.start() for node in nodes]
    mailboxes = [node.mailbox() for node in nodes]
    seconds = 0.0
    for _ in range(rounds):
        outboxes = [node.send(state)[0] for node, state in zip(nodes, states, strict=True)]
        for rank, (node, mailbox) in enumerate(zip(nodes, mailboxes, strict=True)):
            mailbox.post(outboxes[rank])
            mailbox.received[:] = [outboxes[source].common for source in node.view.sources]
            start = time.process_time()
            states[rank] = node.step(states[rank], mailbox.open())
            seconds += time.process_time() - start
    return seconds


def tabulate_time() -> str:
    """Return the table of the time of a round, with a row for each screen and size of the tasks."""
    rows = []
    for screen in ("average", "median"):
        for task_rows in (50, 500):
            data = f"synthetic:rows={task_rows},features=1000"
            settings = {"data": data, "ranks": 15, "topology": SIX_NEIGHBOURS, "screen": screen}
            networks = (planned(settings | {"algorithm": name})[1] for name in (LEARNT, "laplacian:solver=proximal"))
            pairs = alternated(5, *(partial(time_rounds, nodes) for nodes in networks))
            rows.append([screen, str(task_rows), spread([learnt / proximal for learnt, proximal in pairs], 1)])
    return table(["screen", "rows of a task", "time of a round over `solver=proximal`"], rows)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--parts", nargs="+", choices=("errors", "time"), default=["errors", "time"])
    flags.add_argument("--seeds", type=int, nargs="+", default=[41, 42])
    options = flags.parse_args()
    warnings.simplefilter("ignore")  # Many of these runs are beyond any guarantee.
    if "errors" in options.parts:
        with TemporaryDirectory() as folder:
            print(tabulate_errors(options.seeds, Path(folder)), end="\n\n")
    if "time" in options.parts:
        print(tabulate_time())


if __name__ == "__main__":
    main()
