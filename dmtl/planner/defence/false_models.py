"""Carry an attack on models over to the methods that seal or sign what they send.

Receivers discard altered records, so a real attacker would seal its lie. The attack is therefore called once before the
seals, in round 0 of a gossip behind the median, in which ranks send their local models. A seal allows one version only,
so the lie is the first valid false message, preferably one to an honest neighbour.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dmtl.core._batched.values import RankSet
from dmtl.core.mailbox import make_inbox
from dmtl.core.node import Node
from dmtl.core.types import Attack, Vec
from dmtl.planner.checked_run import Plan, gather_facts, get_datasets, get_tasks
from dmtl.planner.screening.powerless import can_seal_lie


def compute_false_shifts(plan: Plan, get_model: Callable[[int], Vec | None]) -> dict[int, Vec]:
    """Return the false model minus the local one, for each rank of the run that seals a lie. The call is collective.

    ``get_model`` returns the local model of a rank of this process, or None if the rank discloses nothing. Only those
    of the attackers and their neighbours are gathered. An attack that gives no false model at any of its ranks, or
    needs the method's own messages, is left out, and so acts on these messages.
    """
    attacks = {
        rank: attack for rank, (attack, _) in plan.byzantine.items() if attack and can_seal_lie(attack, plan.method)
    }
    if not attacks:
        return {}
    size = get_tasks(plan).get(get_datasets(plan).ranks[0]).dim

    def gather_vectors(topic: str, ranks: set[int], compute: Callable[[int], Vec | None]) -> dict[int, Vec]:
        def encode(rank: int) -> bytes:
            vector = compute(rank) if rank in ranks else None
            return b"" if vector is None else vector.astype(np.float64).tobytes()

        payloads = gather_facts(plan, topic, encode, bytes)
        return {rank: np.frombuffer(payloads[rank]).copy() for rank in sorted(ranks) if len(payloads[rank]) == 8 * size}

    heard_ranks = set(attacks).union(*map(plan.topology.sources, attacks))
    models = gather_vectors("model for a simulated attacker", heard_ranks, get_model)
    shifts = gather_vectors(
        "lie of a simulated attacker", set(attacks), lambda rank: _call_attack(plan, rank, attacks[rank], models, size)
    )
    acting_classes = {type(attacks[rank]) for rank, shift in shifts.items() if shift.any()}
    return {rank: shift for rank, shift in shifts.items() if type(attacks[rank]) in acting_classes}


def _call_attack(plan: Plan, rank: int, attack: Attack, models: dict[int, Vec], size: int) -> Vec | None:
    """Return the change that an attack makes to a rank's model, or None if it cannot take plain ``models``."""
    from dmtl.algorithms.one_model.diffusion import Diffusion  # Honest runs need not load these.
    from dmtl.attacks.omniscient import Knowledge, bind_knowledge
    from dmtl.screens.median import Median
    from dmtl.settings.function_attack import FunctionAttackError

    view = plan.topology.view(rank, plan.config.seed, False, RankSet(sorted(plan.byzantine)))
    knowledge = Knowledge(rank, plan.topology, Diffusion(step_size=0.0), Median(), view.colluders, get_tasks(plan).get)
    attack = bind_knowledge(attack, knowledge)
    node = Node(view, knowledge.task(rank), knowledge.algorithm, knowledge.screen, attack, dtype=plan.config.dtype)
    block = np.array([[models.get(source, np.zeros(size))] for source in (rank, *view.sources)], node.dtype)
    inbox = make_inbox(block, np.array([0 if source in models else -1 for source in view.sources], np.int64))
    with np.errstate(all="ignore"):
        try:
            outbox, _ = node.send(node.start(block[0, 0])._replace(inbox=inbox))
        except FunctionAttackError:
            raise
        except (AttributeError, IndexError, ValueError):  # A mere mistake recurs in round 0, which reports it.
            return None
        shifts = node._expand(outbox)[np.argsort(np.isin(view.targets, view.colluders), kind="stable"), 0] - block[0]
        return next((shift for shift in shifts if 0 < np.linalg.norm(shift) <= inbox.cap), np.zeros(size))
