import pytest

from tests.gateway.envoy.harness import run_gateway


@pytest.fixture
async def gateway():
    async with run_gateway() as running:
        yield running
