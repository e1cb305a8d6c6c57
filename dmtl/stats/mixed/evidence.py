"""Bayesian averaging of candidate models by the evidence of a rank's own rows. Learning alone is always a candidate.

Theory of operation
-------------------
A candidate is a prior on the rank's model, and its evidence p_c is the probability that it gives to the rank's targets.
With prior shares s_c the rank predicts by the mixture, whose evidence is sum_c s_c p_c >= s_c p_c for every c. Minus
the logarithm of an evidence is the summed log loss of predicting each row from those before it. So on any m rows, and
whatever the other candidates are, the mixture loses at most log(1 / s_alone) more than learning alone, which is
log(1 / s_alone) / m a row. No majority enters this: a thousand tasks that agree are one candidate.

The bound is about the rows at hand. It says something about new rows only under these conditions.

* No candidate depends on the rank's targets. One that copies them has a high evidence and may predict anything on new
  rows. So candidates are made from the summaries of other tasks, to which their authors committed by a hash before they
  saw the rank's.
* New rows are like the old ones. Rows cannot refute a prior about a column that has not varied in them.
* The loss is the log loss, averaged over the sizes of the training set from 0 to m - 1. The squared error of the final
  model is not bounded by it, and with a handful of rows the bound is weak.

Where these conditions fail, ``limits`` keeps the model between the mixture's and that of learning alone.

Cesa-Bianchi and Lugosi, "Prediction, Learning, and Games", 2006, chapter 9.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.arrays import Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights


def weigh_candidates(log_evidence: Mat, alone_shares: Vec) -> Mat:
    """Return the posterior probabilities (n, c) of c candidates at each of n tasks.

    The first candidate is learning alone, with the prior probabilities ``alone_shares`` (n,), and the others divide the
    rest of the prior equally. A candidate whose evidence is not finite, because hostile numbers have broken the
    arithmetic, gets no weight.
    """
    log_posterior = np.where(np.isfinite(log_evidence), log_evidence, -np.inf)
    log_posterior[:, 0] = np.maximum(log_posterior[:, 0], -1e300) + np.log(alone_shares)
    log_posterior[:, 1:] += np.log((1 - alone_shares[:, None]) / max(log_evidence.shape[1] - 1, 1))
    return normalise_log_weights(log_posterior)[0]


def measure_support(log_evidence: Mat, alone_shares: Vec) -> Mat:
    """Return the support (n, c) of each candidate: log(1 + its posterior odds against learning alone)."""
    finite_evidence = np.where(np.isfinite(log_evidence), log_evidence, -1e100)
    support: Mat = np.logaddexp(0.0, finite_evidence - finite_evidence[:, :1] + np.log(1 / alone_shares - 1)[:, None])
    return support
