"""Parsing model formulas and computing the features that they describe."""
