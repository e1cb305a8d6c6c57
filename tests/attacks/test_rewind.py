"""The attack that moves each target's message back towards its first one."""

import numpy as np
import pytest
from numpy.linalg import norm

import dmtl
from dmtl.attacks import Rewind
from tests.support.one_round import HONEST, OTHERS, attacked, inbox, messages, view


def pull_back(honest, rank, goal, reach):
    others = [other for other in (*HONEST, 2) if other != rank]
    distances = np.median(norm(honest[others] - honest[rank], axis=2), axis=0)
    direction = goal - honest[rank]
    return honest[rank] + (reach * distances / norm(direction, axis=1))[:, None] * direction


@pytest.mark.parametrize("aim", ["first", "zero"])
def test_each_victim_is_pulled_towards_its_first_message_that_arrived_or_zero(aim):
    attack = Rewind(aim, reach=0.7)
    memory = attack.init(None, view())
    history = [messages(seed=seed) for seed in range(3)]
    for honest, absent in zip(history, ([0], [], []), strict=True):
        sent, memory = attack(np.tile(honest[2], (6, 1, 1)), inbox(honest[list(OTHERS)], absent), memory, None, view())
    for rank in HONEST:
        goal = history[1 if rank == 0 else 0][rank] if aim == "first" else 0
        np.testing.assert_allclose(sent[OTHERS.index(rank)], pull_back(honest, rank, goal, 0.7))
    np.testing.assert_array_equal(sent[OTHERS.index(5)], honest[2])


def test_a_first_message_is_pulled_towards_zero_so_that_a_lie_can_be_sealed():
    np.testing.assert_allclose(attacked(Rewind(), messages())[0], pull_back(messages(), 0, 0, 1))
    assert not attacked(Rewind(), 0 * messages()).any()


def test_a_target_that_is_never_heard_is_attacked_too():
    sent = attacked(Rewind(), messages(), view(targets=(7,)))
    np.testing.assert_allclose(sent[0], pull_back(messages(), 2, 0, 1))


@pytest.mark.parametrize("settings", [{"aim": "last"}, {"reach": -1}, {"reach": np.nan}])
def test_invalid_settings_are_refused(settings):
    with pytest.raises(dmtl.ConfigError, match=f"'rewind' has {min(settings)}="):
        Rewind(**settings)
