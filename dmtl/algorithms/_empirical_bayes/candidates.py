"""The priors among which a rank chooses: two of its own, and those that the records of other tasks propose.

Nothing here looks at the rank's targets, so its rows can judge the priors as if they were held out. Each group of
similar records proposes priors of its own, with a probability that does not grow with the size of the group.
Axes: k records, p features, c scores, r directions.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.special import expit

from dmtl._mixed.screen import TINY
from dmtl.algorithms._empirical_bayes.rows import Rows
from dmtl.core.types import Block, Mat, Vec

__all__ = [
    "Directions",
    "Family",
    "Support",
    "add_directions",
    "estimate_relevance",
    "make_plain_family",
    "normalise",
    "propose_alone",
    "propose_directions",
    "propose_supports",
]

RANKS = (1, 2, 3, 5, 8)
"""numbers of common directions that are tried"""
SUPPORT_SIZES = (3, 6, 10, 16, 28, 60, 150)
"""numbers of common features that are tried"""
_RELEVANCE_DECAY = 1.5
"""A power law favours no number of common features. Beyond 1, useless columns add little to its sum."""
_LARGEST_Z = 5.0


class Directions(NamedTuple):
    """Several priors, each of which lets a model have large components along r combinations of the records."""

    probability: float
    """of all of them together"""
    combinations: Block
    """(priors, r, k)"""
    is_mean: bool = False
    """whether the one component is expected to be 1, and not 0"""


class Family(NamedTuple):
    """Priors with the same variances of the features."""

    columns: NDArray[np.intp]
    """(s,) the features that they use"""
    variances: Vec
    """(s,) such that a score has the variance 1"""
    values: Vec
    basis: Mat
    """eigenvalues and eigenvectors of the covariance of the rank's scores"""
    models: Block
    """(k, s, c) the records"""
    directions: list[Directions]


class Support(NamedTuple):
    """A prior without directions, before its decomposition."""

    columns: NDArray[np.intp]
    variances: Vec
    probability: float


def normalise(vectors: Mat) -> Mat:
    """Return ``vectors`` (..., p) with the length 1, or 0."""
    unit: Mat = vectors / (np.linalg.norm(vectors, axis=-1, keepdims=True) + TINY)
    return unit


def propose_alone(rows: Rows) -> list[Family]:
    """Return the ridge on the agreed scale of the features, and that on the rank's own, which nobody can distort."""
    columns = np.flatnonzero(rows.power)
    agreed = _make_support(rows, np.arange(len(rows.power)), rows.damping, 0.45)
    own = _make_support(rows, columns, 1 / rows.power[columns], 0.05)
    return [make_plain_family(rows, agreed), make_plain_family(rows, own)]


def propose_directions(rows: Rows, ridge: Family, models: Block, probability: float) -> Family:
    """Return the priors by which the task is near the mean of a group of ``models`` (k, p, c), or in a span of them."""
    count = len(models)
    flat = _limit_unseen(rows, models).reshape(count, -1)
    lengths = np.linalg.norm(flat, axis=1)
    units = normalise(flat)
    clipped = _clip_entries(units)
    groups = _find_groups(units)
    typical_lengths = np.array([np.median(lengths[group > 0]) for group in groups])
    means = groups * (typical_lengths / groups.sum(axis=1))[:, None]
    # The first k rows of the family are the clipped models. A small group needs the others: it is what gets clipped.
    mean_of_all = np.pad(means[:1], ((0, 0), (0, count)))[:, None]
    means_of_groups = np.pad(means, ((0, 0), (count, 0)))[:, None]
    directions = [
        Directions(probability / 6, combinations, is_mean)
        for combinations in (mean_of_all, means_of_groups)
        for is_mean in (False, True)
    ]
    axes = np.pad(_find_axes(clipped), ((0, 0), (0, count)))
    ranks = [rank for rank in RANKS if rank <= count]
    directions += [Directions(probability / (3 * len(ranks)), axes[None, :rank]) for rank in ranks]
    stacked = np.concatenate((clipped, units)).reshape(-1, *models.shape[1:])
    return ridge._replace(models=stacked, directions=directions)


def propose_supports(rows: Rows, z_scores: Mat) -> Iterator[list[Support]]:
    """Yield for each size the priors by which the task uses only features with large ``z_scores`` (k, p) elsewhere.

    Their probabilities sum to 1.
    """
    sizes = [size for size in SUPPORT_SIZES if 2 * size < len(rows.power)]
    rankings = [(scores, np.argsort(-scores, kind="stable")) for scores in _rank_features(z_scores)]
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
    """Return relative prior variances (p,) that fall with a feature's place by the ``z_scores`` (k, p) of others."""
    places = np.argsort(np.argsort(-next(_rank_features(z_scores)), kind="stable"))
    relevance: Vec = (places + SUPPORT_SIZES[0]) ** -_RELEVANCE_DECAY
    return relevance


