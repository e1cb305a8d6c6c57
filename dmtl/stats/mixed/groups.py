"""One level of groups within each task, such as the patients of a site, for least squares.

A summary holds a task's sums of products. A pass is one exchange of summaries among all ranks, followed by a fit. The
strata are the three sources of variance: the noise, the groups and the tasks.

Theory of operation
-------------------
The rows of group j share a random intercept whose variance is rho times that of the noise. For a given rho a task
integrates these intercepts out. With the weight n_j and the means m_j of a group's features and targets, and with the
sums of products W within the groups, its summary is

    W + sum_j c_j m_j m_j',    c_j = n_j / (1 + rho n_j),

which is that of independent rows. So the population is fitted as without groups. The task also sends minus the
derivative of the summary by rho, T = sum_j c_j^2 m_j m_j', and the sums of the c_j, c_j^2 and c_j^3. From these any
rank computes the slope of the restricted likelihood in rho, and takes a step of Fisher scoring for the next pass.

That step lets three variances change together: those of the noise, of the groups and of the tasks. They enter the
covariance of the rows linearly, so in a balanced design the first step is exact.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.disclosure.secret_weights import draw_secret_factors
from dmtl.stats.mixed.population import Estimate
from dmtl.stats.mixed.summary import TOLERANCE, Tasks
from dmtl.stats.mixed.variances import UNDETERMINED

MIN_REMAINING_SHARE = 0.02
"""The least share of the noise and of the information on rho that a step must leave, so that the step stays finite."""


class GroupedRows(NamedTuple):
    """The sums of a task's rows within and by groups. The targets are the last of q + 1 columns."""

    within: Mat
    """(q + 1, q + 1) The sums of products W within the groups."""
    means: Mat
    """(groups, q + 1) The weighted means of each group."""
    sizes: Vec
    """(groups,) The sum of the weights in each group."""
    rows: int

    @classmethod
    def from_rows(cls, rows: Observations) -> GroupedRows:
        """Return the sums of rows that have groups."""
        assert rows.groups is not None
        groups = np.unique(rows.groups, return_inverse=True)[1]
        columns = np.column_stack((rows.x, rows.y))
        sizes = np.bincount(groups, rows.weights).astype(np.float64)
        means = np.column_stack([np.bincount(groups, rows.weights * column) / sizes for column in columns.T])
        centred_columns = columns - means[groups]
        return cls((centred_columns.T * rows.weights) @ centred_columns, means, sizes, len(rows.y))

    def summarise(self, ratio: float | None = None, hides_groups: bool = False) -> Summary:
        """Return the summary for a ``ratio`` rho; by default a group varies as much as an average row.

        Exact sums for several ratios determine the sums over the groups of each size. So with ``hides_groups``, groups
        of unequal size get secret weights.
        """
        ratio = self.rows / float(self.sizes.sum()) if ratio is None else ratio
        precisions = self.sizes / (1 + ratio * self.sizes)
        if hides_groups and np.ptp(self.sizes):
            precisions *= draw_secret_factors(len(precisions), self.means, np.array(ratio))
        products = self.within + (self.means.T * precisions) @ self.means
        derivative = (self.means.T * precisions**2) @ self.means
        sums = pack_sums(np.array([ratio, *(np.sum(precisions**power) for power in (1, 2, 3))]), derivative)
        return Summary(products[:-1, :-1], products[:-1, -1], float(products[-1, -1]), self.rows, sums)


def pack_sums(numbers: Vec, derivative: Mat) -> Vec:
    """Return one vector of the four ``numbers`` (rho and the three sums) and the upper triangle of the matrix T."""
    return np.concatenate((numbers, derivative[np.triu_indices(len(derivative))]))


def unpack_sums(sums: Mat, parameters: int) -> tuple[Mat, Block]:
    """Undo ``pack_sums``: return the four numbers (..., 4) and T (..., d + 1, d + 1) of one or several tasks."""
    rows, columns = np.triu_indices(parameters + 1)
    derivatives = np.zeros((*sums.shape[:-1], parameters + 1, parameters + 1))
    derivatives[..., rows, columns] = derivatives[..., columns, rows] = sums[..., 4:]
    return sums[..., :4], derivatives


class Strata(NamedTuple):
    """The scores and the information of n tasks for three variance parameters.

    These are a factor of the noise variance, a change of rho, and a factor of the covariance between tasks.
    """

    scores: Vec
    """(n,) The derivative of each task's restricted log-likelihood by rho."""
    information: Block
    """(n, 3, 3) The Fisher information on the three parameters."""
    derivatives: Block
    """(3, d, d) Minus the derivatives of the precision of the population mean by the three parameters."""


