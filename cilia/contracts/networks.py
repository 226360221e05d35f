"""The Docker networks of a container (docs/guides/docker-networks.md).

All endpoints of a container have the same membership. Its networks become labels of their
identity, from which the policy engine derives the isolation. Their keys have the platform's prefix,
so a workload cannot set them.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final
from urllib.parse import quote

from cilia.contracts.labels import DEFAULT_SOURCE, PLATFORM_PREFIX, Label
from cilia.contracts.messages import Message

DOCKER_PREFIX: Final = f"{PLATFORM_PREFIX}docker."
PROJECT: Final = f"{DOCKER_PREFIX}project"
NETWORK_PREFIX: Final = f"{DOCKER_PREFIX}network."
ISOLATION: Final = f"{DOCKER_PREFIX}isolation"
DOCKER_LABEL: Final = f"{DEFAULT_SOURCE}:{DOCKER_PREFIX}"
"""Prefix of the text of all these labels."""
NETWORK_KIND: Final = "DockerNetwork"
"""Kind in the key ``DockerNetwork/PROJECT/NETWORK+NETWORK``, by which verdicts name networks."""
MAX_NETWORKS: Final = 16
MAX_NAME_BYTES: Final = 255


class Isolation(StrEnum):
    """The peers that a container cannot talk to, unless they share a network with it."""

    NONE = ""
    PROJECT = "project"
    """The containers of its own project."""
    PODS = "pods"
    """All containers and pods."""
    INTERNAL = "internal"
    """Every peer but its own node."""


class JoinedNetwork(Message, frozen=True):
    """One network of a container."""

    name: str
    """Docker's name, such as ``shop_front``. Equal names on different nodes are one network."""
    aliases: tuple[str, ...] = ()
    """The container's DNS names on this network only."""
    is_internal: bool = False
    is_isolated: bool = False
    """The network is also closed to the containers of other projects, and to pods."""


class NetworkMembership(Message, frozen=True):
    """All networks of a container."""

    networks: tuple[JoinedNetwork, ...]
    project: str = ""
    """The Compose project within which networks isolate; empty if there is none."""
    is_segmented: bool = False
    """The project's networks isolate. Two containers are kept apart if either has this flag."""
    attached: str = ""
    """The network on which names resolve to this endpoint's addresses; empty means all."""

    @property
    def isolation(self) -> Isolation:
        """The isolation that the container's node must enforce."""
        if all(each.is_internal for each in self.networks):
            return Isolation.INTERNAL
        if all(each.is_internal or each.is_isolated for each in self.networks):
            return Isolation.PODS
        return Isolation.PROJECT if self.project and self.is_segmented else Isolation.NONE

    @property
    def labels(self) -> frozenset[str]:
        """The security labels that record the membership."""
        values = {PROJECT: quote(self.project, safe=""), ISOLATION: self.isolation.value}
        values |= {NETWORK_PREFIX + quote(each.name, safe=""): "true" for each in self.networks}
        return frozenset(str(Label(DEFAULT_SOURCE, key, value)) for key, value in values.items() if value)


def network_labels(labels: Iterable[str]) -> set[str]:
    """Return the security labels that record a membership."""
    return {each for each in labels if each.startswith(DOCKER_LABEL)}


def has_isolation(labels: Iterable[str]) -> bool:
    """Return True if an endpoint with these security labels is isolated by its networks."""
    return any(each.startswith(f"{DEFAULT_SOURCE}:{ISOLATION}=") for each in labels)


def is_network_key(key: str) -> bool:
    """Return True if a verdict's policy key stands for Docker networks."""
    return key.startswith(f"{NETWORK_KIND}/")
