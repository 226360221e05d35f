"""Reads and explains the state of gateways."""
