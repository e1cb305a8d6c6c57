"""The methods among which ``auto`` chooses, apart from the one for streams."""
