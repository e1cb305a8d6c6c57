"""Judging a finished run: its results, the harm of an attack, advice, and the closing lines."""
