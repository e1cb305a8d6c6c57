"""Attacks that begin later, repeat messages, leave some out, or attack the exchange itself."""

from __future__ import annotations

import tomllib

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.alie import ALIE
from dmtl.attacks.dual import Dual
from dmtl.attacks.extreme import Extreme
from dmtl.attacks.malformed.flood import Flood
from dmtl.attacks.malformed.mute import Mute
from dmtl.attacks.malformed.oversize import Oversize
from dmtl.attacks.malformed.side_channel import SideChannel
from dmtl.attacks.malformed.truncate import Truncate
from dmtl.attacks.malformed.wrong_type import WrongType
from dmtl.attacks.nan import NaN
from dmtl.attacks.omit import Omit
from dmtl.attacks.omniscient import walk_attacks
from dmtl.attacks.sign_flip import SignFlip
from dmtl.attacks.silent import Silent
from dmtl.attacks.sleeper import Sleeper
from dmtl.attacks.stale import Stale
from dmtl.attacks.sybil import Sybil
from dmtl.core.errors import ConfigError, ResultsError
from dmtl.core.mailbox import MAX_NORM, Mailbox, list_silent_rows, make_silence_marker
from dmtl.core.types import Attack, Outbox, ProtocolAttack
from dmtl.planner.plan import plan
from dmtl.results.scores.reader import format_spec
from dmtl.results.storage.checkpoints import unflatten_from_arrays
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from dmtl.settings.config import parse_config, to_toml
from dmtl.settings.specs import describe_as_spec, make_from_spec, parse_spec
from tests.support.networks import network, quadratics
from tests.support.one_round import attacked, messages, view

COMPLETE = nx.complete_graph(6)


class Honest(Attack):
    """The honest messages, as an attack."""

    def __call__(self, outbox, inbox, memory, task, view):
        return outbox.copy(), ()


class Zero(Attack):
    """Zeros, which honest ranks never send here."""

    def __call__(self, outbox, inbox, memory, task, view):
        return np.zeros_like(outbox), ()


def sent(attack, algorithm=None, rounds=12):
    """(rounds, f, d) the messages of rank 0 to rank 5, where rank 0 attacks."""
    nodes = network(COMPLETE, algorithm or Diffusion(step_size=0.1), quadratics(6), byzantine={0: attack})
    received = []

    def record(rank, state):
        if rank == 5 and state.view.round:
            received.append(state.inbox.messages[0].copy())

    run_nodes(nodes, rounds, record)
    return np.array(received)


@pytest.mark.parametrize("inner", [SignFlip(scale=2.0), ALIE(z=1.0)])
def test_a_sleeper_is_honest_bit_for_bit_before_its_first_attack(inner):
    sleeper, honest = sent(Sleeper(t0=5, inner=inner)), sent(Honest())
    assert sleeper[:5].tobytes() == honest[:5].tobytes()
    assert sleeper[5].tobytes() != honest[5].tobytes()


def test_a_sleeper_alternates_between_attack_and_honest_intervals():
    received = sent(Sleeper(t0=2, on=2, off=3, inner=Zero()), rounds=13)
    assert [round for round, message in enumerate(received) if not message.any()] == [2, 3, 7, 8, 12]


def test_the_inner_attack_of_a_sleeper_has_its_memory_of_the_honest_rounds():
    np.testing.assert_array_equal(sent(Sleeper(t0=6, inner=Stale(s=4)))[6], sent(Honest())[2])


@pytest.mark.parametrize(("algorithm", "s"), [(Diffusion(step_size=0.1), 4), (NetworkLasso(), 1)])
def test_a_stale_message_is_the_honest_one_of_that_many_rounds_before(algorithm, s):
    """In the same run, as the replay changes the attacker's own later messages through its neighbours."""

    class Recording(Attack):
        def init(self, task, view):
            return stale.init(task, view)

        def __call__(self, outbox, inbox, memory, task, view):
            honest.append(outbox[-1].copy())
            return stale(outbox, inbox, memory, task, view)

    honest, stale = [], Stale(s=s)
    for round, message in enumerate(sent(Recording(), algorithm)):
        np.testing.assert_array_equal(message, honest[max(round - s, 0)])


def test_only_an_axis_of_length_0_takes_any_length_when_a_state_is_restored():
    for shape in ((0, 3), (5, 0), (0, 0), (5, 3)):
        assert unflatten_from_arrays((np.zeros(shape),), {"0": np.ones((5, 3))})[0].shape == (5, 3)
    for shape in ((0, 4), (4, 3), (0,), (0, 0, 0)):
        with pytest.raises(ResultsError):
            unflatten_from_arrays((np.zeros(shape),), {"0": np.ones((5, 3))})


