"""The agent's calls for the Docker network driver (docs/getting-started/docker.md)."""

from typing import Final

from cilia.contracts.agent import EndpointReference
from cilia.contracts.calls import DOCKER, OBSERVERS, Call
from cilia.contracts.messages import Empty, Message
from cilia.contracts.resolver import ResolvConf

REPORT_SECONDS: Final = 10.0
"""Interval between the driver's reports."""


class FreeAddresses(Message, frozen=True):
    """Addresses for a later ``endpoint-create``; empty for a family that the node does not use.

    They are not reserved, so they cannot leak. The node assigns all other free addresses first.
    """

    ipv4: str
    ipv6: str


class ChangeSubnets(Message, frozen=True):
    """Request to claim or to release the IPv4 subnets of Docker networks."""

    claim: tuple[str, ...] = ()
    release_except: tuple[str, ...] | None = None
    """If set, the node returns all its other subnets in which no container has an address."""


class PublishedPort(Message, frozen=True):
    """A port of the Docker host that the driver forwards to a container."""

    container: str
    protocol: str
    target: int
    """The container's port."""
    host: str
    """The host's address; empty for all addresses."""
    port: int


class DockerReport(Message, frozen=True):
    """The driver's state, which the agent includes in its status."""

    containers: int
    """Number of running containers that the driver manages."""
    problems: tuple[str, ...] = ()
    ports: tuple[PublishedPort, ...] = ()


AGENT_DOCKER_ADDRESSES = Call("agent", "docker-addresses", Empty, FreeAddresses, DOCKER)
"""Get free addresses for a new container."""
AGENT_DOCKER_REPORT = Call("agent", "docker-report", DockerReport, Empty, DOCKER)
AGENT_DOCKER_RESOLVER = Call("agent", "docker-resolver", EndpointReference, ResolvConf, DOCKER)
"""Get the resolver configuration for a container."""
AGENT_DOCKER_SUBNETS = Call("agent", "docker-subnets", ChangeSubnets, Empty, DOCKER)
AGENT_DOCKER_STATE = Call("agent", "docker-state", Empty, DockerReport, OBSERVERS)
"""Get the driver's latest report, with the published ports."""
