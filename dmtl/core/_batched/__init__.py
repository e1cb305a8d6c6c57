"""Batching: the code of one node runs on the values of many nodes at once, with the same bits."""
