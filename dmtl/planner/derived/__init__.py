"""What follows from a finished plan: its twin, its recovery from deaths, and the options that a method accepts."""
