"""The table by which a run that names no method gets one. The first row whose condition holds decides.

``default_method.py`` describes the run as a ``Situation``. ``docs/site/defaults.py`` writes the rows into the manual.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple


class Situation(NamedTuple):
    """All that the choice of a method depends on."""

    word: str
    """The user's word for the method: 'default', 'gossip' or 'primal-dual'."""
    has_settings: bool
    """Whether the user has given settings of the method, such as a step size."""
    needs_gap: bool
    """Whether the run has ``--stop gap``, and does not ask for gossip."""
    asks_for_gossip: bool
    """Whether the user has given the word 'gossip', a screen, ``--tune`` or ``--personalise``."""
    needs_models: bool
    """Whether the run has ``--tune``, ``--personalise`` or ``--start-from``, which need messages that are models."""
    continues: bool
    """Whether the run has ``--start-from``."""
    has_private_layers: bool
    has_small_budget: bool
    """Whether ``--stop bytes`` would leave 'empirical-bayes' too few rounds."""
    is_common: bool
    """Whether one model should serve all ranks, because they have one task or one test set."""
    has_common_test_set: bool
    has_same_rows: bool
    is_stream: bool
    is_directed: bool
    has_late_messages: bool
    has_likelihood: bool
    has_dual: bool
    is_hinge: bool
    is_classifier: bool
    is_nonlinear: bool
    is_large: bool
    """Whether a model has so many parameters that the messages of 'empirical-bayes' are costly."""
    has_many_rows: bool
    is_wide: bool
    """Whether the tasks have more features than 'empirical-bayes' takes without sealed records."""
    allows_seals: bool
    """Whether the links and the ranks allow sealed records."""
    fits_bayes: bool
    """Whether 'empirical-bayes' takes these tasks, if need be with sealed records."""
    can_learn_strength: bool
    """Whether 'adaptive-gossip' takes these tasks and options."""
    can_filter: bool
    """Whether 'hedged-stream' takes this stream."""

    @property
    def is_primal_dual(self) -> bool:
        """Whether the user has given the word 'primal-dual'."""
        return self.word == "primal-dual"

    @property
    def allows_bayes(self) -> bool:
        """Whether nothing in the options or the tasks rules out 'empirical-bayes' as the default."""
        is_noise_shared = self.has_same_rows and not self.seals_same_rows
        return self.fits_bayes and not (self.asks_for_gossip or self.continues or is_noise_shared)

    @property
    def seals_same_rows(self) -> bool:
        """Whether classifiers of the same rows can seal their records. Gossip would learn their common noise."""
        return self.has_same_rows and self.is_classifier and self.allows_seals and not self.is_wide


class Row(NamedTuple):
    """A condition, in words and as a test, with the method that it selects and the reason."""

    condition: str
    holds: Callable[[Situation], bool]
    method: str
    """A registered name. 'auto' stands for ``auto:summaries=false``, which makes a further choice."""
    reason: str
    """A clause that completes "the chosen method is ..., because"."""


ROWS = (
    Row(
        "`primal-dual` with settings, such as `primal-dual:rho=2`",
        lambda run: run.is_primal_dual and run.has_settings,
        "pdmm",
        "the given settings are its own",
    ),
    Row(
        "a step size, or another setting of the method",
        lambda run: run.has_settings,
        "diffusion",
        "the given settings are its own",
    ),
    Row(
        "`--stop gap` with least squares, logistic or hinge on dense rows; or `primal-dual` with hinge",
        lambda run: (run.needs_gap and run.has_dual) or (run.is_primal_dual and run.is_hinge),
        "mocha",
        "it works on the dual of this loss",
    ),
    Row(
        "`--stop gap` otherwise",
        lambda run: run.needs_gap,
        "joint-sparse",
        "--stop gap needs an undefended certificate",
    ),
    Row(
        "`primal-dual` with `--tune`, `--personalise`, `--start-from`, a small budget, or a loss without a likelihood",
        lambda run: run.is_primal_dual and (run.needs_models or run.has_small_budget or not run.fits_bayes),
        "pdmm",
        "'empirical-bayes' does not take these tasks or options, or would send too much",
    ),
    Row(
        "`primal-dual` for one common model, without late messages",
        lambda run: run.is_primal_dual and run.is_common and not run.has_late_messages,
        "pdmm",
        "one common model is the aim",
    ),
    Row(
        "`primal-dual` otherwise",
        lambda run: run.is_primal_dual,
        "empirical-bayes",
        "the tasks may differ, or messages are late",
    ),
    Row(
        "one task, dealt out to large classifiers with thousands of rows each, on an undirected graph",
        lambda run: (
            run.is_common
            and run.is_classifier
            and run.is_large
            and run.has_many_rows
            and run.can_learn_strength
            and not (run.has_common_test_set or run.is_directed)
        ),
        "adaptive-gossip",
        "on so many rows, gradient steps lose to learning alone",
    ),
    Row(
        "one task dealt out evenly without a stream, `--test-set common`, or `--private`",
        lambda run: run.is_common or run.has_private_layers,
        "diffusion",
        "the aim is a common model or common layers",
    ),
    Row(
        "a neural network, or a loss of yours without a likelihood",
        lambda run: run.is_nonlinear,
        "auto",
        "the model is a neural network or the loss is your own",
    ),
    Row(
        "a stream that `hedged-stream` takes",
        lambda run: run.is_stream and run.can_filter,
        "auto",
        "the rows are a stream",
    ),
    Row(
        "another stream",
        lambda run: run.is_stream,
        "resilient-mtl",
        "the rows are a stream",
    ),
    Row(
        "a directed graph and a loss with a likelihood, without `--start-from`",
        lambda run: run.is_directed and run.has_likelihood and not run.continues,
        "auto",
        "the graph is directed",
    ),
    Row(
        "`gossip`, a screen, `--tune auto` or `--personalise`",
        lambda run: run.can_learn_strength and run.asks_for_gossip,
        "adaptive-gossip",
        "the tasks may differ, and the options ask for gossip",
    ),
    Row(
        "regressions on the same rows",
        lambda run: run.can_learn_strength and not run.allows_bayes,
        "adaptive-gossip",
        "the tasks have the same rows",
    ),
    Row(
        "over 400 parameters, except for classifiers of the same rows",
        lambda run: run.can_learn_strength and run.is_large and not run.seals_same_rows,
        "adaptive-gossip",
        "the models are large",
    ),
    Row(
        "a small budget",
        lambda run: run.can_learn_strength and run.has_small_budget,
        "adaptive-gossip",
        "the budget of bytes is small",
    ),
    Row(
        "a loss with a likelihood, and none of these options, `--start-from` or a small budget",
        lambda run: run.allows_bayes and not run.has_small_budget,
        "empirical-bayes",
        "the tasks may differ",
    ),
    Row(
        "another directed graph",
        lambda run: run.is_directed,
        "diffusion",
        "the graph is directed, and neither default takes these tasks or options",
    ),
    Row(
        "anything else, such as hinge, `--tune KEY` or `--start-from`",
        lambda run: True,
        "laplacian",
        "neither default takes these tasks or options",
    ),
)


def choose_row(situation: Situation) -> Row:
    """Return the first row whose condition holds."""
    return next(row for row in ROWS if row.holds(situation))
