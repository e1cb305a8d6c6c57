"""Build the task and the node of each rank."""
