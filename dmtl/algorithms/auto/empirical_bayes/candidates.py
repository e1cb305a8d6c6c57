"""The candidate priors of a rank: two local ridges, and the priors that the records of other tasks propose.

A record holds the slopes and the z-scores that one task has sent, and a score is a linear predictor. Nothing here reads
the rank's targets, so its rows can evaluate the priors as if they were held out. Each group of similar records proposes
priors of its own, with a probability that does not grow with the size of the group. Shapes count k records, p features,
c scores of a row and r directions.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.auto.empirical_bayes.rows import Rows
from dmtl.core.types import Block, Mat, Vec
from dmtl.stats.mixed.marginal import MANY_PARAMETERS
from dmtl.stats.mixed.screen import TINY

DIRECTION_COUNTS = (1, 2, 3, 5, 8)
"""The numbers of common directions that are tried."""
SUPPORT_SIZES = (3, 6, 10, 16, 28, 60, 150)
"""The numbers of common features that are tried."""
_RELEVANCE_DECAY = 1.5
"""The exponent of a power law, which favours no number of common features. Above 1, useless columns add little."""
_LARGEST_Z = 5.0


class Directions(NamedTuple):
    """Several priors, each of which lets a model have large components along r combinations of the records."""

    probability: float
    """The total prior probability of these priors."""
    combinations: Block
    """(priors, r, k) The coefficient of each record in each direction of each prior."""
    is_mean: bool = False
    """Whether the single direction is a mean, so that its component has the prior mean 1 instead of 0."""


class Family(NamedTuple):
    """A set of priors that share the prior variances of the features, and differ in their common directions."""

    columns: NDArray[np.intp]
    """(s,) The indices of the s features that the priors use."""
    variances: Vec
    """(s,) The prior variances of these features, scaled so that a score has the variance 1."""
    values: Vec
    basis: Mat
    """The eigenvectors of the prior covariance of the rank's scores. Its eigenvalues are ``values``."""
    models: Block
    """(k, s, c) The slopes of the records on these features."""
    directions: list[Directions]


class Support(NamedTuple):
    """A zero-mean prior on a subset of the features, without common directions and not yet eigendecomposed."""

    columns: NDArray[np.intp]
    variances: Vec
    probability: float


def normalise_vectors(vectors: Mat) -> Mat:
    """Return ``vectors`` (..., p) scaled to unit length. A zero vector stays zero."""
    unit_vectors: Mat = vectors / (np.linalg.norm(vectors, axis=-1, keepdims=True) + TINY)
    return unit_vectors


def propose_local_ridges(rows: Rows) -> list[Family]:
    """Return two ridge priors, on the features' agreed scale and on the local scale, which no peer can distort.

    Among many columns, some rarely active one is tiny in all rows, and would get a huge slope. So there the scale of
    such a column is at least the median of the dense ones.
    """
    columns = np.flatnonzero(rows.power)
    has_floor = len(rows.power) > MANY_PARAMETERS and rows.is_dense.any()
    min_powers = ~rows.is_dense * np.median(rows.power[rows.is_dense]) if has_floor else 0.0
    agreed_support = _make_support(rows, np.arange(len(rows.power)), rows.damping, 0.45)
    local_support = _make_support(rows, columns, 1 / np.maximum(rows.power, min_powers)[columns], 0.05)
    return [make_plain_family(rows, agreed_support), make_plain_family(rows, local_support)]


def propose_directions(rows: Rows, ridge: Family, models: Block, probability: float) -> Family:
    """Return the priors under which the task is near the mean of a group of ``models`` (k, p, c), or their span."""
    count = len(models)
    flat_models = _shrink_unseen_weights(rows, models).reshape(count, -1)
    lengths = np.linalg.norm(flat_models, axis=1)
    unit_models = normalise_vectors(flat_models)
    clipped_models = _clip_rare_entries(unit_models)
    groups = _find_groups(unit_models)
    typical_lengths = np.array([np.median(lengths[group > 0]) for group in groups])
    means = groups * (typical_lengths / groups.sum(axis=1))[:, None]
    # The first k rows of the family are the clipped models. A small group needs the unclipped ones that follow, as
    # clipping cuts its entries.
    mean_of_all = np.pad(means[:1], ((0, 0), (0, count)))[:, None]
    means_of_groups = np.pad(means, ((0, 0), (count, 0)))[:, None]
    directions = [
        Directions(probability / 6, combinations, is_mean)
        for combinations in (mean_of_all, means_of_groups)
        for is_mean in (False, True)
    ]
    axes = np.pad(_find_principal_axes(clipped_models), ((0, 0), (0, count)))
    direction_counts = [direction_count for direction_count in DIRECTION_COUNTS if direction_count <= count]
    directions += [
        Directions(probability / (3 * len(direction_counts)), axes[None, :direction_count])
        for direction_count in direction_counts
    ]
    all_models = np.concatenate((clipped_models, unit_models)).reshape(-1, *models.shape[1:])
    return ridge._replace(models=all_models, directions=directions)


def keep_common_mean(family: Family) -> Family:
    """Return a ``family`` of ``propose_directions`` with only the priors that use the mean of all records."""
    return family._replace(directions=family.directions[:2])


