"""Submits changes as the command line does, and sends requests from outside the cluster."""

import asyncio
import json
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

import aiohttp

from bench.gateway.objects import ADDRESSES, CERTIFICATE, NAMESPACE, Manifest
from bench.gateway.peers import TRAEFIK_API_PORT
from cilia.bus import Bus, BusConfig, connect_bus
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.contracts.loadbalancer import LOADBALANCER_APPLY, LOADBALANCER_DELETE, ApplyServices, DeleteServices
from cilia.contracts.secrets import POLICY_SECRET_APPLY, ApplySecret, Secret
from laboratory.certificates import self_signed

TIMEOUT_SECONDS: Final = 120.0
REQUEST_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.003


def http_client(machine: Machine, *, keeps_alive: bool = True) -> aiohttp.ClientSession:
    """Return a client in a machine's network namespace. It accepts any certificate."""
    connector = aiohttp.TCPConnector(
        ssl=False,
        force_close=not keeps_alive,
        socket_factory=lambda _: machine.open_socket(socket.SOCK_STREAM, to=ADDRESSES["cilia"]),
    )
    return aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(REQUEST_SECONDS))


async def poll(what: str, read: Callable[[], Awaitable[object]], expected: object) -> None:
    """Wait until ``read`` returns a value."""
    deadline = asyncio.get_running_loop().time() + TIMEOUT_SECONDS
    while (found := await read()) != expected:
        if asyncio.get_running_loop().time() > deadline:
            raise RuntimeError(f"{what} is {found!r} after {TIMEOUT_SECONDS:g} s, but should be {expected!r}")
        await asyncio.sleep(POLL_SECONDS)


@dataclass(frozen=True, slots=True)
class User:
    """The connections to the control plane and to the proxies."""

    bus: Bus
    http: aiohttp.ClientSession

    async def apply(self, *objects: Manifest) -> None:
        """Store objects, without waiting for their effect."""
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        await self.bus.call(LOADBALANCER_APPLY, ApplyServices(text, namespace=NAMESPACE), timeout=TIMEOUT_SECONDS)

    async def delete(self, *objects: Manifest) -> None:
        """Delete objects, without waiting for the effect."""
        keys = tuple(f"{each['kind']}/{NAMESPACE}/{each['metadata']['name']}" for each in objects)
        await self.bus.call(LOADBALANCER_DELETE, DeleteServices(keys), timeout=TIMEOUT_SECONDS)

    async def renew_certificate(self) -> bytes:
        """Store a new certificate for the gateway, and return it in DER."""
        secret = Secret(f"{NAMESPACE}/{CERTIFICATE}", self_signed("shop.test"))
        await self.bus.call(POLICY_SECRET_APPLY, ApplySecret(secret), timeout=TIMEOUT_SECONDS)
        return ssl.PEM_cert_to_DER_cert(secret.items["tls.crt"].decode())

    async def configure_traefik(self, routes: bytes) -> None:
        """Replace Traefik's routes, without waiting for the effect."""
        url = f"http://{ADDRESSES['traefik']}:{TRAEFIK_API_PORT}/api/providers/rest"

        async def put() -> int:
            async with self.http.put(url, data=routes) as response:
                await response.read()
                return response.status

        await poll("the status of Traefik's API", put, 200)  # it is 404 while Traefik starts

    async def status(self, proxy: str, route: str) -> int:
        """Return a proxy's status for the host of a route; 0 if the request fails."""
        try:
            async with self.http.get(f"http://{ADDRESSES[proxy]}/", headers={"Host": f"{route}.test"}) as response:
                await response.read()
                return response.status
        except (aiohttp.ClientError, TimeoutError):
            return 0

    async def await_status(self, proxy: str, route: str, expected: int = 200) -> list[int]:
        """Wait for a status. Return the statuses before it that were neither 200 nor 404."""
        errors = []

        async def read() -> int:
            if (status := await self.status(proxy, route)) not in (200, 404):
                errors.append(status)
            return status

        await poll(f"the status of {route}.test at {proxy}", read, expected)
        return errors


@asynccontextmanager
async def connect_user(cluster: LocalCluster) -> AsyncIterator[User]:
    """Connect to a cluster. The thread must be in the namespace of NATS."""
    async with (
        connect_bus(BusConfig(urls=(cluster.state.nats,)), cluster=cluster.layout.name, name="bench") as bus,
        http_client(cluster.external_host()) as http,
    ):
        yield User(bus, http)
