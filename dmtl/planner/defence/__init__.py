"""The screen that a ``Plan`` gets, its guarantee, and the attacks on sealed messages."""
