"""The option ``--personalise``: in a last step, each rank weighs its neighbours' models against its own local fit.

``method`` wraps any method and records the models that arrive. The last step is in ``nearest_step`` if the ranks have
started at their locally learnt models, and otherwise in ``last_step``. ``limiting_step`` replaces both after rounds
that have learnt their own strength. ``own_rows`` has the priors and the code that all three share, and ``geometry``
measures and selects models. The evidence of a prior comes from ``stats.linear.quadratic``.
"""
