"""Principals: those who have credentials in a cluster, and the one name that each has everywhere.

A certificate's common name, a user of NATS and of etcd, and the prefix of a client's inboxes are
the same: the role, and where several have it, whose it is: ``policy``, ``agent.node1``,
``admin.ann``.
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
    """Watcher of an API server: a service that only clusters of Kubernetes have."""
    MESH = "mesh"
    """Exporter, and follower of remote clusters: a service that only clusters of a mesh have."""
    PEER = "peer"
    """Remote cluster of that name, which reads our export at mesh's gateway, and nothing else."""
    HUBBLE = "hubble"
    """Relay of flows: an observer to the bus, and a server to people."""
    AGENT = "agent"
    """Agent of the node that its name says."""
    ADMIN = "admin"
    """Person who changes policies and nodes."""
    OBSERVER = "observer"
    """Person who looks."""
    KEEPER = "keeper"
    """Whoever tells etcd its users: the one principal that may do everything there."""
    NATS = "nats"
    ETCD = "etcd"


SERVICES: Final = (Role.IPAM, Role.IDENTITY, Role.POLICY, Role.RECORDER, Role.OPERATOR, Role.LOADBALANCER)
"""Services that every cluster has."""
OPTIONAL: Final = (Role.KUBERNETES, Role.MESH, Role.HUBBLE)
"""Services that a cluster may lack."""
ELECTED: Final = (*SERVICES, Role.KUBERNETES, Role.MESH)
"""Services whose replicas elect one of them, and so are users of etcd."""
SERVERS: Final = (Role.NATS, Role.ETCD)
PEOPLE: Final = (Role.ADMIN, Role.OBSERVER)
_NAMED: Final = (Role.AGENT, Role.PEER, *PEOPLE)
HUBBLE_HOST: Final = "hubble.localhost"
"""Name in hubble's certificate; browsers find it on the loopback (RFC 6761)."""
MESH_HOST: Final = "mesh.cilia"
"""Name in the certificate of mesh's gateway, wherever remote clusters reach it."""
LONGEST_NAME: Final = 64
"""Characters that a certificate's common name may have (RFC 5280)."""
ANONYMOUS: Final = "nobody"
"""Author of a change that names none."""


class Principal(NamedTuple):
    """Role, and whose it is; empty where only one has it."""

    role: Role
    name: str = ""

    def __str__(self) -> str:
        return f"{self.role}.{self.name}" if self.name else self.role


def read_principal(text: str) -> Principal:
    """Return the principal of a name such as ``agent.node1``.

    Raises:
        ValueError: Nobody can be called so; says why.
    """
    role, dot, name = text.partition(".")
    if role not in list(Role):
        raise ValueError(f"there is no role {role!r}; roles are {', '.join(Role)}")
    if (Role(role) in _NAMED) != bool(dot):
        raise ValueError(f"say whose it is: {role}.NAME" if Role(role) in _NAMED else f"{role!r} has no name after it")
    if dot and not is_label(name):
        raise ValueError(f"{name!r} can't be a name: {LABEL_IN_WORDS}")
    if Role(role) is Role.ADMIN and name == Role.KUBERNETES:
        raise ValueError(f"{name!r} can't be an admin's name: it is the author of what comes from Kubernetes")
    if len(text) > LONGEST_NAME:
        raise ValueError(f"it has {len(text)} characters; a certificate takes {LONGEST_NAME}")
    return Principal(Role(role), name)
