"""Whether the components of a run fit together, and the properties of them that these checks read."""
