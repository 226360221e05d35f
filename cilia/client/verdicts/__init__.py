"""Adds the state of the nodes to the verdicts of the rules, for the CLI and the web page."""
