"""Starts, supervises and stops the loops of a component's process."""
