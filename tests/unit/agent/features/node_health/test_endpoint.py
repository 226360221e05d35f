"""Tests the health endpoint and the port that signals its availability, with real
loopback sockets.
"""

import asyncio
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from cilia.contracts.ids import NodeName
from laboratory.datapath.namespace import Namespace
from laboratory.wait import wait_until
from services.agent.base.config import Config
from services.agent.base.errors import LinkFailed
from services.agent.core.node.pool import Addresses
from services.agent.features.node_health.endpoint import HealthEndpoint
from services.agent.features.node_health.paths import Probe
from services.agent.features.node_health.sockets import ProbeSockets
from tests.unit.agent.base.datapath.netlink.iproute import ip
from tests.unit.agent.loops import running

CONFIG = Config(node=NodeName("n1"), ipv4="192.0.2.1", drift_seconds=0.1)
OWN, OTHER = "127.0.1.1", "127.0.2.1"


class FakeLink:
    """Link whose namespace is the caller's."""

    is_refused = False

    async def connect(self, _: Sequence[str]) -> Path:
        await self.repair()
        return Path("/proc/thread-self/ns/net")

    async def repair(self) -> None:
        if self.is_refused:
            raise LinkFailed("creation", "lxc0", "", "no memory")

    def close(self) -> None:
        """There is nothing to release."""


@pytest.fixture(autouse=True)
def loopback() -> Iterator[None]:
    with Namespace() as made, made.inside():
        ip("link set lo up")
        yield


def endpoint_at(gateway: str, link: FakeLink) -> HealthEndpoint:
    endpoint = HealthEndpoint(CONFIG, link, lambda _: "")
    endpoint.on_registered(Addresses(gateway))
    return endpoint


async def is_announced(own: HealthEndpoint) -> bool:
    gateways = Probe("pods", "tcp", "ipv4", OWN, OTHER)
    return await ProbeSockets(CONFIG.health, own).have_endpoints(gateways, after_loss=True)


async def test_health_endpoint_readiness_port_is_open_only_while_endpoint_works() -> None:
    link = FakeLink()
    own, other = endpoint_at(OWN, FakeLink()), endpoint_at(OTHER, link)
    async with running(own.run, other.run):
        await wait_until(lambda: own.addresses and other.addresses)
        assert await is_announced(own)
        assert await ProbeSockets(CONFIG.health, own).send(Probe("pod-to-pod", "tcp", "ipv4", "127.0.1.0", "127.0.2.0"))
        link.is_refused = True
        await wait_until(lambda: "failed to set up the health endpoint: creation of lxc0" in other.error)
        assert not await is_announced(own)
        link.is_refused = False
        await wait_until(lambda: not other.error)
        assert await is_announced(own)


async def test_third_party_listener_on_health_endpoint_readiness_port_is_reported() -> None:
    own, other = endpoint_at(OWN, FakeLink()), endpoint_at(OTHER, FakeLink())
    with socket.create_server((OTHER, CONFIG.health.port)):
        async with running(own.run, other.run):
            await wait_until(lambda: "failed to listen on TCP port 4240" in other.error)
            assert (own.error, await asyncio.wait_for(is_announced(own), 10)) == ("", False)


async def test_deleted_link_of_the_health_endpoint_is_created_again_without_a_delay() -> None:
    link = AsyncMock(FakeLink)
    link.connect.side_effect, link.repair.side_effect = FakeLink().connect, OSError("no such device")
    endpoint = HealthEndpoint(replace(CONFIG, drift_seconds=30), link, lambda _: "")
    endpoint.on_registered(Addresses(OWN))
    async with running(endpoint.run):
        await wait_until(lambda: endpoint.addresses)
        endpoint.check_soon()
        await asyncio.wait_for(wait_until(lambda: link.connect.await_count == 2 and endpoint.addresses), 3)
