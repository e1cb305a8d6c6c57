"""The last step of ``laplacian:strength=auto``, whose rounds have already weighed cooperation against learning alone.

The step keeps the model of the rounds, and limits its distance from the local one. But the rounds seek one centre for
each neighbourhood, which lies between the clusters if there are several. So to the extent that the rows prefer a group
of the neighbours' first models to all of them, the rank takes the result of ``nearest_step``. It does so entirely if a
last model echoes its rows, because the rounds cannot leave its sender out.

A regression judges the groups with the prior scales of the slopes that its rounds have learnt. If the tasks differ in
one slope, equal scales would take its sign for a cluster, and would spread the difference from that cluster over all
slopes. These scales depend on messages, so they decide neither what is an echo nor the limit of both models.
"""

from __future__ import annotations

from dmtl.algorithms._alone import LocalFit
from dmtl.algorithms._relay.limit import limit_move
from dmtl.algorithms.wrappers._personalised.nearest_step import personalise_by_groups
from dmtl.algorithms.wrappers._personalised.own_rows import examine_own_rows
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec

__all__ = ["limit_model"]

_MAX_SQUARED_RADIUS = 2.0
"""The largest squared move, relative to the local model's estimated squared error. Few neighbours justify only a part.
"""


def limit_model(
    task: Likelihood,
    local: LocalFit,
    model: Vec,
    first_models: Mat | None,
    last_models: Mat,
    ranks: int,
    scales: Vec | None = None,
) -> Vec:
    """Return the final model (d,): the ``model`` of the rounds, limited in its distance from the local model.

    The result is blended with that of ``nearest_step``, by the probability that the task is like only a group of its
    neighbours. The neighbours' first and last models (k, d) must be finite, and the prior ``scales`` (p,) positive.

    ``first_models`` is None if the neighbours have not started at their locally learnt models. Then nothing is blended.
    """
    neighbours = len(last_models)
    own_rows = examine_own_rows(task, local, neighbours)
    if own_rows is None:
        return local.model
    max_squared_move = _MAX_SQUARED_RADIUS * neighbours / (neighbours + 1) * own_rows.error
    (move,) = own_rows.centre_classes((model - local.model)[None])
    limited_model = limit_move(local.model, local.model + move, max_squared_move, own_rows.geometry.measure)
    if first_models is None:
        return limited_model
    examined = personalise_by_groups.examine_neighbours(own_rows, first_models, last_models, ranks)
    scaled_rows = own_rows.rescale(scales) if task.has_noise and scales is not None else own_rows
    cluster_share = personalise_by_groups.estimate_cluster_share(scaled_rows, examined)
    group_model = personalise_by_groups.personalise(scaled_rows, examined)
    group_model = limit_move(local.model, group_model, max_squared_move, own_rows.geometry.measure)
    return limited_model + cluster_share * (group_model - limited_model)
