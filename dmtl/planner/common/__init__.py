"""What all parts of the planner use: the log of decisions, caches, hashes, stopping criteria and saved models."""
