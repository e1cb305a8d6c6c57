"""Methods that learn one model for each task, and couple it to the models of the neighbouring tasks."""
