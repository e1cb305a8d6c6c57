"""The numbers of a run: which metric counts, how it is read back, and how it is printed."""
