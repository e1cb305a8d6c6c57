"""The settings of ``mixed-model`` and of ``auto``."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar, Literal

from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes
from dmtl.core._claim import CHECKED_PRIOR, Claim
from dmtl.core._needs import Sharing
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule
from dmtl.core.types import Method, Needs


@dataclass(frozen=True, slots=True)
class MixedModel(Method):
    r"""Mixed model: ranks gossip summaries of their rows, screen them, and each fits population and task; no settings.

    Model: x_k = m + b_k, b_k ~ N(0, S). A summary is the quadratic form of a task's likelihood: exact for least
    squares, and refined in three passes for classes and counts. Ranks relay the summaries of all tasks to
    their neighbours. A summary is sealed by a hash or signed, so a relay can drop it but not alter it. Each rank
    screens the summaries that it holds, fits m and S by restricted maximum likelihood, and then its own model under
    that prior. It falls back on learning alone where its rows contradict the prior, and limits its move where clusters
    of tasks, rejections or a cut in the graph make the majority unreliable. S is a variance for each column plus the
    principal axes of the tasks' deviations. With three or more classes, a rank that trusts the majority finally refits
    around m with 4 to 256 times the variances, and cross-validation weighs these fits; random=COLUMNS omits this step.

    Of many tasks, all ranks fit one random sample: at least 120 tasks, a million numbers of summaries, and 240 rows for
    each parameter, or 80 for classes. 'dmtl fit', a formula, random and certify take a sample only beyond 128 MB of
    summaries, which no sample exceeds.

    With random=COLUMNS and robust=false it is the classical model of lme4, with an unstructured S.
    For 'least-squares', 'logistic', 'softmax', 'poisson' and 'negative-binomial'; their l2 and batch have no effect.
    The number of rounds follows from the graph, and asynchronous ranks end once they are done. A run that is cut short
    fits what has arrived. It gives effects, standard errors and the tasks that do not fit: see 'dmtl summary'.

    Byzantine ranks: impossible summaries are rejected, overweight ones are cut to the upper quartile, and outlying or
    colluding ones lose weight. docs/auto.md explains them, and SECURITY.md what a summary discloses.

    A rank becomes cautious, and limits its move, if over a quarter of the tasks were rejected or lie outside the
    largest camp, or if over a fifth of the summaries are missing or invalid. A camp is a group of tasks with an m and S
    of its own; there are at most four. With many rows, learning alone has a prior weight of a tenth.

    Message: a few summaries of d (d + 3) / 2 + 2 numbers each.
    Ours. That summaries suffice is shown by Luo et al., "DLMM as a lossless one-shot algorithm for collaborative
    multi-site distributed linear mixed models", Nature Communications 13, 2022.
    """

    random: str = ""
    """columns with random slopes, joined by +; 1: a random intercept alone; 0: none; empty: learnt"""
    robust: bool = True
    """whether summaries are screened"""
    nearest: int = 0
    """tasks that a rank keeps, by their distance; 0: all, or a common random sample if they are many"""
    flooding: Literal["auto", "ranks", "processes"] = "auto"
    """who relays; 'processes' needs reliable links and one round a pass, and is the choice of auto above 32 ranks"""
    certify: int = 0
    """lying tasks against which the second interval of each effect holds; 0: a fifth of the tasks"""
    complete_rows: bool = False
    """whether the effects come from the rows without gaps, whose summaries are then sent too; 'auto' gives true"""
    validation_folds: int = 0
    """folds of a cross-validation, whose summaries are then sent too; 0: none"""
    trust_majority: bool = True
    """whether a rank believes a majority that nothing contradicts; false: only as far as its own rows confirm it"""

    needs: ClassVar[Needs] = Needs.UNSCREENED | Needs.LIKELIHOOD
    planned_rounds: ClassVar[int] = 1  # This is a minimum. The planner counts the rounds on the graph.
    self_contained: ClassVar[bool] = True
    _sharing: ClassVar[Sharing] = Sharing.SEALED_SUMMARIES
    _personalises: ClassVar[bool] = True

    def __post_init__(self) -> None:
        if self.nearest < 0 or self.nearest == 1:
            raise ConfigError(f"'mixed-model' has nearest={self.nearest}. Give at least 2 tasks, or 0 for the default.")
        if self.certify < 0:
            raise ConfigError(f"certify is {self.certify}. Give a number of tasks that may lie, or 0 for a fifth.")
        if self.validation_folds not in (0, *range(2, 101)):
            raise ConfigError(
                f"validation_folds is {self.validation_folds}. Give a number from 2 to 100, or 0 for none."
            )

    def _declare_bound(self) -> Claim:
        return CHECKED_PRIOR

    def exposure(self) -> str:
        """Return a warning that false summaries go unchecked with robust=false, or else an empty string."""
        return "" if self.robust else "with robust=false believes every summary. Leave that setting out."


@dataclass(frozen=True, slots=True)
class Auto(EmpiricalBayes):
    r"""Automatic choice: 'mixed-model' or 'empirical-bayes' for linear models, and 'median-pull' for networks.

    The run says what was chosen and why, and is stored under that name. 'empirical-bayes' is chosen with
    summaries=false, with its own settings directions or folds, for more than 400 parameters, where half of the tasks
    have fewer rows than their 50 or more features and rely on a few of these, for a likelihood of your own, where most
    sites are too small to share a summary, and with options that concern rounds of models: a screen, compression,
    --stop, or ranks that join at any time. It is also chosen where a changing graph or asynchronous ranks would need
    over 100 GB of messages to relay the summaries, and for several targets of the same rows, except in a fit. The
    settings random, robust, nearest and certify ask for 'mixed-model'.
    'empirical-bayes' gets sealed=true wherever it can have that. Neural networks, your own loops, and
    your own losses without a likelihood get 'median-pull'.

    On a directed graph 'adaptive-gossip' takes the place of 'empirical-bayes', or 'diffusion' for counts, both
    with a screen and --personalise. These give no effects or intervals. Tasks that allow neither get 'median-pull'.

    With --stream, least squares, logistic and softmax get 'hedged-stream'.

    For a neural network, up to 25 ranks try the step sizes 0.001, 0.003, 0.007 and 0.015 in short trials. Their median
    vote decides, or with trust_majority=false the smallest. Where the targets differ far more between tasks than within
    them, 'auto' also chooses --standardise own.

    Message: that of the chosen method.
    Ours.
    """

    directions: int = 4
    """as for 'empirical-bayes'"""
    folds: int = 7
    """as for 'empirical-bayes'"""
    random: str = ""
    """as for 'mixed-model'"""
    robust: bool = True
    """as for 'mixed-model'"""
    nearest: int = 0
    """as for 'mixed-model'"""
    summaries: bool = True
    """whether summaries of a rank's rows may leave it"""
    certify: int = 0
    """as for 'mixed-model'"""
    validation_folds: int = 0
    """as for 'mixed-model', if that is chosen"""
    trust_majority: bool = field(default=True, kw_only=True)
    """whether a rank believes a majority that nothing contradicts; false: only as far as its own rows confirm it"""
    step_size: Schedule | None = field(default=None, kw_only=True)
    """as for 'median-pull'; default for neural networks: the ranks vote for one from 0.001 to 0.015"""
    related: bool = field(default=False, kw_only=True)
    """for neural networks and your own loops, true states that the labels of all ranks mean the same"""

    sealed: ClassVar[bool] = False  # type: ignore[misc]  # The planner chooses this, not the user.
