"""``adaptive-gossip``: the default under a screen of the user's choice, for large models, and on directed graphs.

**The model.** Task k has a linear model x_k, which deviates from a centre c by a normal amount::

    slopes of x_k  ~  N(slopes of c, a S)
    level of x_k   ~  N(level of c, b)

The level is the score of the task's mean row. The variances a and b say how much tasks differ, and so play the part of
a coupling strength. The diagonal S divides a among the features, and the roots of its entries are their *scales*.
The ranks learn c, a and b together, as the EM algorithm does for a hierarchical model.

**The update.** A message is a *proposal* p_k for the centre, and a *vote* v_k, which estimates log a and log b. A rank
starts at the model that it learns alone, and proposes that. In its update t it computes::

    c    = screen(p_k, the neighbours' p_l)
    v    = median(v_k, the neighbours' v_l)
    m_t  = the posterior mean of x_k, given its rows, the variances v, and c without the rank's echo
    v_k  = the posterior mean of log a and log b
    p_k  = c + (m_t - c) / (1 + t / 20), shrunk a little towards zero

The *echo* is the part of c that stems from the rank's own rows, which would otherwise count twice. The steps shorten so
that honest proposals draw together, which leaves a false one less room inside the screen. The centre
then moves less, so m_t and v_k are renewed only in one of 1 + t / 10 updates, and at least in one of 12.

A rank renews its scales twice. A classifier takes them from the centre. A regression has an exact evidence, by which it
chooses among those scales, equal ones, and those of the proposals' spread.

**The result** is the average of the local model and of all m_t, each weighted by its evidence. So a long run keeps
what its early rounds have gained. The evidence of a classifier overrates a centre that echoes its rows, so it keeps its
own model if its neighbours are unlike it, and stays near that model as far as it predicts held-out rows better; see
``auto.baseline_check``. An attacker who knows the rows can forge evidence, so all this is no guarantee. That comes from
the last step, in ``wrappers/_personalised/limiting_step.py``.

**The files.** ``method`` has the round, ``posteriors`` computes m_t and v_k, and ``unlike`` has the check of a
classifier. ``auto.feature_scales`` estimates S, and ``stats.linear.task_posterior`` holds the decomposed rows.
"""
