"""The figures of a paper for runs and studies: convergence, the optimality gap, and what was learned."""
