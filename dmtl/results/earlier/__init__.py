"""Reads run folders of earlier formats with a current plan: their digests, states and models.

A format is a numbered version of the files of a run; see ``formats.table``.
"""