@pytest.mark.parametrize(("row", "index"), [(-1, 1), (0, 0), (7, 1), (-2, 0)])
def test_a_dual_attack_is_its_inner_attack_on_one_vector_and_honest_in_the_others(row, index):
    honest, inner = messages(), ALIE(z=1.5)
    forged = attacked(Dual(row=row, inner=inner), honest)
    np.testing.assert_array_equal(forged[:, 1 - index], np.tile(honest[2, 1 - index], (6, 1)))
    np.testing.assert_array_equal(forged[:, index], attacked(inner, honest)[:, index])


def test_a_dual_attack_ignores_messages_with_another_invalid_vector():
    honest = messages()
    honest[3, 0] = np.nan
    vectors = honest[[2, 0, 1, 4, 6], 1]
    expected = vectors.mean(axis=0) - vectors.std(axis=0)
    np.testing.assert_allclose(attacked(Dual(inner=ALIE(z=1.0)), honest)[0, 1], expected, rtol=1e-12)


def test_sybils_send_nearly_the_same_to_their_target_and_honest_messages_to_others():
    honest, forged = messages(d=400), {}
    for rank in (2, 5):
        others = tuple(other for other in range(7) if other != rank)
        here = view(rank, others, others, round=rank)
        forged[rank] = dict(zip(others, attacked(Sybil(victim=3, scale=0.5), honest, here), strict=True))
        for target in others:
            assert np.array_equal(forged[rank][target], honest[rank]) == (target != 3)
    size = 0.5 * np.linalg.norm(honest[3], axis=1)
    np.testing.assert_allclose(np.linalg.norm(forged[2][3] - honest[3], axis=1), size, rtol=0.01)
    np.testing.assert_allclose(np.linalg.norm(forged[2][3] - forged[5][3], axis=1), 2**0.5 * 1e-3 * size, rtol=0.15)


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_extreme_numbers_are_what_their_names_say(dtype):
    def numbers(kind):
        return attacked(Extreme(kind), np.ones((7, 1, 90), dtype))

    info = np.finfo(dtype)
    assert (numbers("inf") == np.inf).all()
    assert (numbers("minus-inf") == -np.inf).all()
    with np.errstate(over="ignore"):
        assert np.isinf(numbers("huge")[0].sum())
    assert np.isfinite(numbers("huge")).all()
    assert ((numbers("denormal") > 0) & (numbers("denormal") < info.tiny)).all()
    assert ((numbers("minus-zero") == 0) & np.signbit(numbers("minus-zero"))).all()
    norm = np.linalg.norm(numbers("cap")[0].astype(float))
    assert 0.98 * MAX_NORM[info.dtype.itemsize] < norm < MAX_NORM[info.dtype.itemsize]
    mixed = numbers("mixed")
    assert not np.array_equal(mixed[0], mixed[1])
    assert len(set(mixed[0, 0].tolist())) == 9


@pytest.mark.parametrize("kind", ["mixed", "huge", "cap"])
def test_a_median_withstands_extreme_numbers(kind):
    nodes = network(COMPLETE, Diffusion(step_size=0.1), quadratics(6), Median(), {0: Extreme(kind)})
    assert all(np.linalg.norm(state.x) < 10 for state in run_nodes(nodes, 20)[1:])


def test_omission_leaves_out_a_share_of_the_targets_and_is_honest_to_the_others():
    honest = messages()
    for share, count in ((0.0, 0), (0.5, 3), (0.41, 3), (1.0, 6)):
        forged = attacked(Omit(share=share), honest)
        silent = list_silent_rows(forged)
        assert len(silent) == count
        for index in range(6):
            expected = np.full((2, 4), make_silence_marker(float)) if index in silent else honest[2]
            assert forged[index].tobytes() == expected.tobytes()
    for anew in (False, True):
        chosen = {tuple(list_silent_rows(attacked(Omit(anew=anew), honest, view(round=round)))) for round in range(8)}
        assert (len(chosen) > 1) == anew


@pytest.mark.parametrize(
    ("attack", "sizes"),
    [
        (Flood(messages=9), [1] * 9),
        (Mute(), []),
        (Oversize(), [100]),
        (Truncate(), [0.5]),
        (WrongType(), [1]),
        (WrongType("half"), [0.5]),
        (WrongType("complex"), [2]),
    ],
    ids=repr,
)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_a_protocol_attack_is_silent_in_a_simulation_and_transmits_malformed_messages(attack, sizes, dtype):
    forged = attacked(attack, messages(dtype=dtype))
    assert list_silent_rows(forged) == list(range(6))
    assert [message.nbytes / forged[0].nbytes for message in attack.transmit(forged[0])] == sizes
    assert attack.breaks_off == (len(sizes) != 1 or sizes[0] > 1)
    assert not attack.aside


