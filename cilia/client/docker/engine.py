"""Reads this machine's containers from the Docker Engine API, which Podman also serves."""

import json
import os
from asyncio import IncompleteReadError, StreamReader, open_unix_connection
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from cilia.runtime.errors import Failure, Unavailable

DOCKER_HOST: Final = "unix:///var/run/docker.sock"
"""Address of the engine, unless ``$DOCKER_HOST`` names another; podman's is
``unix:///run/podman/podman.sock``.
"""


class NotConnectable(Failure):
    """A container cannot be connected as an endpoint."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"container {name!r}: {reason}")


class _State(Struct, rename="pascal"):
    pid: int = 0
    error: str = ""
    """Why the last start failed."""


class _Membership(Struct):
    dns_names: list[str] | None = msgspec.field(name="DNSNames", default=None)


class _Settings(Struct, rename="pascal"):
    sandbox_key: str = ""
    """Path of the network namespace. Podman omits it for a container without a network."""
    networks: dict[str, _Membership] | None = None


class _Binding(Struct, rename="pascal"):
    host_ip: str = ""
    host_port: str = ""


class _RestartPolicy(Struct, rename="pascal", frozen=True):
    name: str = ""


class _HostConfig(Struct, rename="pascal"):
    network_mode: str
    port_bindings: dict[str, list[_Binding] | None] | None = None
    """Published ports, keyed by the container's port, such as ``80/tcp``."""
    publish_all_ports: bool = False
    dns: list[str] | None = None
    restart_policy: _RestartPolicy = _RestartPolicy()


class _Config(Struct, rename="pascal"):
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None


class _Image(Struct, rename="pascal"):
    config: _Config | None = None


class Container(Struct, rename="pascal"):
    """The fields of a container that are needed to create its endpoint."""

    name: str
    image: str
    state: _State
    host_config: _HostConfig
    network_settings: _Settings
    config: _Config

    def dns_names(self, network: str) -> list[str]:
        """Return its names in Docker's DNS on a network: its name, aliases, host name and ID."""
        return (self.network_settings.networks or {}).get(network, _Membership()).dns_names or []

    def netns(self) -> str:
        """Return the path of the container's network namespace.

        Raises:
            NotConnectable: The container is not running, or its network mode is not ``none``.
        """
        if self.host_config.network_mode != "none":
            raise NotConnectable(self.name, f"its network is {self.host_config.network_mode!r}, and must be 'none'")
        if not self.state.pid:
            raise NotConnectable(self.name, "it is not running")
        return self.network_settings.sandbox_key or f"/proc/{self.state.pid}/ns/net"


async def find_container(name: str) -> Container:
    """Return a container by name or ID.

    Raises:
        NotConnectable: There is no such container.
        Unavailable: The engine does not respond.
    """
    async with call_engine(f"/containers/{quote(name, safe='')}/json") as (status, response):
        body = await response.read()
    if status != "200":
        raise NotConnectable(name, json.loads(body).get("message", status))
    found = msgspec.json.decode(body, type=Container)
    found.name = found.name.removeprefix("/")
    return found


async def read_image_labels(image: str) -> dict[str, str]:
    """Return the labels that an image gives to its containers.

    Raises:
        NotConnectable: There is no such image.
    """
    async with call_engine(f"/images/{quote(image, safe=':')}/json") as (status, response):
        body = await response.read()
    if status != "200":
        raise NotConnectable(image, "cannot check which labels come from its image, because the image was removed")
    found = msgspec.json.decode(body, type=_Image).config
    return (found and found.labels) or {}


async def list_containers(label: str) -> list[str]:
    """Return the ids of the containers that run and have a label."""
    async with call_engine("/containers/json", label=[label]) as (_, response):
        return [each["Id"] for each in json.loads(await response.read())]


@asynccontextmanager
async def watch_starts(label: str) -> AsyncIterator[StreamReader]:
    """Yield a stream that has a line for each start of a container with a label."""
    async with call_engine("/events", type=["container"], event=["start"], label=[label]) as (_, events):
        yield events


@asynccontextmanager
async def call_engine(path: str, method: str = "GET", **filters: list[str]) -> AsyncIterator[tuple[str, StreamReader]]:
    """Send an HTTP/1.0 request, and yield the status and the body, which ends with the
    connection.
    """
    address = os.environ.get("DOCKER_HOST", DOCKER_HOST)
    if not address.startswith("unix://"):
        raise Unavailable(
            "the container engine", f"$DOCKER_HOST is {address!r}; only a local socket (unix://) is supported"
        )
    try:
        reader, writer = await open_unix_connection(address.removeprefix("unix://"))
    except OSError as error:
        raise Unavailable("the container engine", f"{address}: {error.strerror}") from error
    try:
        query = f"?{urlencode({'filters': json.dumps(filters)})}" if filters else ""
        writer.write(f"{method} {path}{query} HTTP/1.0\r\nHost: engine\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        yield head.split(maxsplit=2)[1].decode(), reader
    except (OSError, IncompleteReadError) as error:
        raise Unavailable("the container engine", f"{address}: {error}") from error
    finally:
        writer.close()
