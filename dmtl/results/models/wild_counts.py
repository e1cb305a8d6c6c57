"""The warning about a count model that predicts far too large counts for its own training rows.

The usual cause is a size, such as a number of pupils, that is used as a feature without a logarithm. Counts grow in
proportion to the size, but the model lets them grow exponentially. The warning contains no figures from the data, so
that all processes of a job write the same text.
"""

from __future__ import annotations

import numpy as np
from scipy.sparse import coo_array

from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Task
from dmtl.inputs.advice import advise
from dmtl.planner.common.saved_models import Model

_MAX_COUNT_RATIO = 4
EXCESSIVE_COUNTS_PREFIX = (
    f"The effects imply over {_MAX_COUNT_RATIO} times a task's largest count for some of that task's own training rows"
)
"""The first words of each note on excessive counts, by which callers recognise such a note."""


def describe_excessive_counts(model: Model, task: Task) -> list[str]:
    """Return a note if a single column makes the predicted count of a training row of ``task`` far too large.

    The note names that column. The list is empty without such a column, and for any model but a linear count model of
    an honest rank.
    """
    facts = model.facts
    is_linear = facts.task.get("name") in COUNT_LOSSES and not facts.mapping and len(model.models) == 1
    if not (is_linear and isinstance(task, Likelihood)) or facts.byzantine or not facts.features:
        return []
    rows = task._get_observations(keeps_sparse=True)
    parameters = model.models[0].astype(np.float64)
    if rows is None or not rows.weights.any() or rows.x.shape[1] != len(parameters):
        return []
    scores = np.where(rows.weights > 0, rows.x @ parameters + rows.offsets, -np.inf)
    row = int(scores.argmax())
    limit = np.log(_MAX_COUNT_RATIO * (rows.y.max() + 1))
    if scores[row] <= limit:
        return []
    values = coo_array(rows.x[[row]]).toarray()[0, : facts.columns]
    cells = model.mean + model.deviation * values
    is_indicator = np.isclose(cells, 0, atol=1e-5) | np.isclose(cells, 1)
    terms = np.where(is_indicator, 0.0, parameters[: facts.columns] * values)
    column = int(terms.argmax())
    if terms[column] < np.log(_MAX_COUNT_RATIO):  # A task with few rows may have low counts by chance.
        return []
    name = facts.features[column]
    return [
        f"{EXCESSIVE_COUNTS_PREFIX}, because of extreme values of {name!r}. Fit the logarithm of that column instead. "
        f"If it is a "
        "size to which the counts are proportional, make it the exposure with " + advise("data.exposure", name) + "."
    ]
