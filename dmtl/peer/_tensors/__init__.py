"""The tensors that a user's training loop shares, as flat vectors."""
