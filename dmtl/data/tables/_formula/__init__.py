"""Model formulas: from their text to the features of a table."""
