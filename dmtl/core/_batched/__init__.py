"""Batching: the code of one node runs on the values of many nodes at once, with bitwise equal results.

Batches use no padding, and compute the draws of numpy's generators by array arithmetic. So even with unequal degrees,
lost messages and mini-batches, their results are bitwise equal to those of single nodes and of stored runs.
"""
