"""Reads networks and containers from Docker's API, for Cilia's Docker network driver.

Docker locks a container while it waits for the driver, so inspecting that container would deadlock.
This module therefore uses only API calls that do not take the lock.
"""

import asyncio
from typing import Final, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Struct, field

from cilia.docker.engine import call_engine
from cilia.errors import Unavailable

TIMEOUT_SECONDS: Final = 5.0
T = TypeVar("T")


class Member(Struct, rename="pascal"):
    """A container's endpoint in a network. It is listed from before ``Join`` until its deletion."""

    name: str
    endpoint_id: str = field(name="EndpointID")
    ipv4: str = field(name="IPv4Address", default="")
    ipv6: str = field(name="IPv6Address", default="")

    @property
    def addresses(self) -> tuple[str, ...]:
        """Its addresses, without prefix lengths."""
        return tuple(each.partition("/")[0] for each in (self.ipv4, self.ipv6) if each)


class Network(Struct, rename="pascal"):
    """A Docker network."""

    id: str
    name: str
    options: dict[str, str] | None = None
    containers: dict[str, Member] | None = None

    def member(self, endpoint_id: str) -> Member | None:
        """Return an endpoint by its ID."""
        return next((each for each in (self.containers or {}).values() if each.endpoint_id == endpoint_id), None)


class _Networks(Struct, rename="pascal"):
    networks: dict[str, object] | None = None


class Summary(Struct, rename="pascal"):
    """A container, as ``docker ps`` lists it."""

    id: str
    names: list[str]
    network_settings: _Networks
    image: str = field(name="ImageID")
    labels: dict[str, str] | None = None

    @property
    def name(self) -> str:
        """Its own name. Other entries of ``names`` are links, such as ``/web/db``."""
        return next((each[1:] for each in self.names if each.count("/") == 1), self.id[:12])

    @property
    def networks(self) -> list[str]:
        """The names of its networks."""
        return sorted(self.network_settings.networks or ())


class _DockerInfo(Struct, rename="pascal"):
    docker_root_dir: str


async def read_root_directory() -> str:
    """Return the directory in which Docker keeps its containers' files."""
    return (await _get_json("/info", _DockerInfo)).docker_root_dir


async def read_network(network_id: str) -> Network:
    """Return a network with its endpoints."""
    return await _get_json(f"/networks/{quote(network_id, safe='')}", Network)


async def read_networks(driver: str) -> list[Network]:
    """Return the networks of a driver, with their endpoints."""
    return [await read_network(each.id) for each in await _get_json("/networks", list[Network], driver=[driver])]


async def read_containers(**filters: list[str]) -> list[Summary]:
    """Return the running containers, or those that the filter ``status`` selects."""
    return await _get_json("/containers/json", list[Summary], **filters)


async def _get_json(path: str, kind: type[T], **filters: list[str]) -> T:
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS), call_engine(path, "GET", **filters) as (status, response):
            body = await response.read()
    except TimeoutError:
        raise Unavailable("Docker", f"no response to {path} within {TIMEOUT_SECONDS:g} s") from None
    if status != "200":
        raise Unavailable("Docker", f"{path}: {body.decode(errors='replace').strip()}")
    return msgspec.json.decode(body, type=kind)
