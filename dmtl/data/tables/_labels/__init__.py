"""The value labels, missing codes and levels of measurement that files of Stata and SPSS declare.

Theory of operation
-------------------
A table keeps its codes, which decide the order of categories, classes and tasks. The labels are kept beside the cells,
in a ``Codebook`` for each column. They decide one thing only: a column holds categories if every value in every file
has a text as its label. ``agreement`` merges the codebooks of all files, and names the categories and classes once they
are final. The schema stores the result, with which ``cells`` turns the labels in new rows back into codes.

Only the task column holds names from the start, because ranks, graphs and ``--tasks`` refer to them.
"""
