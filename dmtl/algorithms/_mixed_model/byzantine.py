"""Simulated Byzantine ranks in the gossip of summaries. Their forgeries are correctly sealed and signed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from dmtl._mixed.evidence import normalise
from dmtl._mixed.fit import Fit, Prior
from dmtl._mixed.groups import pack_sums, unpack_sums
from dmtl._mixed.own_model import OwnModel
from dmtl._mixed.own_task import fit_own_tasks, make_tasks_from_sums
from dmtl._mixed.summary import Design, PseudoRows, factorise
from dmtl.algorithms._mixed_model.gossip import Gossip
from dmtl.algorithms._mixed_model.state import State
from dmtl.algorithms._relay.store import Store
from dmtl.core._summary import Conduct, Forgery, Rehearsal, Summary
from dmtl.core.types import Block, Mat, Task, Vec, View

__all__ = ["ByzantineGossip", "FitRehearsal", "falsify"]

DEVIATION_RIDGE = 0.3
"""Times the mean curvature. It keeps the deviation of an honest task finite where its rows say nothing."""
REHEARSED_TASKS = 32
"""Most honest tasks on which forgeries are tried; the colluders are as large a share of these."""


def falsify(summary: Summary, forgery: Forgery, mean: Vec, noise: float, design: Design) -> Summary:
    """Return a possible summary that claims another model; ``mean`` and ``noise`` are those of the population."""
    if forgery.rewrite:
        rewritten = forgery.rewrite(summary, mean)._replace(dispersion_sums=summary.dispersion_sums)
        return rewritten if design.has_noise else rewritten._replace(squares=0.0)
    shift = forgery.shift
    curvature = forgery.weight * summary.curvature
    linear = forgery.weight * summary.linear
    squares = forgery.weight * summary.squares
    rows = int(np.ceil(max(forgery.weight, 1.0) * summary.rows)) + bool(forgery.stiffness)
    if not forgery.keeps_noise:
        linear = curvature @ mean
        squares = float(mean @ linear) + noise * max(rows - len(mean) / 2, rows / 2) * (rows > len(mean))
    if forgery.stiffness and shift.any():
        extra = forgery.stiffness * np.trace(curvature) / len(mean) * np.outer(shift, shift) / (shift @ shift)
        curvature = curvature + extra
        linear = linear + extra @ mean
        squares += float(mean @ extra @ mean)
    squares += float(shift @ (2 * linear + curvature @ shift))
    sums = _falsify_dispersion(summary.dispersion_sums, forgery, mean, design)
    return Summary(curvature, linear + curvature @ shift, squares * design.has_noise, rows, sums)


def _falsify_dispersion(sums: Vec, forgery: Forgery, mean: Vec, design: Design) -> Vec:
    """Return the sums of the forged rows. Unless these keep their noise, they claim that there is no dispersion."""
    if design.dispersion == "none":
        return sums
    if not design.has_noise:
        value, score, information = sums
        claimed = score if forgery.keeps_noise else -value * information
        return np.array([value, forgery.weight * claimed, forgery.weight * information])
    numbers, derivative = unpack_sums(sums, design.parameters)
    to_forged = np.eye(len(derivative))
    to_forged[:, -1] = (*forgery.shift, 1.0) if forgery.keeps_noise else (*(mean + forgery.shift), 0.0)
    numbers = np.append(numbers[0], forgery.weight * numbers[1:])
    return pack_sums(numbers, forgery.weight * to_forged.T @ derivative @ to_forged)


class FitRehearsal(Rehearsal):
    """Forgeries tried on the true first summaries."""

    def __init__(self, summaries: Mapping[int, Summary], colluders: tuple[int, ...], design: Design) -> None:
        self.colluders = colluders
        self.is_slope = design.is_slope
        self._design = design
        honest = [rank for rank in summaries if rank not in colluders]
        share = min(REHEARSED_TASKS / max(len(honest), 1), 1.0)
        self._own = {rank: summaries[rank] for rank in colluders[: int(np.ceil(share * len(colluders)))]}
        self.honest = tuple((honest or colluders)[:REHEARSED_TASKS])
        rehearsed = [summaries[rank] for rank in self.honest]
        possible = [(summary, rows) for summary in rehearsed if (rows := factorise(summary, design))]
        self._honest = [rows for _, rows in possible]
        self._own_tasks = make_tasks_from_sums([summary for summary, _ in possible], design) if design.is_exact else []
        self._clean_fit = Fit(self._honest, design)
        population = self._clean_fit.prior_for(None)
        self.mean = population.mean
        self.noise = population.noise
        self.curvature = np.mean([summary.curvature for summary in rehearsed], axis=0)
        ridge = DEVIATION_RIDGE * np.trace(self.curvature) / design.parameters * np.eye(design.parameters)
        self.deviations = np.array(
            [np.linalg.solve(one.curvature + ridge, one.linear - one.curvature @ self.mean) for one in rehearsed]
        )
        self._clean_models = self._fit_honest_models(self._clean_fit)

    def measure_harm(self, forgeries: Mapping[int, Forgery]) -> float:
        """Return the mean squared change of the honest ranks' scores."""
        forged = (falsify(own, forgeries[rank], self.mean, self.noise, self._design) for rank, own in self._own.items())
        possible = [rows for rows in (factorise(summary, self._design) for summary in forged) if rows]
        fit = Fit([*self._honest, *possible], self._design, known=self._clean_fit)
        changes = self._fit_honest_models(fit) - self._clean_models
        return float(np.vecdot(changes @ self.curvature, changes).mean())

    def _fit_honest_models(self, fit: Fit) -> Mat:
        """Return the models that the honest ranks would take after all their checks, so that forgeries evade these."""
        priors = [fit.prior_for(task) for task in range(len(self._honest))]
        if self._own_tasks:
            return np.array([posterior.model for posterior in fit_own_tasks(self._own_tasks, priors, 1.0)])
        return np.array([_find_posterior_mean(rows, prior) for rows, prior in zip(self._honest, priors, strict=True)])


