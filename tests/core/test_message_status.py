"""The status of each neighbour's message: kept, clipped or rejected, and why."""

import numpy as np

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.nan import NaN
from dmtl.attacks.silent import Silent
from dmtl.core.mailbox import make_inbox
from dmtl.core.message_status import Status, describe_messages
from dmtl.core.node import NodeState
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from tests.support.networks import GRAPHS, network, quadratics


def test_status_has_the_reason_of_the_screen_or_of_the_check_before_it():
    messages = np.ones((5, 1, 2))
    messages[4] = np.inf
    received = make_inbox(messages, np.array([0, -1, 0, 0]))
    facts = received.age, received.valid
    codes = np.array([Status.FAR, Status.USELESS], np.int8)  # of the two messages that reached the screen
    absent, invalid = "rejected: absent", "rejected: invalid"
    assert describe_messages(*facts, np.array([1.0, 0, 0, 0]), codes) == ["kept", absent, "rejected: useless", invalid]
    assert describe_messages(*facts, np.array([0.5, 0, 0, 0]), codes) == [
        "clipped: far",
        absent,
        "rejected: useless",
        invalid,
    ]
    assert describe_messages(*facts, np.array([0.5, 0, 0, 0]), None) == ["clipped", absent, "rejected", invalid]


def test_absent_messages_are_rejected_even_if_a_method_without_a_screen_reports_full_trust():
    assert describe_messages(np.array([-1, 0]), np.array([False, True]), np.ones(2), None) == [
        "rejected: absent",
        "kept",
    ]


def test_each_round_of_a_run_gives_a_status_for_each_neighbour():
    attacks = {0: NaN(), 3: Silent()}
    nodes = network(GRAPHS["ring"], Diffusion(0.1), quadratics(8), SelfCentredClipping(tau=1e-3), attacks)
    statuses: dict[int, list[str]] = {}

    def record(rank: int, state: NodeState) -> None:
        if state.view.round:
            statuses[rank] = describe_messages(state.inbox.age, state.inbox.valid, state.view.trust, state.status)

    run_nodes(nodes, 3, record)
    assert statuses[1] == ["rejected: invalid", "clipped: far"]
    assert statuses[2] == ["clipped: far", "rejected: absent"]
    assert statuses[6] == ["clipped: far", "clipped: far"]
