"""Figures of runs and studies for a paper, which show convergence, the optimality gap and the learned structure."""
