"""Defines the CRDs of the ``cilium.io`` API group, and registers them with the API server."""
