"""The first stages of a plan: the network, the rows, and the situation that follows from both."""
