"""Posteriors and mixed models on arrays, which know nothing of ranks, messages or files."""
