"""What the user asks for: flags, files and objects become one checked ``Config``."""