def test_a_side_channel_attack_forges_notices_and_keeps_its_edges():
    attack = SideChannel(length=9)
    assert list_silent_rows(attacked(attack, messages())) == list(range(6))
    sent = [message.tobytes() for message in attack.transmit(np.ones((2, 4)))]
    assert bytes([1, 15, 0, 0, 0, 0, 0, 0]) in sent  # "SIGTERM stops me before round 0"
    assert {len(message) for message in sent} == {8, 9}
    assert attack.aside
    assert not attack.breaks_off


def test_integers_are_invalid_when_read_as_floating_point_numbers():
    (message,) = WrongType().transmit(np.ones((2, 4)))
    assert np.isnan(message.view(float)).all()


def test_silence_is_an_absent_message_and_nan_an_invalid_one():
    here, ages = view(1, (0,), (0,)), []
    for attack in (Silent(), NaN()):
        sender, receiver = Mailbox(view(0, (1,), (1,)), (2, 4)), Mailbox(here, (2, 4))
        receiver.clear()
        assert sender.post(Outbox((), attacked(attack, messages(), view(0, (1,), (1,)))))
        receiver.received[0] = sender.edges[0]
        ages.append(receiver.open().age.item())
        assert not receiver.open().valid.any()
    assert ages == [-1, 0]
    block = np.zeros((4, 2, 3))
    block[1], block[2], block[3, 1, 2] = make_silence_marker(float), np.nan, make_silence_marker(float)
    assert list_silent_rows(block) == [1, 3]
    assert list_silent_rows(np.zeros((4, 0, 3))) == list_silent_rows(np.zeros((0, 2, 3))) == []


def test_attacks_among_the_settings_of_others_are_found():
    flood = Flood(messages=5)
    assert list(walk_attacks(Sleeper(inner=Dual(inner=flood))))[-1] == flood
    assert list(walk_attacks(None)) == []
    assert not any(isinstance(part, ProtocolAttack) for part in walk_attacks(Sleeper()))


@pytest.mark.parametrize(
    ("text", "attack"),
    [
        ("sleeper:t0=7,inner=alie:z=1.5", Sleeper(7, ALIE(1.5))),
        ("sleeper:t0=7,inner=(alie:z=1.5),on=2,off=3", Sleeper(7, ALIE(1.5), 2, 3)),
        ('sleeper:7,inner="alie:z=1.5"', Sleeper(7, ALIE(1.5))),
        ("sleeper:inner=(dual:row=0,inner=(sleeper:t0=2,on=1,off=1))", Sleeper(inner=Dual(0, Sleeper(2, on=1, off=1)))),
        ({"name": "sleeper", "t0": 7, "inner": {"name": "alie", "z": 1.5}}, Sleeper(7, ALIE(1.5))),
        ({"name": "sleeper", "inner": "stale"}, Sleeper(inner=Stale())),
    ],
)
def test_an_attack_may_be_a_setting_of_another(text, attack):
    made = make_from_spec("attack", parse_spec(text, "attack"))
    assert made == attack
    assert make_from_spec("attack", describe_as_spec("attack", made)) == attack
    assert make_from_spec("attack", parse_spec(format_spec(describe_as_spec("attack", made)), "attack")) == attack


def test_a_composed_attack_is_written_to_a_run_and_read_again():
    byzantine = [{"ranks": [1], "attack": "sleeper:t0=1,inner=(sybil:victim=0,scale=0.5)"}]
    raw = {"data": "synthetic:rows=20,features=4", "topology": "complete", "ranks": 5, "rounds": 3}
    planned = plan(parse_config({**raw, "byzantine": byzantine}))
    again = plan(parse_config(tomllib.loads(to_toml(planned.config))))
    assert again.config == planned.config
    assert again.byzantine[1].attack == Sleeper(1, Sybil(victim=0, scale=0.5))


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("sleeper:inner=alies", "'alies'.*'alie'"),
        ("sleeper:inner=(alie:z=nought)", "'alie' has z='nought'"),
        ("sleeper:inner=(alie:1,2)", "inner of attack 'sleeper'"),
        ("extreme:kind=pi", "'extreme' has kind='pi'"),
    ],
)
def test_a_wrong_inner_attack_is_refused_with_its_name(text, named):
    with pytest.raises(ConfigError, match=named):
        make_from_spec("attack", parse_spec(text, "attack"))
