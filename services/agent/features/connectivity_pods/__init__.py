"""Runs the test pods of ``cilia connectivity test`` on this node."""
