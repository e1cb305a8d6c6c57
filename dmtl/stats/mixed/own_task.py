"""A rank's own task: the summaries of its rows, and its posterior model.

A summary is a quadratic approximation of the task's loss, which is exact for least squares. A pass is one exchange of
summaries among all ranks, followed by a fit. To learn alone is to fit the task to its own rows only.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import cast

import numpy as np

from dmtl.core._activity import name_steps
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Mat, Vec
from dmtl.core.likelihood import Likelihood
from dmtl.core.task._extensions import Solved
from dmtl.disclosure.count_ranges import CountRanges
from dmtl.disclosure.secret_weights import blur_weights
from dmtl.stats.mixed.alone import LEVEL_PRIOR_VARIANCE, Alone, fit_ridges
from dmtl.stats.mixed.alone_by_laplace import average_own_models
from dmtl.stats.mixed.common_slopes import NO_COMMON_SLOPES
from dmtl.stats.mixed.dispersion import compute_dispersion_sums
from dmtl.stats.mixed.fit import Prior
from dmtl.stats.mixed.groups import GroupedRows
from dmtl.stats.mixed.likelihoods import expand_loss, make_class_contrasts
from dmtl.stats.mixed.own_model import OwnModel, moderate_confidence
from dmtl.stats.mixed.posterior import find_posteriors
from dmtl.stats.mixed.propagation import propagate_expectations
from dmtl.stats.mixed.rare_outcomes import rescale_slope_information, summarise_ranges
from dmtl.stats.mixed.scaled_classifier import Candidates, fit_candidates
from dmtl.stats.mixed.span import RowSpan
from dmtl.stats.mixed.summary import Design, PseudoRows, factorise_all, summarise_least_squares

MIN_ARRIVED_SHARE = 0.8
"""If a smaller share of the summaries arrives, a fifth of all tasks exceeds the quarter that the screen tolerates."""


@dataclass(eq=False)
class OwnTask:
    """A rank's own rows and the quantities computed from them. Models are in the coordinates of ``likelihoods``."""

    design: Design
    rows: Observations | Summary
    """The task's rows, or for least squares only their summary."""
    ridge: Alone
    pseudo_rows: PseudoRows | None = None
    """The pseudo-rows of the summary, for least squares."""
    grouped_rows: GroupedRows | None = None
    """The sums from which the summary is made, if it depends on the variance of groups of rows."""
    count_ranges: CountRanges = field(default_factory=dict)
    """All that the summary says of a rare outcome. The targets of the rows are then placeholders."""

    @cached_property
    def alone(self) -> Vec:
        """(d,) The model of learning alone."""
        if isinstance(self.rows, Summary) or self.rows.family != "bernoulli":
            return self.ridge.confidence * self.ridge.model
        _, root = self.ridge.compute_prior(self.design)
        covariance = RowSpan(self.rows, len(root)).condition(root @ root.T, self.ridge.model)
        model = moderate_confidence(self.rows, self.ridge.model, covariance)
        return self.ridge.confidence * self.candidates.mix(model)

    @cached_property
    def candidates(self) -> Candidates:
        """The cross-validated classifiers of a logistic task. Those of a softmax task are a part of its ``ridge``."""
        if isinstance(self.rows, Summary) or self.rows.family != "bernoulli":
            return Candidates(held_out_loss=float(self.ridge.held_out_loss))
        return fit_candidates(self.rows, self.design, self.design.parameters)

    @cached_property
    def first_summary(self) -> Summary:
        """The summary before anything is known of the other tasks."""
        if isinstance(self.rows, Summary):
            return self.rows
        mean, root = self.ridge.compute_prior(self.design)
        return self._summarise_near_model(self.ridge.model, mean, root @ root.T, None)

    def summarise(self, prior: Prior, model: Vec) -> Summary:
        """Return the summary of a later pass, which is accurate near the rank's ``model`` under that ``prior``."""
        if self.grouped_rows:
            return self.grouped_rows.summarise(prior.dispersion, self.design.hides_rows)
        task = self.replace_dispersion(prior.dispersion)
        return task._summarise_near_model(model, prior.mean, prior.between + prior.uncertainty, prior)

    def replace_dispersion(self, dispersion: float) -> OwnTask:
        """Return the task with the common ``dispersion`` of counts, or unchanged if its dispersion is fixed."""
        design = self.design
        is_fixed = design.dispersion == "none" or (design.dispersion == "tested" and design.is_classical)
        if is_fixed or isinstance(self.rows, Summary) or self.rows.is_dispersion_given:
            return self
        return replace(self, rows=self.rows._replace(dispersion=dispersion))

    def _summarise_near_model(self, model: Vec, mean: Vec, covariance: Mat, prior: Prior | None) -> Summary:
        """Return the summary of classes or counts near ``model``, under the prior N(``mean``, ``covariance``).

        ``prior`` is None in the first pass.
        """
        rows = self.rows
        assert isinstance(rows, Observations), "least squares has a single pass"
        if self.design.hides_rows:
            rows = blur_weights(rows, model)
        if self.design.has_rare_outcomes and (rows.y == (0 if rows.family == "poisson" else rows.y[0])).all():
            sums = np.array([rows.dispersion, 0.0, 0.0])[: self.design.dispersion_numbers]
            return Summary(*summarise_ranges(rows, self.count_ranges, mean, covariance), 0.0, len(rows.y), sums)
        if rows.family in ("bernoulli", "categorical") and not self.design.is_classical:
            form = propagate_expectations(rows, mean, covariance, model)
        else:
            quadratic = expand_loss(rows, model)
            between = prior.between if prior else covariance
            conditional_covariance = np.linalg.solve(np.eye(len(model)) + between @ quadratic.curvature, between)
            form = expand_loss(rows, model, conditional_covariance) if prior else quadratic
        if self.design.has_rare_outcomes and self.design.has_intercept:
            form = rescale_slope_information(form, rows, mean, covariance)
        summary = Summary(*form, 0.0, len(rows.y))
        if self.design.dispersion == "none":
            return summary
        if prior:  # The rank's own model may have had a wider prior than that of the population.
            conditional_covariance = np.linalg.solve(np.eye(len(model)) + covariance @ quadratic.curvature, covariance)
            model = mean + conditional_covariance @ (quadratic.linear - quadratic.curvature @ mean)
        sums = compute_dispersion_sums(rows, model, conditional_covariance, prior.dispersion if prior else 0.0)
        return summary._replace(dispersion_sums=sums)


