"""Train a model whose schema has read options that no setting selects, as stored models have."""

from unittest.mock import patch

from dmtl.data.file import File


def read_tables_with(**options):
    """Return a context in which every ``File`` is read with these fields of ``ReadOptions``."""
    reading = File.reading.fget
    return patch.object(File, "reading", property(lambda source: reading(source)._replace(**options)))
