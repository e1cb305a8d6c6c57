"""The method ``mixed-model``: how summaries are sealed and relayed. ``dmtl._mixed`` has its statistics."""
