"""The two defaults and the other methods among which ``auto`` chooses, apart from the one for streams."""
