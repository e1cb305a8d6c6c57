"""``empirical-bayes``: the default for small linear models. It is a primal-dual method with a screen of its own.

**The model.** Task k has a linear model x_k. Tasks share a mean m and r directions U, which form the *common part*::

    x_k = kappa m + U'z_k + v_k,    z_k ~ N(0, beta I),    v_k ~ N(0, a S)

Both variances are relative to the task's noise, and the intercept has one of its own. The diagonal S gives each feature
a *scale*. The ranks look for the common part w = (m, U) with the largest marginal likelihood, and gossip about the
hyperparameters a, beta and kappa.

**The update.** A message is the rank's w_k, and its *vote*, which estimates the hyperparameters. Each edge has a dual
y_kl. In each of the 60 rounds a rank computes::

    trust_kl = less than 1 if w_l is remote, or if l keeps pushing
    y_kl     = 0.9 y_kl + 3 (w_k - w_l), projected on a ball of radius 1.2 trust_kl times a typical gradient's length
    w_k      = a proximal step on the rank's marginal likelihood, against the force mean_l y_kl
    the hyperparameters = the mean of the votes, clipped around their median

The projection is the defence: whatever it sends, one of n neighbours has at most 1 / n of the force.

Once the agreed beta is below exp(-2), a rank neither moves nor sends U. It keeps U in its prior and goes on voting on
beta, so the directions return if beta recovers.

**The result.** The common part has F copies, the *folds*, and rank k adds its rows to all but copy k mod F. So it can
judge that copy on its rows as if they were held out. Every five rounds it averages the posterior means of 45 priors
around the agreed one, by their evidence, and renews its vote. Its model starts as the one that it learns alone, and
moves towards this average as far as both the evidence and the loss of its rows allow. At the end a classifier also
tries the prior by cross-validation.

**The files.** ``method`` has the round. ``common_part`` has the trust, the duals and the proximal step, ``votes`` the
gossip, ``posterior`` the average of the priors, and ``hedging`` the move away from the local model. ``spectrum``,
``scaling`` and ``edges`` serve these, and ``encoding`` packs a message. ``sealed`` begins the variant of ``auto`` that
needs no honest majority. It and the remaining files can stay unread until a change concerns them.
"""
