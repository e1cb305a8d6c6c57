"""The exchange of tensors between the ranks of a user's training loop."""
