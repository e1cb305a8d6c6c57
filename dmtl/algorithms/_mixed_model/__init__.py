"""The method ``mixed-model``, which seals and relays the tasks' summaries.

Its statistics are in ``dmtl._extend_mixed``.
"""
