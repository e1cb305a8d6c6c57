"""Bytes that travel beyond a rank's neighbours: their seal, their form in a message, and their store."""
