"""Hubble-style flow filters and output formats, shared by ``monitor`` and ``flows``."""
