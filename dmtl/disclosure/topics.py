"""The list of everything that a process tells all others before round 0.

Each exchange of a ``Collective`` has a topic, and each topic belongs to one item of ``SENT_BEFORE_ROUND_0``. A backend
also gathers a few integers without a topic, so an item names the modules that do this.

The table in SECURITY.md has one row for each item. ``tests/disclosure/test_topics.py`` fails if the source or a run has
an exchange that is not listed here, or if that table differs.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import NamedTuple


class Item(NamedTuple):
    """Facts of one kind that leave a site. The texts are the cells of their row in SECURITY.md."""

    occasion: str
    content: str
    needs_min_count: bool
    """Whether a site sends them only if they describe at least ``min_count`` units."""
    topics: tuple[str, ...]
    """The patterns of the topics, without any settings that follow a comma."""
    modules: tuple[str, ...] = ()
    """The modules of dmtl that gather these facts without a topic."""


SENT_BEFORE_ROUND_0 = (
    Item(
        "always",
        "A hash of the settings, the size of messages, the graph, and the names and addresses of hosts.",
        False,
        ("protocol", "run", "begin", "end", "ports", "edges", "edgewise", "twin", "graph of *", "places of *", "host"),
        ("runtime.connected",),
    ),
    Item(
        "always",
        "The state of the run folder: whether it could be reserved, and which rounds it has saved. If saved states "
        "are missing, the settings themselves.",
        False,
        ("numbers", "saved rounds of the twin"),
        (
            "runtime.backend",
            "runtime.run_files",
            "runtime._empty_hosts",
            "runtime._misplaced_states",
            "runtime._own_files",
            "cli.start",
        ),
    ),
    Item(
        "always",
        "The names of the task, the file and the columns, the file's notation, and notes on it without any cell. "
        "The missing codes and levels of measurement that a file of Stata or SPSS declares.",
        False,
        ("tasks", "sites", "name of file", "columns", "columns of vectors", "arrays"),
    ),
    Item(
        "always",
        "The number of rows, of rows that are left out or have a withheld value, and of each column's numbers, texts "
        "and gaps.",
        False,
        (
            *("rows that count", "task without rows", "number of rows", "training rows", "streamed rows"),
            *("evaluated rows", "test rows", "rare texts", "rare targets", "other targets", "sites with other targets"),
        ),
    ),
    Item(
        "always",
        "Which columns are constant, 0 or fractional, whether groups have several rows, and their number up to four. "
        "If the file marks test rows, which of the agreed classes these and the other rows have.",
        False,
        ("constant columns", "shares", "level", "groups", "classes"),
    ),
    Item(
        "always",
        "The categories, classes and value labels that occur, with their order. If two spellings are refused, the "
        "number of rows with each.",
        True,
        (
            *("categories", "targets", "order of the *", "sites of the levels of *"),
            *("sites with two targets", "spellings of *"),
        ),
    ),
    Item(
        "always",
        "The mean, the variance and the number of values of each feature and of the target, unless the column is rare.",
        True,
        ("features", "targets", "known values", "features of all training rows"),
    ),
    Item("always", "The SHA-256 hash of the rows.", True, ("rows",)),
    Item(
        "most methods",
        "A few numbers from which step sizes, rounds and screens follow, such as a Lipschitz constant. A site below "
        "the minimum count rounds them to powers of two.",
        False,
        ("curvature", "curvatures", "mean curvature", "even columns", "rounds", "screen", "resistance", "bound"),
    ),
    Item(
        "`auto`",
        "The site's votes on a sparse model, on the step size of a neural network, and on the number of tasks to fit.",
        False,
        ("prefers a sparse model", "step size", "vote for the size of the sample"),
    ),
    Item(
        "summaries or records",
        "Their hash and a public key, and whether the site sends any, has gaps or hides a rare class.",
        False,
        ("shares a summary", "seal of the summary", "seal of the record"),
    ),
    Item(
        "summaries",
        "For each feature, the number of summarised rows that differ from its usual value, or that all are left out. "
        "The numbers of summarised and of averaged rows, and whether an extreme target is hidden.",
        True,
        ("rows behind each effect", "rows behind all effects"),
    ),
    Item(
        "summaries of groups",
        "For the level and each feature that is not rare, two digits that say how far groups lower its "
        "information, and two by which the summary allows for that.",
        True,
        ("design effects",),
    ),
    Item(
        "`dmtl fit`",
        "For least squares, the sums over the training rows of each fold, to fit one model for all sites. Which folds "
        "the site has.",
        True,
        ("sums for the pooled model",),
        ("api._fitting.runs",),
    ),
    Item(
        "an estimated strength",
        "The number of training rows, four variances, and up to nine projections of local models.",
        True,
        ("local ridge", "sketch"),
    ),
    Item(
        "a strength in per cent",
        "A gradient, and a step along it.",
        True,
        ("compute_null_gradient", "descend_from_null_model"),
    ),
    Item(
        "`--features auto`",
        "Each feature's number of distinct values up to 64, and the shares of rows below 64 fixed points, in steps of "
        "the minimum count.",
        True,
        ("marginals",),
    ),
    Item(
        "`scale`, `center`, `poly` or a spline in a formula",
        "The mean and the variance of the argument, for splines the shares below fixed points, and for `poly` of "
        "degree k the moments up to 2k. With `min_count=1` knots are exact quantiles, which may be values of rows.",
        True,
        ("mean and variance of *", "* moments of *", "shares below fixed points of *", "step * to the knots of *"),
    ),
    Item("an unscaled stream", "Which columns are far from the scale 1.", True, ("raw columns",)),
    Item("`--start-from`", "Whether the site is new.", False, ("new task",)),
    Item(
        "images",
        "Their shape, type and rounded range. **All numeric class labels, however rare,** after a warning.",
        False,
        ("images",),
    ),
    Item(
        "the same path at all sites",
        "The file's size. A hash of it if all sizes are equal, and from 256 KiB on a hash of samples of a table of "
        "several tasks.",
        False,
        ("size of file", "content", "copy of the table", "whole table"),
    ),
    Item(
        "a fault",
        "Its site, column, row number and kind, without the cell.",
        False,
        ("faults", "kinds of faults"),
    ),
    Item(
        "simulated attackers",
        "The site's local model and its first summary or record, and the attackers' lies.",
        True,
        ("* for a simulated attacker", "* of a simulated attacker"),
    ),
    Item(
        "one table that all processes have",
        "**Rows.** Each process parses a share and passes it on, after all have proved by a hash that they have the "
        "same table of several tasks. Bundled data are shared likewise. With groups, 16 hashes of rows of a task.",
        False,
        (
            *("tasks of each share", "proof of the table", "rows of the table", "table", "sums of the rows"),
            "sketch of the rows",
        ),
    ),
)


def is_listed(topic: str) -> bool:
    """Return whether an item has this topic."""
    name = topic.partition(",")[0]
    return any(fnmatchcase(name, pattern) for item in SENT_BEFORE_ROUND_0 for pattern in item.topics)
