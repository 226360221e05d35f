"""Fixture that gives each test a fake Kubernetes API server."""

from tests.services.kubernetes.conftest import api

__all__ = ["api"]
