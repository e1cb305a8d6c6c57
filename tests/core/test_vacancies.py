"""A missing message never weakens a screen."""

from dataclasses import dataclass
from itertools import product

import numpy as np
import pytest

import dmtl
from dmtl.algorithms import Diffusion
from dmtl.core.mailbox import make_inbox
from dmtl.core.message_status import describe_messages
from dmtl.core.mixing import Mixer, Rule
from dmtl.settings.specs import make_screen
from tests.support.node_batches import compare, linear_tasks
from tests.support.one_round import view

SCREENS = """median trimmed-mean:b=2 w-msr:f=2 meamed:f=2 phocas:f=2 krum:f=2 multi-krum:f=2 bulyan faba:f=2 ios:f=2
    mda:f=2 smea:f=2 geometric-median cs-plus:b=2 cs-he:b=2 gts:b=2 nna:b=2 rtc:b=2 self-centred-clipping:b=2 cge:b=2
    ubar gate+average arc:f=2+average bucketing+median nnm:f=2+trimmed-mean:b=2 nnm:f=2+median nnm:f=1+median
    clip:tau=1e9+krum:f=2"""
(TASK,) = linear_tasks(1)


@dataclass(frozen=True)
class OwnMedian(dmtl.Screen):
    def __call__(self, rows, weights, memory, task, view):
        assert len(rows) == len(weights) == 1 + len(view.sources)
        return dmtl.Mixed(np.median(rows, axis=0), np.ones(len(rows) - 1))


def parse_screen(text):
    return make_screen(dmtl.load({"screen": text}).screen)


def make_mixer(screen, rows, has_arrived, is_drawn=None):
    rule = Rule(screen, Diffusion(), TASK, view(), 1, rows.dtype, follows_draws=is_drawn is not None)
    of_round = view() if is_drawn is None else view()._replace(weights=np.append(1, is_drawn) / (1 + is_drawn.sum()))
    inbox = make_inbox(rows[:, None], np.where(has_arrived, 0, -1))
    return Mixer(rule, of_round, None, (screen.init(TASK, view()),), inbox)


@pytest.mark.parametrize("name", [*SCREENS.split(), "own"])
def test_no_pattern_of_losses_lets_a_huge_message_through(name):
    screen = OwnMedian() if name == "own" else parse_screen(name)
    attackers = 2 if name.startswith(("own", "clip")) else screen.capacity(6)
    assert attackers
    rows = np.random.default_rng(0).standard_normal((7, TASK.dim))
    rows[1 : 1 + attackers] = 1e8
    for has_arrived in map(np.array, product([False, True], repeat=6)):
        mixer = make_mixer(screen, rows, has_arrived)
        assert np.abs(mixer()).max() < 20, has_arrived
        assert not mixer.trusted[~has_arrived].any()


def test_only_the_places_that_the_budget_needs_are_filled_and_the_others_keep_their_reasons():
    rows = np.array([[0.0], [np.nan], [1], [2], [7], [3], [4]])
    has_arrived = np.array([1, 1, 1, 0, 1, 1], bool)
    mixer = make_mixer(parse_screen("trimmed-mean:b=2"), rows, has_arrived)
    assert mixer() == (0 + 2) / 2  # The middle one of 0, 1, 2, 3 and 4 is kept.
    reasons = describe_messages(mixer.inbox.age, mixer.inbox.valid, mixer.trusted, mixer.status)
    assert [reason.split()[-1] for reason in reasons] == ["invalid", "extreme", "kept", "absent", "extreme", "extreme"]
    assert mixer(own=np.array([10.0])) == (10 + 3) / 2


@pytest.mark.parametrize("method", ["diffusion", "local-gossip:steps=2", "pdmm", "ditto"])
@pytest.mark.parametrize("screen", ["median", "trimmed-mean:b=1", "cs-plus:b=2"])
def test_batches_fill_the_same_places_as_single_ranks(method, screen):
    settings = {"data": "synthetic:rows=12,features=3", "ranks": 24, "topology": "erdos-renyi:p=0.25", "rounds": 4}
    plan = dmtl.plan(dmtl.load(settings | {"algorithm": method, "screen": screen, "link": "drop=0.3", "force": True}))
    assert compare(plan.nodes(range(24)), 4)


@pytest.mark.parametrize("name", ["median", "trimmed-mean:b=2", "krum:f=1", "cs-plus:b=2", "nnm:f=1+median"])
def test_no_draw_and_no_loss_lets_a_huge_message_through_within_the_capacity_of_the_draw(name):
    screen = parse_screen(name)
    honest_rows = np.random.default_rng(0).standard_normal((7, TASK.dim))
    for drawn in range(1, 7):
        is_drawn = np.arange(6) < drawn
        attackers = min(drawn, screen.capacity(max(drawn, screen.least_neighbours())))
        rows = honest_rows.copy()
        rows[1 : 1 + attackers] = 1e8
        for has_arrived in map(list, product([False, True], repeat=drawn)):
            mixer = make_mixer(screen, rows, has_arrived + [False] * (6 - drawn), is_drawn)
            assert np.abs(mixer()).max() < 20, has_arrived


def test_undrawn_links_are_not_missing_but_lost_messages_are_and_stored_ones_restore_all_places():
    median = parse_screen("median")
    rows = np.array([[0.0], [1], [2], [3], [4], [5], [6]])
    is_drawn = np.array([0, 0, 1, 1, 1, 1], bool)
    assert make_mixer(median, rows, is_drawn, is_drawn)() == np.median([0, 3, 4, 5, 6])
    assert make_mixer(median, rows, [0, 0, 0, 1, 1, 1], is_drawn)() == np.median([0, 0, 4, 5, 6])
    mixer = make_mixer(median, rows, is_drawn, is_drawn)
    mixer.use(rows[1:, None], np.array([0, 1, 1, 1, 0, 0], bool), view().weights)
    assert mixer() == np.median([0, 0, 0, 0, 2, 3, 4])


@pytest.mark.parametrize("method", ["diffusion", "pdmm", "ditto", "model-propagation"])
@pytest.mark.parametrize("screen", ["median", "trimmed-mean:b=1"])
def test_batches_follow_the_draws_as_single_ranks_do(method, screen):
    settings = {"data": "synthetic:rows=12,features=3", "ranks": 24, "topology": "erdos-renyi:p=0.3", "rounds": 4}
    links = {"link": "drop=0.2", "time_varying": "activation:p=0.6", "force": True}
    plan = dmtl.plan(dmtl.load(settings | links | {"algorithm": method, "screen": screen}))
    assert compare(plan.nodes(range(24)), 4)
