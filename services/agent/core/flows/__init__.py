"""Turns the data plane's events into flows with pod names, for ``cilia observe`` and metrics."""