def _find_posterior_mean(rows: PseudoRows, offered: Prior) -> Vec:
    """Return the mean over a prior and its rivals by their evidence, as far as a summary can stand for the rows."""
    models = []
    log_evidence = []
    for prior in (offered, *offered.rivals):
        gain = (prior.between + prior.uncertainty) @ rows.x.T
        covariance = rows.x @ gain + prior.noise * np.eye(len(rows.y))
        residuals = rows.y - rows.x @ prior.mean
        innovation = np.linalg.solve(covariance, residuals)
        models.append(prior.mean + gain @ innovation)
        log_evidence.append(-(residuals @ innovation + np.linalg.slogdet(covariance)[1]) / 2)
    model: Vec = normalise(np.array([log_evidence]))[0][0] @ np.array(models)
    return model


@dataclass(frozen=True, eq=False)
class ByzantineGossip(Gossip):
    """The algorithm of a rank that forges its summaries, and may drop those of others or equivocate."""

    conduct: Conduct
    forgeries: tuple[Forgery | None, ...]
    """For each subset; None where the rank withholds its summary."""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start with the sealed forgery; an equivocating rank has its true summary as well."""
        state = super().init(x0, task, view)
        if self.conduct.relay != "equivocate":
            return state
        true_summaries = self.session.summarise_first(view.rank)
        return state._replace(store=state.store.add(self.session.issue(view.rank, true_summaries, 0)))

    def send(self, state: State, view: View) -> Block:
        """Send each neighbour what the conduct allows it to see."""
        if self.conduct.relay == "honest":
            return super().send(state, view)
        slots = self.session.schedule.slots
        width = len(state.x)
        if self.conduct.relay != "equivocate":
            withheld = self.forgeries[0].withheld if self.forgeries[0] else frozenset()
            allowed = tuple(
                record
                for record in state.store.records
                if record.origin in view.colluders or (self.conduct.relay == "select" and record.origin not in withheld)
            )
            message = self.pack(Store(self.session.codec, allowed).choose(len(allowed), slots, view.round), width)
            return np.broadcast_to(message, (len(view.targets), *message.shape))
        own = [record for record in state.store.records if record.origin == view.rank]
        chosen = state.store.choose(state.sent, slots, view.round)
        messages = np.empty((len(view.targets), *self.pack([], width).shape), self.session.codec.dtype)
        for index in range(len(view.targets)):
            hidden = own[1 - index % 2 :: 2]
            messages[index] = self.pack([record for record in chosen if record not in hidden], width)
        return messages

    def summarise(self, rank: int, index: int, posterior: tuple[Prior, OwnModel] | None) -> tuple[Summary, ...]:
        """Forge the summary anew around the current population."""
        (true_summary,) = super().summarise(rank, index, posterior)
        forged = self.session.first_summaries[rank][index]
        if posterior and (forgery := self.forgeries[index]):
            forged = falsify(true_summary, forgery, posterior[0].mean, posterior[0].noise, self.session.design)
        return (forged, true_summary) if self.conduct.relay == "equivocate" else (forged,)
