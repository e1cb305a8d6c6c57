"""Decentralised learning in a user's own training loop, through ``dmtl.join``, ``dmtl.spawn`` and ``dmtl.launch``."""
