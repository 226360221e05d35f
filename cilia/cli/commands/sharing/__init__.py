"""Explains why a Service lacks backends from other clusters of the mesh.

``cilia service get``, ``cilia service trace`` and ``cilia mesh check`` print these explanations.
"""
