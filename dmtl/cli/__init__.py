"""The command line, with one module for each command. The names of helper modules begin with an underscore."""
