"""The formats of stored files, with the code that writes the current format and reads the earlier ones."""
