"""The median pull, which ``auto`` chooses for neural networks and for losses without a likelihood."""
