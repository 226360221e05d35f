"""Fixture that gives each test a fake Kubernetes API server."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from laboratory.kubernetes.fake_api.server import FakeApiServer, start_double


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[FakeApiServer]:
    """An API server of this test alone: ``stage.inside("kubernetes", api_kubeconfig=...)``."""
    async with start_double(tmp_path) as double:
        yield double
