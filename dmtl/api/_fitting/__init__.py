"""The parts of ``dmtl.fit`` and ``dmtl fit``: their settings, their runs, and cross-validation."""
