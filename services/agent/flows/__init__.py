"""Turns the data plane's events into flows with pod names, for observers and metrics."""
