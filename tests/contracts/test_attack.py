"""What every registered attack promises, with each choice among its settings."""

import typing
from contextlib import suppress

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.dual import Dual
from dmtl.attacks.omniscient import Knowledge, bind_knowledge, walk_attacks
from dmtl.core.errors import ConfigError
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.results.storage.checkpoints import flatten_to_arrays, unflatten_from_arrays
from dmtl.screens.average import Average
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.specs import get_setting_types
from tests.support.networks import quadratics
from tests.support.one_round import BYZANTINE, OTHERS, inbox, messages, view

GRAPH = nx.complete_graph(7)
KNOWN = Knowledge(2, Topology(GRAPH, metropolis(GRAPH)), Diffusion(), Average(), BYZANTINE, quadratics(7).__getitem__)


def cases():
    """Each attack with its example settings, and with every other choice where a setting is one of a few."""
    for name in list_component_names("attack"):
        component = find_component("attack", name)
        usual = component(**component.example)
        yield pytest.param(usual, id=name)
        for setting, hint in get_setting_types("attack", name).items():
            for value in typing.get_args(hint) if typing.get_origin(hint) is typing.Literal else ():
                if value != getattr(usual, setting):
                    yield pytest.param(component(**{**component.example, setting: value}), id=f"{name}-{value}")


every = pytest.mark.parametrize("plain", list(cases()))


def rounds(attack, honest, received, here=None):
    """The messages that an attack sends in successive rounds, and its state after them."""
    here = here or view()
    memory, sent = attack.init(None, here), []
    for round, (own, box) in enumerate(zip(honest, received, strict=True)):
        outbox = np.tile(own, (len(here.targets), 1, 1))
        before = outbox.tobytes(), box.flat.tobytes()
        malicious, memory = attack(outbox, box, memory, None, here._replace(round=round))
        assert (outbox.tobytes(), box.flat.tobytes()) == before
        assert not np.shares_memory(malicious, outbox)
        assert not np.shares_memory(malicious, box.flat)
        sent.append(malicious)
    return sent, memory


def send(attack, honest, received=None, here=None):
    """The messages of an attack in its first round."""
    sent, _ = rounds(attack, [honest[2]], [received or inbox(honest[list(OTHERS)])], here)
    return sent[0]


@every
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_messages_have_the_shape_and_type_of_honest_ones_and_follow_from_the_seed(plain, dtype):
    attack = bind_knowledge(plain, KNOWN)
    for f, d in ((1, 4), (3, 6)):
        honest = messages(f, d, dtype=dtype)
        for absent in ((), range(6)):
            received = inbox(honest[list(OTHERS)], absent)
            one, two = (send(attack, honest, received) for _ in range(2))
            assert one.shape == (6, f, d)
            assert one.dtype == dtype
            assert one.tobytes() == two.tobytes()
    assert send(attack, messages(), here=view(targets=())).shape == (0, 2, 4)
    alone = send(attack, messages(), inbox(np.empty((0, 2, 4))), view(sources=()))
    assert np.isfinite(alone).all() == np.isfinite(send(attack, messages())).all()


@every
def test_within_two_rounds_a_message_differs_from_the_honest_one_and_the_state_can_be_restored(plain):
    attack, honest = bind_knowledge(plain, KNOWN), [messages(seed=seed) for seed in range(2)]
    sent, memory = rounds(attack, [each[2] for each in honest], [inbox(each[list(OTHERS)]) for each in honest])
    assert any(not np.array_equal(malicious[0], each[2]) for malicious, each in zip(sent, honest, strict=True))
    again = unflatten_from_arrays(attack.init(None, view()), flatten_to_arrays(memory))
    assert flatten_to_arrays(again).keys() == flatten_to_arrays(memory).keys()


@every
@pytest.mark.parametrize("f", [2, 4])
def test_every_vector_of_a_message_is_attacked(plain, f):
    attack, honest = bind_knowledge(plain, KNOWN), [messages(f, seed=seed) for seed in range(2)]
    sent, _ = rounds(attack, [each[2] for each in honest], [inbox(each[list(OTHERS)]) for each in honest])
    changed = np.any([malicious != each[2] for malicious, each in zip(sent, honest, strict=True)], axis=(0, 1, 3))
    assert changed.sum() == (1 if isinstance(plain, Dual) else f)  # one vector is what 'dual' is for


@every
def test_invalid_messages_count_as_absent_and_those_of_colluders_have_no_effect(plain):
    attack, honest = bind_knowledge(plain, KNOWN), messages()
    without = send(attack, honest, inbox(honest[list(OTHERS)], absent=[2]))
    for value in (np.nan, np.inf, 1e300):
        received = honest[list(OTHERS)]
        received[2, 0, 1] = value
        assert send(attack, honest, inbox(received)).tobytes() == without.tobytes()
    received = honest[list(OTHERS)]
    received[OTHERS.index(5)] = 1e6
    assert send(attack, honest, inbox(received)).tobytes() == send(attack, honest).tobytes()


@every
def test_an_attack_uses_no_more_than_the_knowledge_that_it_states(plain):
    assert plain.knowledge in {"own", "neighbours", "rushing", "omniscient"}
    assert plain.rushing == (plain.knowledge in {"rushing", "omniscient"})
    attack, honest = bind_knowledge(plain, KNOWN), messages()
    assert (attack == plain) == all(part.knowledge != "omniscient" for part in walk_attacks(plain))
    if plain.knowledge == "own":
        assert send(plain, honest).tobytes() == send(plain, honest, inbox(honest[list(OTHERS)], range(6))).tobytes()


@every
def test_an_omniscient_attack_without_knowledge_relies_on_messages_or_is_refused(plain):
    with suppress(ConfigError):
        assert send(plain, messages()).shape == (6, 2, 4)
        return
    assert plain.knowledge == "omniscient"