def measure_strata(tasks: Tasks, sums: Mat, estimate: Estimate, to_model: Mat, origin: Vec) -> Strata:
    """Return each task's score for rho and its information on the three variances, under an ``estimate``.

    ``sums`` are those of ``pack_sums``. The estimate's parameters v stand for the model origin + to_model v.

    In units of a task's noise its rows have the precision M = (I + XBX')^-1, and the three derivatives of their
    covariance are I, A and XBX', where X'AX is the part of T without the targets. Information is tr(M . M .) / 2.
    """
    size = len(origin)
    conversion = np.block([[to_model, -origin[:, None]], [np.zeros(size), np.ones(1)]])
    numbers, derivatives = unpack_sums(sums, size)
    _, first_sums, second_sums, third_sums = numbers.T
    derivatives = conversion.T @ derivatives @ conversion
    noises = estimate.noises[:, None, None]
    curvatures = tasks.x.mT @ tasks.x
    between_covariances = estimate.covariance() / noises
    shrinkage = np.linalg.inv(np.eye(size) + between_covariances @ curvatures)  # MX = X shrinkage
    posteriors = shrinkage @ between_covariances
    gradients = np.vecdot(tasks.x.mT, (tasks.y - tasks.x @ estimate.mean.value)[:, None, :])
    models = np.column_stack((estimate.mean.value + np.vecdot(posteriors, gradients[:, None, :]), -np.ones(len(sums))))
    observed_squares = np.einsum("ni,nij,nj->n", models, derivatives, models).clip(0) / estimate.noises

    def compute_traces(matrices: Block) -> Vec:
        traces: Vec = np.trace(matrices, axis1=1, axis2=2)
        return traces

    hat_matrices = posteriors @ curvatures
    group_hat_matrices = posteriors @ derivatives[:, :-1, :-1]
    expected_squares = np.column_stack(
        (
            tasks.rows - compute_traces(hat_matrices),
            first_sums - compute_traces(group_hat_matrices),
            compute_traces(hat_matrices),
        )
    )
    information = np.empty((len(sums), 3, 3))
    information[:, 2, 2] = compute_traces(hat_matrices @ hat_matrices)
    information[:, 0, 2] = expected_squares[:, 2] - information[:, 2, 2]
    information[:, 1, 2] = compute_traces(group_hat_matrices) - compute_traces(hat_matrices @ group_hat_matrices)
    information[:, 0, :2] = expected_squares[:, :2] - information[:, :2, 2]
    # X'AAX is taken to be a multiple of X'AX, which changes only the length of the step.
    information[:, 1, 1] = (
        second_sums
        - 2 * third_sums / second_sums * compute_traces(group_hat_matrices)
        + compute_traces(group_hat_matrices @ group_hat_matrices)
    )
    noise_part = shrinkage.mT @ curvatures @ shrinkage
    parts = (
        np.stack((noise_part, shrinkage.mT @ derivatives[:, :-1, :-1] @ shrinkage, curvatures @ shrinkage - noise_part))
        / noises
    )
    # The population mean uses up degrees of freedom, each in one stratum.
    used_dof = np.einsum("snij,ij->ns", parts, estimate.mean.covariance)
    used_shares = np.clip(np.nan_to_num(used_dof / expected_squares), 0.0, 1.0)
    information *= (1 - np.maximum(used_shares[:, :, None], used_shares[:, None, :])) / 2
    scores = (observed_squares - expected_squares[:, 1] + used_dof[:, 1]) / 2
    return Strata(scores, _make_semidefinite(information), parts.sum(axis=1))


def update_variance_ratio(ratio: float, score: float, information: Mat, task_count: int) -> float:
    """Return rho after one step of Fisher scoring, given its score and the information (3, 3) of all tasks."""
    system = _regularise_information(information, task_count)
    slopes = np.array([0.0, score, 0.0])
    step = np.linalg.solve(system, slopes)
    if step[2] < -1:  # The variance between tasks would be negative.
        step = np.linalg.solve(system[:2, :2], slopes[:2] + system[:2, 2])
    return float(np.clip(ratio + step[1] / max(1 + step[0], MIN_REMAINING_SHARE), 0.0, UNDETERMINED))


def compute_satterthwaite_dof(strata: Strata, covariances: Mat) -> Vec:
    """Return Satterthwaite's degrees of freedom of m effects, from their ``covariances`` (d, m) with the mean."""
    gradients = np.sum(strata.derivatives @ covariances * covariances, axis=1)
    system = _regularise_information(strata.information.sum(axis=0), len(strata.scores))
    spreads = np.sum(gradients * np.linalg.solve(system, gradients), axis=0)
    dof: Vec = np.fmax(2 * (gradients[0] + gradients[2]) ** 2 / np.maximum(spreads, 1e-300), 1.0)
    return dof


def _regularise_information(information: Mat, task_count: int) -> Mat:
    """Return the ``information`` (3, 3) with small additions to its diagonal, so that it can be inverted safely."""
    # A variance without information is at its bound of zero, and stays there.
    system: Mat = information + np.diag([TOLERANCE, TOLERANCE * information[1, 1] + 1e-300, TOLERANCE * task_count])
    system[1, 1] += max(MIN_REMAINING_SHARE * system[1, 1] - 1 / np.linalg.inv(system)[1, 1], 0.0)
    return system


def _make_semidefinite(upper_triangles: Block) -> Block:
    """Return the symmetric matrices of these upper triangles, with negative eigenvalues set to zero.

    The summary of a Byzantine task could cause such eigenvalues.
    """
    matrices = np.triu(upper_triangles) + np.triu(upper_triangles, 1).mT
    matrices[~np.isfinite(matrices).all(axis=(1, 2))] = 0.0
    roots = np.sqrt(np.abs(matrices).max(axis=2) + 1e-100)
    scales = roots[:, :, None] * roots[:, None, :]
    eigenvalues, eigenvectors = np.linalg.eigh(matrices / scales)
    semidefinite_matrices: Block = (eigenvectors * eigenvalues.clip(0)[:, None, :]) @ eigenvectors.mT * scales
    return semidefinite_matrices
