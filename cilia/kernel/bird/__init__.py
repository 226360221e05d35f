"""Starts, configures and queries BIRD 2, the BGP speaker."""
