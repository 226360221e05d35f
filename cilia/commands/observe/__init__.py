"""Observation of flows as ``monitor`` and ``flows`` share it: hubble's filters and outputs."""
