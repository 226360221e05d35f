"""Tracks the existing Kubernetes Nodes, which are the only nodes that may have a certificate.

Each certificate carries a value (its *generation*) that is derived from its Node's UID. Deleting a
Node therefore revokes its certificates, even if a Node with the same name is created later.
"""

import hashlib
from collections.abc import Iterable, Mapping

import msgspec
from msgspec import Raw

from cilia.contracts.names import node_name
from cilia.contracts.principals import Principal, Role
from services.kubernetes.api.objects import Part


class Member(Part, frozen=True):
    """Metadata of a Node that never changes."""

    name: str
    uid: str
    creation_timestamp: str = ""

    @property
    def principal(self) -> Principal:
        """The principal of the Node's agent."""
        return agent_principal(self.name)

    @property
    def generation(self) -> str:
        """Generation of its certificates."""
        return hashlib.sha256(self.uid.encode()).hexdigest()[:16]


class _Node(Part, frozen=True):
    metadata: Member


def agent_principal(node: str) -> Principal:
    """Return the principal of the agent of a node of Kubernetes."""
    return Principal(Role.AGENT, node_name(node))


def read_member(text: Raw) -> Member:
    """Extract the name, UID and creation time from a Node's JSON."""
    return msgspec.json.decode(text, type=_Node).metadata


def nodes_by_principal(members: Iterable[Member]) -> Mapping[Principal, Member]:
    """Return the Node of each principal. If two share one, as ``a.b`` and ``a-b`` do, the older
    Node wins.
    """
    youngest_first = sorted(members, key=lambda member: (member.creation_timestamp, member.name), reverse=True)
    return {member.principal: member for member in youngest_first}
