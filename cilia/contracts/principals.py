"""Principals: the processes and users that have credentials in a cluster, and their names.

A principal's name is its certificate's common name and its user name in NATS and etcd. The name
also appears in its NATS reply subjects. The name is the role, followed by an individual name if
several principals have that role: ``policy``, ``agent.node1``, ``admin.ann``.
"""

from enum import StrEnum
from typing import Final, NamedTuple

from cilia.contracts.names import LABEL_IN_WORDS, is_label


class Role(StrEnum):
    """Role of a principal."""

    IPAM = "ipam"
    IDENTITY = "identity"
    POLICY = "policy"
    RECORDER = "recorder"
    OPERATOR = "operator"
    LOADBALANCER = "loadbalancer"
    KUBERNETES = "kubernetes"
    """Component that watches the API server. Only Kubernetes clusters have it."""
    MESH = "mesh"
    """Component that exports this cluster and imports others. Only meshed clusters have it."""
    PEER = "peer"
    """The named remote cluster. It may only read the local export, through the mesh gateway."""
    HUBBLE = "hubble"
    """Flow relay. It is an observer on the bus and a server to users."""
    AGENT = "agent"
    """Agent of the named node."""
    DOCKER = "docker"
    """Docker network driver of the named node. Without a name, it may serve every node."""
    ADMIN = "admin"
    """User who may change policies and nodes."""
    OBSERVER = "observer"
    """User with read-only access."""
    KEEPER = "keeper"
    """The etcd admin, which manages etcd's users. No other principal has full access to etcd."""
    NATS = "nats"
    ETCD = "etcd"


SERVICES: Final = (Role.IPAM, Role.IDENTITY, Role.POLICY, Role.RECORDER, Role.OPERATOR, Role.LOADBALANCER)
"""Components that every cluster has."""
OPTIONAL: Final = (Role.KUBERNETES, Role.MESH, Role.HUBBLE)
"""Components that are optional."""
ELECTED: Final = (*SERVICES, Role.KUBERNETES, Role.MESH)
"""Components whose replicas elect a leader, and which therefore are etcd users."""
SERVERS: Final = (Role.NATS, Role.ETCD)
PEOPLE: Final = (Role.ADMIN, Role.OBSERVER)
_NAMED_ROLES: Final = (Role.AGENT, Role.PEER, *PEOPLE)
HUBBLE_HOST: Final = "hubble.localhost"
"""Host name in hubble's certificate. Browsers resolve it to the loopback address (RFC 6761)."""
MESH_HOST: Final = "mesh.cilia"
"""Host name in the mesh gateway's certificate, whichever address remote clusters use."""
MAX_NAME_LENGTH: Final = 64
"""Maximum length of a certificate's common name (RFC 5280)."""
ANONYMOUS: Final = "nobody"
"""Author recorded for a change that specifies none."""


class Principal(NamedTuple):
    """A role and an individual name. The name is empty for a role with only one principal."""

    role: Role
    name: str = ""

    def __str__(self) -> str:
        return f"{self.role}.{self.name}" if self.name else self.role


def read_principal(text: str) -> Principal:
    """Parse a principal's name, such as ``agent.node1``.

    Raises:
        ValueError: The name is not valid; the message gives the reason.
    """
    role, dot, name = text.partition(".")
    if role not in list(Role):
        raise ValueError(f"there is no role {role!r}; roles are {', '.join(Role)}")
    if role != Role.DOCKER and (Role(role) in _NAMED_ROLES) != bool(dot):
        raise ValueError(
            f"the role needs a name: {role}.NAME" if Role(role) in _NAMED_ROLES else f"the role {role!r} takes no name"
        )
    if dot and not is_label(name):
        raise ValueError(f"{name!r} is not a valid name: {LABEL_IN_WORDS}")
    if Role(role) is Role.ADMIN and name == Role.KUBERNETES:
        raise ValueError(f"{name!r} cannot be an admin's name: it is reserved for objects imported from Kubernetes")
    if len(text) > MAX_NAME_LENGTH:
        raise ValueError(f"the name has {len(text)} characters; a certificate name allows at most {MAX_NAME_LENGTH}")
    return Principal(Role(role), name)
