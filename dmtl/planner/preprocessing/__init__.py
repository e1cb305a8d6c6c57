"""``Datasets`` and its base classes, which split, disclose, hash, impute and scale the rows of each rank."""
