"""Measures a large cluster on one machine. README.md in this folder describes the method."""
