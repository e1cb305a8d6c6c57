"""The statistics of the mixed model, as functions of arrays that do not depend on ranks, messages or files.

The model of each task is the mean of a population plus a random deviation. A task's summary holds its sufficient
statistics, and its pseudo-rows are a few artificial rows with the same quadratic loss. To learn alone is to fit a task
to its own rows only. The evidence of a model is its marginal likelihood, and a task's level is its intercept. A pass is
one exchange of summaries among all ranks, followed by a fit.

Shapes use n for the tasks, r for the pseudo-rows of a task, p for the features without the constant, q for those with
it, c for the linear predictors of a row, and d = q c for the parameters.
"""
