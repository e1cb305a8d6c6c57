"""The options of each command. A command imports its module when it runs, so that ``--help`` is fast."""
