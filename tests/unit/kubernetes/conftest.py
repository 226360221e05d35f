"""A double of the API server for each test."""

from tests.services.kubernetes.conftest import api

__all__ = ["api"]
