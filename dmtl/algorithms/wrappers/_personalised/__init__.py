"""The option ``--personalise``: a rank ends by weighing its neighbours' models against learning alone.

``method`` listens to the rounds of any method, and ``nearest_step`` or ``last_step`` draws the conclusion: the first if
the ranks have started at their models of learning alone. ``limiting_step`` takes their place after rounds that have
learnt their strength. ``own_rows`` has what all share, ``geometry`` measures and selects models, and ``posterior``
compares priors by their evidence.
"""
