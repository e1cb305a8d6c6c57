"""Optimisers and models of a user's training loop, and when they exchange."""
