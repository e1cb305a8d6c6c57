"""Disclosure control: what may leave a site that keeps its rows to itself.

All rules rest on one threshold, the minimum count, and work on the arrays of one site. The readers of tables and the
planner apply them.

* ``topics`` lists everything that is sent before round 0.
* ``gate`` withholds the texts, statistics and errors that describe too few rows.
* ``exposure`` finds the rows that a sum would single out.
* ``dominance`` finds those that make up most of a sum, by an extreme number.
* ``blending`` averages such rows or leaves out their columns, for methods that send models.
* ``sparse_rows`` averages all rows of a wide sparse table, such as texts, for these methods.
* ``stream_blocks`` divides a stream into the blocks after which a message may change.
* ``private_rows`` keeps such rows out of the summaries of the mixed model.
* ``private_mean`` lets such rows enter a summary of least squares through their mean.
* ``extreme_targets`` hides the row of an extreme target, which must stay in a summary.
* ``count_ranges`` replaces the number of a rare outcome in a summary by a range.
* ``secret_weights`` blurs the weights of rows, where many exact sums would determine them.
"""
