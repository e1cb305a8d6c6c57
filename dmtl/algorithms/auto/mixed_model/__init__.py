"""The method ``mixed-model``, in which ranks commit to their tasks' summaries by hashes, and then relay them.

A summary is the quadratic form of one task's loss. The statistics are in ``dmtl.stats.mixed``.
"""
