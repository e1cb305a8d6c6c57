"""The statistics of the mixed model: functions of arrays, which know nothing of ranks, messages or files."""
