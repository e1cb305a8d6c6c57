"""Numerical parts that several screens use."""
