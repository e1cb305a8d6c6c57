"""The formats of stored files, with the code that writes the current format and reads the earlier ones.

A format is a numbered version of the files that a run stores. ``table`` lists what each one has added.

A configuration file that a user has written gets the current defaults, unless it has a line ``format = N`` or nearly
all the settings that dmtl writes.
"""
