"""Forged means, directions and votes, which suit the method. It never probes the screen of ``--screen``.

A message of 'empirical-bayes' holds the mean of the tasks' models, directions in which they differ, and votes, which
are proposals for the shared hyperparameters. The aim selects the kind of forgery.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, Protocol, cast, get_args, runtime_checkable

import numpy as np

from dmtl.attacks._primal_dual import Echo, Pull, shift_votes
from dmtl.attacks._records import RecordForger, RelaysRecords
from dmtl.attacks._summaries import SummarySearch
from dmtl.attacks._teaching import DISGUISED_STEER, Steer
from dmtl.attacks.common.echo import iterate_victims
from dmtl.attacks.common.received import Rushing
from dmtl.attacks.minimisers import TargetVectors
from dmtl.core._summary import Conduct, Relay
from dmtl.core.checks import check_choice
from dmtl.core.random import NETWORK, Purpose, make_rng
from dmtl.core.types import Algorithm, Attack, Block, Inbox, Task, View

Aim = Literal["erase", "mislead", "pull", "flatten", "echo"]
MAX_DISTANCE = 64.0
"""The largest distance from the target's message that is tried, relative to the median one of the honest messages."""
_BISECTION_FACTORS = (16.0, 4.0, 2.0)
MARGIN = 0.5
"""The share of the largest accepted distance that is used, since the target's screen differs from the attacker's."""
DEFAULT_DISTANCE = 4.0
"""The relative distance that is used against a method without votes, which has no built-in screen to probe."""
_CREDULOUS_VOTE_CHANGE = 10 * np.array([-1.0, -1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0])
"""A change of the votes of 'empirical-bayes' which claims that tasks are alike and that neighbours may pull hard."""


@dataclass(frozen=True, slots=True)
class Forge(Rushing):
    """Forge: forgeries for methods that defend themselves; against gossip it makes no search, and sends from afar.

    z_i = x_i + c s_i u for each vector: x_i is the target's, s_i the median distance of the honest messages from it.
    With aim=erase u points from x_i to 0, and the votes say that tasks have nothing in common. With aim=mislead u is a
    random direction of each vector's own, the same for all colluders and in all rounds, and the votes say that all
    tasks are alike. The attacker runs the honest method too. In each round it bisects the values c = 1, 2, 4 ... 64 on
    that copy, and takes half of the largest one that gets full trust. Where a method has no votes, as in gossip,
    it makes no search and c = 4, so a gate drops the message. 'rewind' stays inside such screens.
    Three more aims use the layout of the messages of 'empirical-bayes', and are aim=mislead against other methods.
    With aim=pull the mean moves by 0.4 of the accepted distance along a common vector in which rows vary little, the
    directions move at random, and the votes ask for a prior that a task's rows cannot correct. With aim=flatten the
    directions move towards 0 instead. With aim=echo a target's first step, which shows its gradient, is returned into
    the fold that should be free of its rows, so that it overrates the common part.
    Where the method limits each neighbour's work, aim=pull leaves the directions as they are, to save work.
    It knows the method and its honest neighbours' messages of this round, and no other rank's rows.

    With sealed=true it also seals and signs false records, the first from the colluders' rows alone. Their
    z-scores promote decoy features. Their models oppose the honest mean (erase), add noise to it (pull), or are noise
    that the colluders share (mislead) or do not (flatten). With aim=echo it seals its true record, and then returns its
    neighbours' latest steps, with noise. With relay=equivocate each gets its own, which exposes the attacker.

    Against a penalty with screened=true it signs models of the median length, which are not clipped. They oppose the
    honest mean (erase), share one false direction (mislead), span a false subspace (flatten), tilt the leading true
    direction (pull), or return one victim's latest model with noise (echo). Only aim=erase votes for learning alone.
    Neither these models nor the sealed records come from a search.

    Against 'median-pull' and 'bounded-pull' it makes no search: c = 1 and u holds the signs of the recent gradients of
    the attacker's own loss at x_i. Against the checks of 'median-pull', which 'auto' switches on, it takes short steps:
    c = 0.6, from a quarter of the way to the other honest models, and hardly faster than the target moves. With
    trust_majority, as in 'auto', a rank with two honest neighbours often recognises these as copies. aim=pull passes
    that check too, with c = 0.7 from 0.6 of the way, and does more harm there.

    Against 'mixed-model' it forges its own summary, and seals and signs it correctly. It rehearses the screen, the
    camps and each rank's weighing of them with six or seven forgeries of its aim, long and short, and takes the most
    harmful: towards zero or scattered (erase), one false direction (mislead), one in which rows say little (pull),
    overweight (flatten), or honest tasks' own noise (echo). For that it is shown the honest summaries first, which the
    seals deny a real attacker. As a relay it drops the honest summaries, passes them on, or also gives its neighbours
    two different summaries of its own. With relay=select it drops only those that contradict it most: a fifth of all,
    which is too few for the others to notice a cut.

    A direct construction against 'empirical-bayes'; the search follows Shejwalkar and Houmansadr, "Manipulating the
    Byzantine: optimizing model poisoning attacks and defenses for federated learning", NDSS 2021.
    """

    aim: Aim = "erase"
    """'erase' what tasks have in common, 'mislead' ranks about it, 'pull' the mean, also 'flatten', or 'echo'"""
    relay: Relay = "drop"
    """what it does with summaries: 'drop' the honest ones, be 'honest', 'equivocate', or 'select' some"""

    _falsifies_first_model = False  # It has its own forgeries for each method with seals.
    runs_on_device = True

    def __post_init__(self) -> None:
        check_choice("forge", "aim", self.aim, get_args(Aim))
        check_choice("forge", "relay", self.relay, get_args(Relay))

    def _conduct_with_summaries(self) -> Conduct:
        return Conduct(SummarySearch(self.aim), self.relay)

    def init(self, task: Task, view: View) -> Any:
        return TargetVectors(np.zeros((0, 0)))

    def against(self, method: Algorithm[Any], state: Any) -> Attack:
        """Return the variant of the attack that suits ``method``, whose honest copy at the attacker has ``state``.

        If the method relays signed records of the models, the variant forges these too.
        """
        if not getattr(method, "personalises", True):  # The last step of separate sites must not hide the records.
            return self.against(cast(Any, method).inner, state.inner)
        if not isinstance(method, RelaysRecords):
            return self._choose_model_attack(method, state)
        model_attack = self._choose_model_attack(method, state) if method._message_folds() else None
        return RecordForger(self.aim, self.relay, model_attack, method, state)

    def _choose_model_attack(self, method: Algorithm[Any], state: Any) -> Attack:
        """Return the attack on the model vectors of a message that suits ``method`` and the aim."""
        folds = method._message_folds()
        if folds and self.aim == "echo":
            return Echo(method, state, folds)
        if folds and self.aim in ("pull", "flatten"):
            return Pull(method, state, folds, erases_directions=self.aim == "flatten")
        if isinstance(inner_method := getattr(method, "inner", method), _Pulling):
            if self.aim == "pull" and inner_method._can_find_copies():
                return Steer(scale=0.7, disguise=0.6, pace=DISGUISED_STEER.pace)
            return DISGUISED_STEER if inner_method._has_checks() else Steer()
        return _Searching(self.aim == "erase", method, state)

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        return _Searching(self.aim == "erase", None, None)(outbox, inbox, memory, task, view)


