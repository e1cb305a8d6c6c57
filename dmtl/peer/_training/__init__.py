"""The optimisers and models of a user's training loop, and the timing of their exchanges."""
