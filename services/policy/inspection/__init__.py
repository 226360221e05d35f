"""Read-only queries about the current effect of the stored policies."""
