"""The choice of ``auto``, and what its methods set up before round 0."""
