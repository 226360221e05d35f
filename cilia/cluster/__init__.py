"""Keeps the old import path of :mod:`cilia.localcluster` working."""
