"""The method ``mixed-model``: summaries of the tasks, their gossip, their screen, and the fit."""
