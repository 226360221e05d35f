"""Explains missing remote backends, for ``service get``, ``service trace`` and ``mesh check``."""
