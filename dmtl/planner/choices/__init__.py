"""The decisions that precede a ``Plan``, with one module for each subject, and the stages that make them."""
