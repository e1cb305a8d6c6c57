"""The posterior and the evidence of a linear model under normal priors, on arrays."""
