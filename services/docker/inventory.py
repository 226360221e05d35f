"""Reads networks and containers from Docker's API, for Cilia's Docker network driver.

Docker locks a container while it waits for the driver, so inspecting that container would deadlock.
This module therefore uses only API calls that do not take the lock.
"""

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Struct, field

from cilia.client.docker.engine import call_engine
from cilia.runtime.errors import Unavailable

TIMEOUT_SECONDS: Final = 5.0
T = TypeVar("T")
_STARTABLE_STATES: Final = ["created", "exited", "restarting", "running", "paused"]


class _Removed(Unavailable):
    """Docker does not have the requested object."""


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


class _Range(Struct, rename="pascal"):
    subnet: str = ""


class _Ipam(Struct, rename="pascal", frozen=True):
    driver: str = "null"
    config: list[_Range] | None = None


class Network(Struct, rename="pascal"):
    """A Docker network."""

    id: str
    name: str
    options: dict[str, str] | None = None
    containers: dict[str, Member] | None = None
    labels: dict[str, str] | None = None
    internal: bool = False
    ipam: _Ipam = field(name="IPAM", default=_Ipam())

    @property
    def subnets(self) -> list[str]:
        """The subnets from which Docker assigns addresses; empty if Cilia assigns them."""
        return [] if self.ipam.driver == "null" else [each.subnet for each in self.ipam.config or ()]

    def is_called(self, name: str) -> bool:
        """Return True for its name or ID. A new container lists a network as the user wrote it."""
        return name in (self.name, self.id, self.id[:12])

    def member_for(self, container: "Summary") -> Member | None:
        """Return a container's endpoint. Until ``Join`` ends, Docker lists it only by name."""
        members = self.containers or {}
        joining = (each for key, each in members.items() if key.startswith("ep-") and each.name == container.name)
        return members.get(container.id) or next(joining, None)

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
    state: str = ""

    @property
    def is_running(self) -> bool:
        """Whether its process exists."""
        return self.state in ("running", "paused")

    @property
    def name(self) -> str:
        """Its own name. Other entries of ``names`` are links, such as ``/web/db``."""
        return next((each[1:] for each in self.names if each.count("/") == 1), self.id[:12])

    @property
    def networks(self) -> list[str]:
        """The names of its networks."""
        return sorted(self.network_settings.networks or ())


class Inventory(NamedTuple):
    """The driver's networks, sorted by name, and all containers that run or can be started."""

    networks: list[Network]
    containers: list[Summary]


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
    found = []
    for each in await _get_json("/networks", list[Network], driver=[driver]):
        with suppress(_Removed):
            found.append(await read_network(each.id))
    return sorted(found, key=lambda each: each.name)


async def read_inventory(driver: str) -> Inventory:
    """Return the containers, and the networks of a driver."""
    containers = await read_containers(status=_STARTABLE_STATES)
    return Inventory(await read_networks(driver), containers)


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
        failure = _Removed if status == "404" else Unavailable
        raise failure("Docker", f"{path}: {body.decode(errors='replace').strip()}")
    return msgspec.json.decode(body, type=kind)
