"""Runs the examples of the guides in docs/, as they are printed there."""