def propose_supports(rows: Rows, z_scores: Mat) -> Iterator[list[Support]]:
    """Yield, for each support size, the priors that use only features with large ``z_scores`` (k, p) in other tasks.

    The probabilities of all these priors sum to 1.
    """
    from scipy.special import expit

    sizes = [size for size in SUPPORT_SIZES if 2 * size < len(rows.power)]
    rankings = [(scores, np.argsort(-scores, kind="stable")) for scores in _iterate_feature_evidence(z_scores)]
    for size in sizes:
        supports = []
        for scores, order in rankings:
            columns = order[: 4 * size]
            inclusion = expit(scores[columns] - scores[order[size - 1 : size + 1]].mean())
            if inclusion @ rows.power[columns] > 1e-100:
                supports.append(_make_support(rows, columns, inclusion, 1 / (len(rankings) * len(sizes))))
        if supports:
            yield supports


def estimate_relevance(z_scores: Mat) -> Vec:
    """Return relative prior variances (p,) that decay along the features' ranking by others' ``z_scores`` (k, p)."""
    positions = np.argsort(np.argsort(-next(_iterate_feature_evidence(z_scores)), kind="stable"))
    relevance: Vec = (positions + SUPPORT_SIZES[0]) ** -_RELEVANCE_DECAY
    return relevance


def add_directions(rows: Rows, supports: list[Family], models: Block, probability: float) -> list[Family]:
    """Return a family for each of the ``supports``, whose priors have 0, 1 or 3 common directions.

    These are the principal axes of the ``models`` (k, p, c) on the support's features. ``probability`` scales the prior
    probabilities.
    """
    clipped_models = _clip_rare_entries(
        normalise_vectors(_shrink_unseen_weights(rows, models).reshape(len(models), -1))
    ).reshape(models.shape)
    families = []
    for support in supports:
        support_models = clipped_models[:, support.columns] * support.variances[:, None]
        axes = _find_principal_axes(support_models.reshape(len(models), -1))
        share = probability * support.directions[0].probability / 3
        directions = [Directions(share, combinations[None]) for combinations in (0 * axes[:1], axes[:1], axes[:3])]
        families.append(support._replace(models=support_models, directions=directions))
    return families


def _make_support(rows: Rows, columns: NDArray[np.intp], variances: Vec, probability: float) -> Support:
    """Return the prior on these ``columns``, with the ``variances`` scaled so that a score has the variance 1."""
    return Support(columns, variances / (variances @ rows.power[columns]), probability)


def make_plain_family(rows: Rows, support: Support) -> Family:
    """Return a family whose only prior is ``support``, without records or common directions."""
    columns, variances, probability = support
    zero_models = np.zeros((1, len(columns), rows.y.shape[1]))
    directions = [Directions(probability, np.zeros((1, 1, 1)))]
    return Family(columns, variances, *rows.decompose_kernel(columns, variances), zero_models, directions)


def _shrink_unseen_weights(rows: Rows, models: Block) -> Block:
    """Shrink to usual sizes the weights of features that are constant in the rank's rows, which cannot refute them."""
    is_seen = rows.power > 0
    if is_seen.all():
        return models
    squares = np.vecdot(models, models)
    ratios = squares[:, is_seen].mean(axis=1) / np.maximum(squares[:, ~is_seen].mean(axis=1), 1e-100)
    shrunk_models: Block = models * np.where(is_seen, 1, np.sqrt(np.minimum(ratios, 1))[:, None])[..., None]
    return shrunk_models


def _clip_rare_entries(unit_models: Mat) -> Mat:
    """Clip the large entries that less than a third of the ``unit_models`` (k, p) have, and normalise again."""
    limits = 3 * np.sort(np.abs(unit_models), axis=0)[7 * (len(unit_models) - 1) // 10]
    return normalise_vectors(np.clip(unit_models, -limits, limits))


def _find_principal_axes(models: Mat) -> Mat:
    """Return the combinations (k, k) of ``models`` (k, p) that are their principal axes, the longest first."""
    axes: Mat = np.linalg.eigh(models @ models.T).eigenvectors.T[::-1]
    return axes


def _find_groups(unit_models: Mat) -> Mat:
    """Return the membership (groups, k), as 0 or 1, of each hierarchical cluster of ``unit_models`` and its complement.

    The first group contains all models.
    """
    from scipy.cluster.hierarchy import linkage  # Local training need not load this module.

    count = len(unit_models)
    if count == 1:
        return np.ones((1, 1))
    distances = np.maximum(1 - unit_models @ unit_models.T, 0)[np.triu_indices(count, 1)]
    clusters = list(np.eye(count))
    for left, right in linkage(distances, "average")[:, :2].astype(np.intp):
        clusters.append(clusters[left] + clusters[right])
    memberships = np.array(clusters[count:][::-1])
    return np.concatenate((memberships, 1 - memberships[1:]))


def _iterate_feature_evidence(z_scores: Mat) -> Iterator[Vec]:
    """Yield the evidence (p,) that each feature is common, by all records and then by subsets that may be honest."""
    count = len(z_scores)
    is_seen = z_scores != 0
    squares = np.where(is_seen, normalise_vectors(z_scores) ** 2 * is_seen.sum(axis=1, keepdims=True), 1)
    evidence = np.logaddexp(0, 0.4 * np.minimum(squares, _LARGEST_Z**2))
    yield evidence.sum(axis=0)
    if count < 4:
        return
    quarter = -(-count // 4)
    yield np.sort(evidence, axis=0)[:-quarter].sum(axis=0)
    # Records that promote the same features are more alike than honest ones, whose noise is independent.
    profiles = normalise_vectors(evidence - evidence.mean(axis=1, keepdims=True))
    similarities = np.sort(profiles @ profiles.T, axis=1)
    order = np.argsort(similarities[:, -3:-1].mean(axis=1) - similarities[:, quarter], kind="stable")
    for members in (order[:-quarter], order[: count // 2], order[:quarter], order[count // 2 :]):
        yield evidence[members].sum(axis=0)
