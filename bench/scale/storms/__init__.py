"""Measures the storms in which all agents of the scale benchmark reconnect or restart."""
