"""Fitted models: their files, predictions, effects and summary."""
