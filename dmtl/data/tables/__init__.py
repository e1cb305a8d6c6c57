"""The pipeline that turns the user's data files into a ``Pool`` of rows.

``formats`` chooses a reader, which returns ``Table`` objects and decides nothing about the types of their columns.
``survey`` decides the ``Schema`` once for the tables of all ranks. ``features`` applies that schema, in training and in
``predict`` alike.
"""
