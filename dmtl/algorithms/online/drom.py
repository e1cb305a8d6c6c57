"""Online multi-task learning that learns the relation of the tasks."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal, get_args

from dmtl.algorithms.consensus.graph_info import GraphInfo, GraphMethod
from dmtl.algorithms.online._drom_exact import Exact
from dmtl.algorithms.online._drom_gossip import Gossip
from dmtl.algorithms.online._drom_local import Near
from dmtl.algorithms.online._dual_averaging import DualAveraging
from dmtl.core._decision import METHOD_PREFIX, Decision, MethodFacts, Notice
from dmtl.core.checks import check_at_least
from dmtl.core.errors import ConfigError, make_unknown_name_error
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Needs

Sums = Literal["exact", "gossip", "local"]

_FALLING_STEP = "2/(t+2)"
_REQUIRED_SUMS = {"rounds": "gossip", "threshold": "local", "clip": "local"}
"""The value of ``sums`` that each of these settings requires."""


@dataclass(frozen=True, slots=True)
class DROM(GraphMethod):
    r"""Online multi-task learning with a relation that is learned by projection-free steps; DROM and DROM-D.

    Problem: min over W = [w_1 .. w_n] of sum_t sum_i phi(h_it(w_i)) + 1/(2 eta) |W|_*^2, h_it the loss of task i's row
    t and phi(h) = min(h^p, cap), which ignores rows that fit badly. |W|_*^2 is the minimum of tr(W Om^-1 W') over
    positive semidefinite Om, n by n, of trace 1: Om is the relation of the tasks.
    Update, A = [a_1 .. a_n] from 0 and Om from I/n:
        w_i = x0 - eta_t n sum_j Om_ji a_j;   a_i+ = a_i + phi'(h) grad h(w_i)
        v+ = A'A v / |A'A v|, ``power`` times;   Om+ = (1 - g) Om + g v v'
    The last line is a Frank-Wolfe step towards the maximiser of tr(A Om A') over all Om, v the leading right singular
    vector of A: no projection and no decomposition. With g = 0 every rank learns separately, by dual averaging.
    The relation lengthens the steps along v up to n times. That helps while the tasks have a common error. Once they
    have learned it A is noise, and longer steps only fit that. So Om moves only if v'A'A v exceeds
    significance E (1 / sqrt n + 1 / sqrt d)^2, the level of independent noise, E being the sum of all |grad h|^2.
    On unrelated tasks the relation can still be a little worse than g = 0.
    A power step needs one sum over all ranks, sum_j a_j v_j, with sum_j v_j^2 and E. ``sums`` chooses how:
    exact   an exact average: one round on the complete graph, n // 2 on a ring; all links in all rounds
    gossip  a tracked average, used after ``rounds`` rounds of gossip, however inexact it is
    local   none: a rank receives its neighbours' a_j and learns a separate relation, of itself and them
    A rank whose stream has ended keeps its model and takes part in the sums.

    Differences from the paper: its text was not available. This is a reconstruction from the abstract, with our own
    constants and test against noise. Rows do not wait for the sums: a_i grows in every round, and the relation is
    updated when a sum is complete, with the a_j from the start of that sum; then the next sum starts. A row is learned
    with the model after this round's messages, so on a complete graph Om is that of the loop above with v taken before
    the power step; the score on a stream is that of the model before the messages.
    A rank does not store Om. It accumulates v_i (sum_j a_j v_j) of each step, d numbers for the whole past, with the
    current a_i of its own; the others' a_j are as of that step. Updating them too would take as many vectors as there
    were steps; using these older values costs a part of the gain.
    With a history of R pairs older ones are dropped and their shares go back to I/n; a short history can be worse than
    no relation at all, so the default keeps the whole past.
    g is small because steps lead towards rank one, and the tasks are not of rank one. 2/(t+2) needs no choice. On a
    graph where sums take long, steps are few and g may be larger.
    Byzantine ranks: there is no defence, except for sums=local with a clip. The clip cuts a neighbour's a_j to the
    length clip |a_i|, and as |Om_ji| is at most 1/2, its term in w_i to eta_t (1 + k) clip |a_i| / 2, k the number of
    neighbours. --screen auto takes this form, with clip=1.
    The example beats learning alone, but not one model for all, which 'diffusion' with a small step size learns.

    Message: exact and gossip: a sum or its estimate, d + 2 numbers, f = 1; local: a_i, d numbers, f = 1.
    Yang and Li, AAAI 2020, arXiv 2004.01305.
    """

    step_size: Schedule = "0.1/sqrt(t)"
    """eta_t; after '<=', the default on a stream, a gradient is shortened if its step would raise its rows' loss"""
    sums: Sums = "exact"
    """how ranks get the sums over all ranks: exact, gossip, or local for none"""
    g: float | str = 0.005
    """step of the relation, in [0, 1], or 2/(t+2)"""
    power: int = 1
    """power steps for each step of the relation, at least 1; each needs a sum"""
    p: float = 1.0
    """power of the loss, above 0 and at most 2"""
    cap: float | None = None
    """rows with a larger loss, to the power p, are ignored; default: no cap"""
    history: int = 0
    """R, number of steps of the relation that are stored; 0: all, in the memory of one"""
    period: int = 1
    """tau: a sum starts, or messages are updated, in every tau-th round only"""
    rounds: int | None = None
    """sums=gossip: J, rounds of gossip for a power step; default: 4"""
    threshold: float | None = None
    """sums=local: also update messages when a_i has moved by more than this share of its length; default: never"""
    clip: float | None = None
    """sums=local: largest length of a neighbour's a_j, relative to a_i; default: no limit"""
    significance: float = 1.0
    """multiple of the level of noise above which a direction is learned, at least 0; 0: every direction"""

    needs: ClassVar[Needs] = Needs.UNDIRECTED | Needs.UNSCREENED

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'drom' step_size", accepts_limits=True)
        if self.sums not in get_args(Sums):
            raise make_unknown_name_error("sums of 'drom'", self.sums, get_args(Sums))
        is_valid_g = self.g.replace(" ", "") == _FALLING_STEP if isinstance(self.g, str) else 0 <= self.g <= 1
        if not is_valid_g:
            raise ConfigError(f"'drom' has g={self.g}. g is a number in [0, 1], or {_FALLING_STEP}.")
        if not 0 < self.p <= 2:
            raise ConfigError(f"'drom' has p={self.p}. p is above 0 and at most 2.")
        for name, minimum in (("power", 1), ("history", 0), ("period", 1), ("rounds", 1)):
            value = getattr(self, name)
            check_at_least("drom", name, value, minimum)
        for name in ("cap", "threshold", "clip", "significance"):
            value = getattr(self, name)
            if value is not None and not value >= 0:
                raise ConfigError(f"'drom' has {name}={value}. {name} is at least 0; or leave it out.")
        for name, sums in _REQUIRED_SUMS.items():
            if getattr(self, name) is not None and self.sums != sums:
                raise ConfigError(f"'drom' has {name}={getattr(self, name)}, which is for sums={sums}. Leave it out.")
        if self.history and self.sums == "local":
            raise ConfigError(
                f"'drom' has history={self.history}, and sums=local stores its whole relation. Leave it out."
            )

    def _decide_settings(self, run: MethodFacts) -> list[Decision]:
        """On a stream, turn the default step size into a limit."""
        if not (run.stream_rounds and run.is_open("step_size")):
            return []
        reason = "'drom' shortens the steps that would overshoot on their rows."
        return [Decision(METHOD_PREFIX + "step_size", f"<={DROM().step_size}", reason, Notice.NOTE)]

    def _screened_form(self) -> DROM:
        """Return the form that ``--screen auto`` runs: sums=local, with clip=1 unless a clip is given."""
        return replace(self, sums="local", clip=1.0 if self.clip is None else self.clip, rounds=None, history=0)

    def on_graph(self, info: GraphInfo) -> Exact | Gossip | Near:
        """Return the algorithm for the chosen sums."""
        learner = DualAveraging(self.step_size, self.p, self.cap, self.g, self.significance)
        if self.sums == "exact":
            return Exact(learner, info, self.power, self.history, self.period)
        if self.sums == "gossip":
            return Gossip(learner, info, self.power, self.history, self.period, self.rounds or 4)
        return Near(learner, self.power, self.period, self.threshold, self.clip)
