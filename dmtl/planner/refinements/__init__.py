"""The decisions that read a ``Plan``, with one module for each subject."""
