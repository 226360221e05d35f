"""Client programs that run in the pods."""
