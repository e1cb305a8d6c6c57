"""One round as pure functions: the base classes, the node, its message buffers and the training loop."""
