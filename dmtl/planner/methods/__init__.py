"""The choice of the default method and that of ``auto``, and the planners of single methods."""
