"""Checkpoints of a user's training loop."""
