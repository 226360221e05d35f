"""Reads a component's settings from files, variables and flags, and describes them to users."""
