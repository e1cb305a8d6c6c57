"""The results of the records that a rank holds: the valid records, the population's fit and the report on all tasks.

A record is the summary of one task's loss that ranks relay to each other, and a pass is one exchange of records. Those
of the first pass are sealed: their authors have announced their hashes before seeing any other record.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property

import numpy as np

from dmtl.algorithms._relay.schedule import count_passes
from dmtl.algorithms.auto.mixed_model.records import Record
from dmtl.core._inference import Caution, Flag, Inference
from dmtl.core.arrays import Mat, Vec, group_by
from dmtl.stats.mixed.effect_table import tabulate_effects
from dmtl.stats.mixed.findings import Findings
from dmtl.stats.mixed.fit import Fit, Prior, fit_population
from dmtl.stats.mixed.own_model import OwnModel
from dmtl.stats.mixed.own_task import MIN_ARRIVED_SHARE, make_class_map
from dmtl.stats.mixed.summary import Design


class Conclusions:
    """The fit of the population to a set of records. It depends only on them, so the ranks of a process share it."""

    def __init__(
        self,
        records: Sequence[Record],
        wanted_ranks: Sequence[int],
        design: Design,
        withholding_ranks: frozenset[int] = frozenset(),
    ) -> None:
        """Choose the valid records, and fit the population to them.

        ``wanted_ranks`` are the ranks whose records are kept, in ascending order. The ``withholding_ranks`` send none.
        """
        self._records = records
        self._wanted = wanted_ranks
        self._withholding = withholding_ranks
        self._design = design
        self._chosen, self._refused = _choose_records(records)
        withheld_ranks = withholding_ranks.intersection(wanted_ranks)
        self._refused |= dict.fromkeys(withheld_ranks, Flag.WITHHELD)
        self._expected = max(len(wanted_ranks) - len(withheld_ranks), 1)
        self._index = {rank: index for index, rank in enumerate(self._chosen)}
        summaries = [record.pseudo_rows for record in self._chosen.values() if record.pseudo_rows]
        if design.stretches:
            pairs = zip(self._chosen, summaries, strict=True)
            summaries = [rows._replace(stretches=design.stretches[rank]) for rank, rows in pairs]
        self.fit: Fit | None = None
        """The fit, or None if no summary is valid or if a Byzantine majority has made the arithmetic break down."""
        with suppress(np.linalg.LinAlgError):
            self.fit = fit_population(summaries, design) if summaries else None

    @property
    def arrived_share(self) -> float:
        """The share of the announced summaries that have arrived and are valid, plus the excused share."""
        return len(self._chosen) / self._expected + self._design.excused_share

    def compute_prior(self, rank: int) -> Prior:
        """Return the prior of a rank's model, which is estimated from the other tasks."""
        assert self.fit
        return self.fit.compute_prior(self._index.get(rank))

    @property
    def safe_conclusions(self) -> Conclusions:
        """These conclusions, or those of the sealed first summaries alone if there is no reliable majority.

        They stay these if the screen is off, if there is only one pass, or if the first summaries give no fit.

        A later summary may copy a rank's own, and so inflate the evidence on that rank's rows. Only the screen prevents
        this, and the screen needs a majority.
        """
        is_screened = self.fit and self.fit.has_majority and self.arrived_share >= MIN_ARRIVED_SHARE
        if is_screened or not self._design.robust or self._design.is_exact:
            return self
        return self._sealed_conclusions if self._sealed_conclusions.fit else self

    @property
    def _caution(self) -> Caution:
        """The reason why a rank limits its model's move towards the population."""
        fit = self.fit
        assert fit
        reasons = {
            Caution.UNSTATED: fit.design.is_classical,
            Caution.ASKED: not fit.design.trust_majority,
            Caution.CUT: self.arrived_share < MIN_ARRIVED_SHARE,
            Caution.NONE: fit.has_majority,
            Caution.CAMPS: fit.camps,
        }
        return next((reason for reason, applies in reasons.items() if applies), Caution.REJECTED)

    @property
    def _is_unfinished(self) -> bool:
        """Whether most summaries, or any of a classical fit, are those of a pass before the last."""
        early_count = sum(record.pass_number + 1 < count_passes(self._design) for record in self._chosen.values())
        return early_count > (0 if self._design.is_classical else len(self._chosen) / 2)

    @cached_property
    def _sealed_conclusions(self) -> Conclusions:
        """The conclusions from the records of the first pass, which were sealed before any other was seen."""
        records = [record for record in self._records if record.pass_number == 0 and record.origin in self._chosen]
        return Conclusions(records, self._wanted, self._design, self._withholding)

    def get_weight(self, rank: int) -> float:
        """Return the weight that the screen gives to a rank's summary in the fit, or 0 if it has no valid summary."""
        return float(self._weights[self._index[rank]]) if rank in self._index else 0.0

    def report(self, rank: int, own: OwnModel) -> Inference:
        """Return the inference on all tasks, with the covariance and the noise of the rank's posterior ``own``."""
        assert self.fit
        shared_report = self._shared_report
        estimate = self.fit.estimate
        dof = estimate.noise_dof
        if rank in self._index and not self._design.is_classical:
            dof += float(self._residual_dof[self._index[rank]])
        noise = own.noise * (1 + self.fit.dispersion)
        covariance = own.covariance * np.outer(self._group_factors, self._group_factors)
        covariance = self._expand_covariance(covariance + self._shared_covariance)
        return shared_report._replace(own_covariance=covariance, own_noise=noise, own_freedom=dof)

    @cached_property
    def _group_factors(self) -> Vec:
        """(d,) The factors of a task's standard errors for what the discount of groups has left, as in its level.

        None is below 1, since a part of a posterior's precision comes from its prior.
        """
        design = self._design
        ratios = design.variance_ratios[: design.features] or np.ones(design.features)
        return np.sqrt(np.maximum(ratios, 1.0)).repeat(design.scores)

    @cached_property
    def _shared_covariance(self) -> Mat | float:
        """The covariance that errors which all tasks share add to each model, and of which no posterior knows."""
        assert self.fit
        if not self._design.error_correlation:
            return 0.0
        return Findings(self.fit).regression.compute_shared_covariance(self.fit.to_model)

    @cached_property
    def _weights(self) -> Mat:
        assert self.fit
        return self.fit.expand_to_all_tasks(self.fit.estimate.weights, 0.0)

    @cached_property
    def _residual_dof(self) -> Mat:
        assert self.fit
        return self.fit.expand_to_all_tasks(self.fit.estimate.residual_dof, 0.0)

    def _expand_covariance(self, covariance: Mat) -> Mat:
        """Convert a covariance from class contrasts to all classes. That of any other family is returned unchanged."""
        if self._design.family != "categorical":
            return covariance
        expansion = make_class_map(self._design)
        converted: Mat = expansion @ covariance @ expansion.T
        return converted

    @cached_property
    def _shared_report(self) -> Inference:
        """The part of the inference that is the same for all ranks."""
        assert self.fit
        fit = self.fit
        findings = Findings(fit)
        design = self._design
        expansion = make_class_map(design)
        ranks = np.array(self._wanted)
        present_indices = np.searchsorted(ranks, list(self._chosen))
        mean = expansion @ (fit.origin + fit.to_model @ fit.estimate.mean.value)
        between_covariance = self._expand_covariance(fit.convert_covariance(fit.estimate.covariance()))
        task_models = np.tile(mean, (len(ranks), 1))
        task_errors = np.tile(np.sqrt(np.maximum(np.diagonal(between_covariance), 0.0)), (len(ranks), 1))
        task_models[present_indices], task_errors[present_indices] = findings.estimate_task_effects(expansion)
        flags = np.array([self._refused.get(rank, Flag.MISSING) for rank in self._wanted], np.int64)
        flagged_columns = np.full((len(ranks), 2), -1)
        flags[present_indices], flagged_columns[present_indices] = findings.flags
        row_counts = np.zeros(len(ranks), np.int64)
        row_counts[present_indices] = fit.tasks.rows
        weights = np.zeros(len(ranks), np.float32)
        weights[present_indices[findings.included]] = findings.regression.weights
        camps = np.zeros(len(ranks), np.int64)
        for number, camp in enumerate(fit.camps, 1):
            camps[present_indices[camp]] = number
        dof = findings.effects.dof
        if design.family == "categorical":
            dof = dof.reshape(design.features, -1).min(axis=1).repeat(design.scores + 1)
        float32_max = np.finfo(np.float32).max
        return Inference(
            effects=expansion @ findings.effects.values,
            effects_covariance=self._expand_covariance(findings.effects.covariance),
            effects_freedom=dof,
            mean=mean,
            mean_covariance=self._expand_covariance(fit.convert_covariance(fit.estimate.mean.covariance)),
            between=between_covariance,
            noise=float(fit.estimate.noise),
            noise_freedom=float(fit.estimate.noise_dof),
            own_covariance=between_covariance,
            own_noise=float(fit.estimate.noise),
            own_freedom=float(fit.estimate.noise_dof),
            ranks=ranks,
            rows=row_counts,
            task_models=task_models.clip(-float32_max, float32_max).astype(np.float32),
            task_errors=task_errors.clip(0, float32_max).astype(np.float32),
            task_weights=weights,
            flags=flags,
            flagged_columns=flagged_columns,
            effect_table=tabulate_effects(findings, int(np.count_nonzero(flags == Flag.MISSING))),
            converged=-1.0 if self._is_unfinished else float(fit.estimate.converged),
            dispersion=fit.dispersion,
            is_sandwich=float(not design.is_classical),
            camps=camps if fit.camps else None,
            caution=float(self._caution),
        )


def _choose_records(records: Sequence[Record]) -> tuple[dict[int, Record], dict[int, Flag]]:
    """Return the latest record of each valid task, by ascending rank, and the flag of each task that is refused.

    A task is refused if it has two records of one pass, or if its first or latest summary is impossible. A task without
    a record of the first pass is in neither result.
    """
    ordered_records = sorted(records, key=lambda record: (record.origin, record.pass_number))
    valid_records: dict[int, Record] = {}
    refusal_flags: dict[int, Flag] = {}
    for origin, versions in group_by(ordered_records, lambda record: record.origin).items():
        if len({record.pass_number for record in versions}) < len(versions):
            refusal_flags[origin] = Flag.EQUIVOCATING
        elif not (versions[0].pseudo_rows and versions[-1].pseudo_rows):
            refusal_flags[origin] = Flag.IMPOSSIBLE
        elif versions[0].pass_number == 0:  # A task that hides its sealed summary has waited to see the others.
            valid_records[origin] = versions[-1]
    return valid_records, refusal_flags
