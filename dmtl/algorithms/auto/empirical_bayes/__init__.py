"""The method ``empirical-bayes``: a model for each task, under a prior that the ranks estimate together."""
