import pytest

from laboratory.gateway.replica import own_network
from tests.gateway.envoy.harness import run_gateway


@pytest.fixture(autouse=True)
def network():
    """Elsewhere, Envoy gives the machine's own address as that of a client on loopback."""
    with own_network():
        yield


@pytest.fixture
async def gateway():
    async with run_gateway() as running:
        yield running