def make_own_tasks(tasks: Sequence[Likelihood], design: Design, compares_alone: bool = True) -> list[OwnTask]:
    """Return an ``OwnTask`` for each of the ``tasks``, with the model that it learns alone.

    Without ``compares_alone``, the classical model of counts uses the model of learning alone only as a starting point.
    The minimiser of the loss serves as well then, and saves most of the time.
    """
    observations = (cast(Observations, task._get_observations()) for task in tasks)
    if design.is_exact:
        return make_tasks_from_sums([summarise_least_squares(rows) for rows in observations], design)
    if design.has_noise:
        return _make_grouped_tasks([*map(GroupedRows.from_rows, observations)], None, design)
    own_tasks = []
    for task, rows in zip(name_steps("local fit", tasks), observations, strict=True):
        is_only_start = design.is_classical and design.dispersion != "none" and not compares_alone
        solution = task.solution if is_only_start and isinstance(task, Solved) else None
        model, variance = task.alone() if solution is None else (solution.astype(np.float64), LEVEL_PRIOR_VARIANCE)
        x = rows.x[:, : design.features - design.has_intercept]
        centre = np.average(x, axis=0, weights=rows.weights) * design.has_intercept
        is_varying = (x != x[0] * design.has_intercept).any(axis=0)
        alone = Alone(model @ make_class_map(design), np.full(design.parameters, variance), centre, is_varying)
        if not design.is_classical:  # Of all choices in a design, only the dispersion changes this average.
            alone = task._fit_once(("own models", design.dispersion), partial(average_own_models, rows, alone, design))
        own_tasks.append(OwnTask(design, rows, alone))
    return own_tasks


def make_tasks_from_sums(summaries: Sequence[Summary], design: Design) -> list[OwnTask]:
    """Return an ``OwnTask`` of least squares for each of the ``summaries``."""
    ridges = fit_ridges(summaries, design.has_intercept, averages=True)
    own_tasks = []
    for summary, ridge, rows in zip(summaries, ridges, factorise_all(summaries, design), strict=True):
        # Rows whose features are all zero have no pseudo-rows.
        rows = rows or PseudoRows(np.zeros((1, design.parameters)), np.zeros(1), summary.squares, summary.rows)
        own_tasks.append(OwnTask(design, summary, ridge, rows))
    return own_tasks


def _make_grouped_tasks(grouped_rows: Sequence[GroupedRows], ratio: float | None, design: Design) -> list[OwnTask]:
    """Return an ``OwnTask`` for each task with groups of rows, whose variance is ``ratio`` times that of the noise."""
    tasks = make_tasks_from_sums([rows.summarise(ratio, design.hides_rows) for rows in grouped_rows], design)
    return [replace(task, grouped_rows=rows) for task, rows in zip(tasks, grouped_rows, strict=True)]


def fit_own_tasks(
    tasks: Sequence[OwnTask], priors: Sequence[Prior], arrived_share: float, is_last: bool = True
) -> list[OwnModel]:
    """Return the posterior of each task under its prior. All ``priors`` come from one fit.

    ``arrived_share`` is the share of the announced summaries that this fit has; below ``MIN_ARRIVED_SHARE`` no majority
    is trusted. ``is_last`` says whether this is the last pass.

    Before the last pass, counts keep the common dispersion, since the next summaries must measure it near their models.
    For the same reason no slope is flattened yet.
    """
    dispersion = priors[0].dispersion
    if grouped_rows := [task.grouped_rows for task in tasks if task.grouped_rows]:
        tasks = _make_grouped_tasks(grouped_rows, dispersion, tasks[0].design)
    tasks = [task.replace_dispersion(dispersion) for task in tasks]
    rows = [task.pseudo_rows or cast(Observations, task.rows) for task in tasks]
    if not is_last:
        priors = [prior._replace(common_slopes=NO_COMMON_SLOPES) for prior in priors]
        rows = [
            task_rows._replace(is_dispersion_given=True) if isinstance(task_rows, Observations) else task_rows
            for task_rows in rows
        ]
    # Where few summaries have arrived, the Byzantine ranks that dropped the others may have sent too many of them.
    is_cut_off = arrived_share < MIN_ARRIVED_SHARE
    return find_posteriors(rows, [task.ridge for task in tasks], priors, tasks[0].design, is_cut_off, is_last)


def make_class_map(design: Design) -> Mat:
    """Return the map from a model of contrasts to one with a score for each class; otherwise the identity."""
    if design.family != "categorical":
        return np.eye(design.parameters)
    return np.kron(np.eye(design.features), make_class_contrasts(design.scores + 1))
