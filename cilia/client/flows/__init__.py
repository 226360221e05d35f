"""Parses flow filters and formats flows, identically for the CLI and the web page."""
