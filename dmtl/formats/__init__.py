"""The formats of stored files, with the code that writes the current format and reads the earlier ones.

A format is a numbered version of the files that a run stores. ``table`` lists what each one has added. Only this
package and ``results.earlier`` compare such numbers. They convert what was stored, and keep no former rule.
"""