def add_directions(rows: Rows, supports: list[Family], models: Block, probability: float) -> list[Family]:
    """Return ``supports`` with further priors, by which the task is near a span of ``models`` (k, p, c) on them."""
    clipped = _clip_entries(normalise(_limit_unseen(rows, models).reshape(len(models), -1))).reshape(models.shape)
    families = []
    for support in supports:
        restricted = clipped[:, support.columns] * support.variances[:, None]
        axes = _find_axes(restricted.reshape(len(models), -1))
        share = probability * support.directions[0].probability / 3
        directions = [Directions(share, part[None]) for part in (0 * axes[:1], axes[:1], axes[:3])]
        families.append(support._replace(models=restricted, directions=directions))
    return families


def _make_support(rows: Rows, columns: NDArray[np.intp], variances: Vec, probability: float) -> Support:
    return Support(columns, variances / (variances @ rows.power[columns]), probability)


def make_plain_family(rows: Rows, support: Support) -> Family:
    """Return the family that has this one prior."""
    columns, variances, probability = support
    nothing = np.zeros((1, len(columns), rows.y.shape[1]))
    directions = [Directions(probability, np.zeros((1, 1, 1)))]
    return Family(columns, variances, *rows.decompose(columns, variances), nothing, directions)


def _limit_unseen(rows: Rows, models: Block) -> Block:
    """Shrink the weights of features that are constant in the rank's rows, which cannot refute them, to usual sizes."""
    is_seen = rows.power > 0
    if is_seen.all():
        return models
    squares = np.vecdot(models, models)
    ratios = squares[:, is_seen].mean(axis=1) / np.maximum(squares[:, ~is_seen].mean(axis=1), 1e-100)
    limited: Block = models * np.where(is_seen, 1, np.sqrt(np.minimum(ratios, 1))[:, None])[..., None]
    return limited


def _clip_entries(units: Mat) -> Mat:
    """Return ``units`` (k, p) without the large entries that less than a third of them have."""
    limits = 3 * np.sort(np.abs(units), axis=0)[7 * (len(units) - 1) // 10]
    return normalise(np.clip(units, -limits, limits))


def _find_axes(models: Mat) -> Mat:
    """Return the combinations (k, k) of ``models`` (k, p) that are their principal axes, the longest first."""
    axes: Mat = np.linalg.eigh(models @ models.T).eigenvectors.T[::-1]
    return axes


def _find_groups(units: Mat) -> Mat:
    """Return the members (groups, k) of all ``units`` (k, p), of each cluster of them, and of what a cluster leaves."""
    from scipy.cluster.hierarchy import linkage  # Learning alone need not load it.

    count = len(units)
    if count == 1:
        return np.ones((1, 1))
    distances = np.maximum(1 - units @ units.T, 0)[np.triu_indices(count, 1)]
    clusters = list(np.eye(count))
    for first, second in linkage(distances, "average")[:, :2].astype(np.intp):
        clusters.append(clusters[first] + clusters[second])
    merged = np.array(clusters[count:][::-1])
    return np.concatenate((merged, 1 - merged[1:]))


def _rank_features(z_scores: Mat) -> Iterator[Vec]:
    """Yield the evidence (p,) that features are common: by all records, and by parts of them that may be honest."""
    count = len(z_scores)
    is_seen = z_scores != 0
    squares = np.where(is_seen, normalise(z_scores) ** 2 * is_seen.sum(axis=1, keepdims=True), 1)
    evidence = np.logaddexp(0, 0.4 * np.minimum(squares, _LARGEST_Z**2))
    yield evidence.sum(axis=0)
    if count < 4:
        return
    quarter = -(-count // 4)
    yield np.sort(evidence, axis=0)[:-quarter].sum(axis=0)
    # Records that promote the same features are more alike than honest ones, whose noise is independent.
    profiles = normalise(evidence - evidence.mean(axis=1, keepdims=True))
    similarities = np.sort(profiles @ profiles.T, axis=1)
    order = np.argsort(similarities[:, -3:-1].mean(axis=1) - similarities[:, quarter], kind="stable")
    for members in (order[:-quarter], order[: count // 2], order[:quarter], order[count // 2 :]):
        yield evidence[members].sum(axis=0)
