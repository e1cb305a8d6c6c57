"""The choice of a method by ``--algorithm auto``, and the setup that these methods need before round 0."""