@runtime_checkable
class _Pulling(Protocol):
    """A method that pulls a trained model towards those of the neighbours."""

    def _has_checks(self) -> bool: ...

    def _can_find_copies(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class _Searching(Rushing):
    """An attack for one round that searches for the largest shift that the method's screen fully trusts.

    It probes the attacker's own honest copy of the method. If ``erases`` is true, it shifts towards zero, and otherwise
    in a random direction that all colluders share.
    """

    erases: bool
    method: Algorithm[Any] | None
    state: Any

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious, vote_count = outbox.copy(), self.method.message_votes(task) if self.method else 0
        victims = list(iterate_victims(outbox, inbox, view))
        if not victims:
            return malicious, memory
        rows = np.array([victim.row for victim in victims], like=outbox)
        messages = np.stack([victim.message for victim in victims])
        if self.erases:
            directions = -messages
        else:
            directions = make_rng(view.seed, Purpose.COLLUSION, NETWORK).standard_normal(outbox.shape[1:])[None]
        if vote_count:  # Intercepts stay, since they are learnt from few rows and directions have none.
            directions[..., task.dim - task.intercepts :], directions[:, -vote_count:] = 0, 0
        lengths = np.linalg.norm(directions, axis=2, keepdims=True)
        moves = np.stack([victim.spread for victim in victims]) * directions / np.where(lengths > 0, lengths, 1)
        if self.method and vote_count:
            messages += MARGIN * _find_trusted_distances(self.method, self.state, outbox[rows], moves) * moves
            shift_votes(messages[:, -vote_count:], -_CREDULOUS_VOTE_CHANGE if self.erases else _CREDULOUS_VOTE_CHANGE)
        else:
            messages += DEFAULT_DISTANCE * moves
        malicious[rows] = messages
        return malicious, memory


def _find_trusted_distances(method: Algorithm[Any], state: Any, messages: Block, moves: Block) -> Block:
    """Return the largest factors (k, 1, 1) on the ``moves`` (k, f, d) of ``messages`` that keep full trust, or 1."""
    distances = np.ones((len(messages), 1, 1))
    for factor in _BISECTION_FACTORS:
        trials = np.minimum(factor * distances, MAX_DISTANCE)
        is_trusted = method.acceptance(state, messages + trials * moves) == 1
        distances = np.where(is_trusted[:, None, None], trials, distances)
    return distances
