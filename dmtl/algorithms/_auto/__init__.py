"""The methods among which ``auto`` chooses: for mixed models, for wide tasks and for neural networks."""
