"""Code that the transports share: connections between ranks, emulated delays, tracing and failure handling."""
