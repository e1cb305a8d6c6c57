"""Batching: the code of one node runs on the values of many nodes at once, with the same bits.

Batches pad nothing, and compute the draws of numpy's generators by array arithmetic. So unequal degrees, lost messages
and mini-batches keep the bits of single nodes and of stored runs.
"""
