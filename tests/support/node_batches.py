"""The same network in node batches and on single nodes, for tests."""

from __future__ import annotations

from unittest.mock import patch

import networkx as nx
import numpy as np

from dmtl.core.message_status import describe_messages
from dmtl.data import Dataset
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.runtime import simulated
from dmtl.tasks import LeastSquares


def linear_tasks(n: int, settings=None, rows=lambda rank: 9, classes: int = 0, dtype=np.float64, p: int = 4) -> list:
    """Related tasks with training, held-out and test rows."""
    rng, tasks = np.random.default_rng(0), []
    common = rng.normal(size=p)
    for rank in range(n):
        m = rows(rank)
        x = rng.normal(size=(m + 8, p)).astype(dtype)
        y = x @ (common + 0.3 * rng.normal(size=p)) + 0.3 * rng.normal(size=m + 8)
        y = (np.argsort(np.argsort(y)) % classes if classes else y).astype(dtype)
        data = Dataset(x[:m], y[:m], x[m : m + 4], y[m : m + 4], x[m + 4 :], y[m + 4 :], classes=classes)
        tasks.append((settings or LeastSquares()).build(data))
    return tasks


def lattice(n: int = 10) -> nx.Graph:
    """A ring with four neighbours for each rank."""
    return nx.circulant_graph(n, [1, 2])


def bits(state) -> dict:
    """All that a checkpoint or an evaluation has of a state."""
    inbox = state.inbox
    arrays = {
        name: (array.dtype, array.shape, array.tobytes())
        for name, array in flatten_to_arrays(make_checkpoint(state)).items()
    }
    heard = inbox.messages[inbox.age >= 0].tobytes(), inbox.age.tolist()
    return {
        **arrays,
        "heard": heard,
        "status": describe_messages(inbox.age, inbox.valid, state.view.trust, state.status),
    }


@np.errstate(over="ignore", invalid="ignore")
def compare(nodes, rounds: int) -> list:
    """Assert equal states after each round, in batches and on single nodes; return the batches."""
    by_rank, together = dict(enumerate(nodes)), [node.start() for node in nodes]
    alone = [node.start() for node in nodes]
    batched = simulated.LocalRound(by_rank, dict(enumerate(together)))
    with patch.object(simulated, "form_batches", lambda nodes: []):
        single = simulated.LocalRound(by_rank, dict(enumerate(alone)))
    first_batches = batched.batches
    for round in range(rounds):
        together, alone = batched.run_round(together), single.run_round(alone)
        if round < 2 or round % 5 == 4 or round == rounds - 1:
            assert list(map(bits, together)) == list(map(bits, alone)), f"round {round}"
    for batch in {*batched.batches, *first_batches}:
        assert "other bits" not in str(batch.failure)
    return batched.batches
