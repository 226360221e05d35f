"""The host firewall's table, calls and messages (docs/internals/host-firewall.md).

A *host version* is the immutable set of host policy specs that select a node. Its number is a
subject of the table RESOLVED. The policy component assigns a version to each node. The node's agent
puts it on *probation*, and reports whether it has confirmed the version or rolled it back.
"""

import zlib
from collections.abc import Iterable, Set
from enum import StrEnum
from hashlib import blake2b
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from cilia.contracts.calls import AGENTS, OBSERVERS, Call
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import AuthoredMessage, Empty, Message, Natural, NodeMessage
from cilia.contracts.tables import (
    FIRST_PEER_SET,
    NETWORK_MARK,
    PolicyKey,
    PolicyObject,
    Readers,
    Row,
    Table,
    policy_object_key,
)

NO_VERSION: Final = Identity(0)
"""The version of a node that no host policy selects. The node is open."""
HOST_VERSIONS: Final = range(16 << 24, FIRST_PEER_SET)
"""The numbers of versions. They are hashes of the content, so they have no order."""
VERSION_MARK: Final = PolicyKey(True, NETWORK_MARK.identity, 0, 0, 0)
"""Key that no packet has, and that every version's shard has. An empty shard therefore means that
the replica does not know the version, and the agent must keep the entries that it has. The entry's
``source`` is the :func:`version_digest`, because a number is too short to identify the content.
"""
SOME_PODS: Final = Identity(249)
"""Peer that no packet has. In a version's shard, it has the denials that apply to some pods, even
if no such pod exists. A snapshot cannot tell pods apart, and applies them to all.
"""
MAX_COLLISIONS: Final = 8
CONFIRM: Final = "cilia.io/confirm"
"""If this annotation is ``manual``, a user must confirm each change or deletion of the policy."""


def is_host_version(subject: int) -> bool:
    """Return True if a shard of RESOLVED is a host version."""
    return HOST_VERSIONS.start <= subject < HOST_VERSIONS.stop


class HostAssignment(Row, frozen=True):
    """The version that a node should enforce. Writer: policy. Key: the node's name.

    A node without a row keeps what it enforces. Only a row with NO_VERSION opens it.
    """

    wanted: Identity
    attempt: int
    """Grows with each new ``wanted``, and when a user asks for another probation."""
    probation_seconds: float
    needs_author: bool = False
    author_confirmed: bool = False
    """A user has confirmed this attempt."""
    policies: tuple[str, ...] = ()
    """Keys of the version's first few policies, for messages."""
    reported: int = 0
    """:attr:`HostReport.checksum` of the stored report, or 0. The agent repeats its report while
    this differs.
    """


HOST_ASSIGNMENTS: Final = Table("hosts", "policy", str, HostAssignment, lambda node: node, Readers.OWN_NODE)
"""The host policy version of each node, one shard per node."""


class HostState(StrEnum):
    """A node's progress with its assignment."""

    OPEN = "Open"
    """No host policy selects the node."""
    PENDING = "Pending"
    """The probation has not begun."""
    PROBATION = "Probation"
    CONFIRMED = "Confirmed"
    ROLLED_BACK = "RolledBack"
    SUSPENDED = "Suspended"
    """The firewall was turned off at the node's console."""
    UNKNOWN = "Unknown"
    """The agent confirmed the version, but is away now. No agent reports this state."""


class HostReport(NodeMessage, frozen=True):
    """``policy.host-report``: store the state of the caller's host firewall."""

    node: NodeName
    state: HostState
    confirmed: Identity = NO_VERSION
    """The version that the node enforces outside of a probation."""
    wanted: Identity = NO_VERSION
    attempt: Natural = 0
    """With ``wanted``: the assignment that ``state`` refers to. The node will not confirm the
    version of any earlier assignment.
    """
    reason: str = ""
    """Why the version is pending, still on probation, or rolled back."""
    deadline_ns: Natural = 0
    """Unix time in ns at which the probation ends; 0 outside of one."""

    @property
    def checksum(self) -> int:
        """A non-zero hash of the report."""
        fields = self.state, self.confirmed, self.wanted, self.attempt, self.reason, self.deadline_ns
        return zlib.crc32(msgspec.json.encode(fields)) or 1


class ConfirmHosts(AuthoredMessage, frozen=True):
    """``policy.confirm``: confirm versions on probation, and retry those that were rolled back."""

    nodes: tuple[NodeName, ...] = ()
    """Empty means all nodes."""
    author: str = ""


class HostsConfirmed(Message, frozen=True):
    """Response to ``policy.confirm``."""

    revision: Revision
    confirmed: tuple[NodeName, ...] = ()
    retried: tuple[NodeName, ...] = ()
    """Nodes that begin a new probation, which this request has not confirmed."""


class ListHosts(Message, frozen=True):
    """``policy.hosts``: list the nodes with the state of their host firewall."""

    nodes: tuple[NodeName, ...] = ()
    """Empty means all nodes."""
    at_least: Revision = Revision(0)
    after: str = ""
    """The ``next`` of the previous page."""


class Host(Message, frozen=True):
    """A node's host firewall, as the policy component knows it."""

    node: NodeName
    state: HostState
    labels: dict[str, str] | None = None
    """The labels that a ``nodeSelector`` matches; None until its Kubernetes Node has been read."""
    wanted: Identity = NO_VERSION
    confirmed: Identity = NO_VERSION
    reason: str = ""
    deadline_ns: int = 0
    awaits_author: bool = False
    policies: tuple[str, ...] = ()
    """Keys of the policies in ``wanted``."""

    @property
    def enforced(self) -> Identity:
        """The version that decides the node's traffic."""
        if self.state is HostState.SUSPENDED:
            return NO_VERSION
        return self.wanted if self.state is HostState.PROBATION else self.confirmed


class HostsListed(Message, frozen=True):
    """Response to ``policy.hosts``: one page of nodes, sorted by name."""

    is_enabled: bool
    hosts: tuple[Host, ...] = ()
    next: str = ""
    """Empty on the last page."""


class GetHostVersion(Message, frozen=True):
    """``policy.host-version``: get the content of a version that some node wants or enforces."""

    version: Identity
    offset: Natural = 0
    """The ``next`` of the previous page."""


class Part(Row, frozen=True):
    """A version's reference to the stored copy of a policy or a CIDR group."""

    key: str
    digest: str
    specs: tuple[int, ...] = ()
    """Indexes of the copy's host specs; empty for a group."""


def digest_of(row: PolicyObject) -> str:
    """Return the name under which the copy of an object is stored."""
    return blake2b(msgspec.json.encode((row.kind, row.name, row.document)), digest_size=16).hexdigest()


def version_digest(parts: Iterable[Part], *, audit: bool) -> bytes:
    """Return the hash that identifies the content of a version."""
    return blake2b(msgspec.json.encode((tuple(parts), audit)), digest_size=32).digest()


def may_have_number(digest: bytes, number: Identity) -> bool:
    """Return True if a number can belong to a digest. This detects damage, but not forgery."""
    return (number - HOST_VERSIONS.start - int.from_bytes(digest)) % len(HOST_VERSIONS) <= MAX_COLLISIONS


class VersionPart(Message, frozen=True):
    """A policy or a CIDR group, as it was when a version was made."""

    row: PolicyObject
    specs: tuple[int, ...] = ()
    """Indexes of the policy's host specs that belong to the version."""

    @property
    def reference(self) -> Part:
        """The version's reference to this part."""
        return Part(policy_object_key(self.row.kind, "", self.row.name), digest_of(self.row), self.specs)


class HostVersionContent(Message, frozen=True):
    """Response to ``policy.host-version``: one page of a version's parts."""

    parts: tuple[VersionPart, ...]
    audit: bool = False
    """The whole cluster was in audit mode."""
    next: int = 0
    """0 on the last page."""


class OfferHostVersion(NodeMessage, frozen=True):
    """``policy.host-offer``: store a version of the caller's report again, if etcd has lost it."""

    node: NodeName
    report: HostReport
    version: Identity
    parts: tuple[Part, ...]
    audit: bool = False
    document: PolicyObject | None = None
    """The part that the previous response named."""


class HostVersionOffered(Message, frozen=True):
    """Response to ``policy.host-offer``."""

    missing: Part | None = None
    """A part whose document etcd still lacks."""


class PeerClass(StrEnum):
    """Peers of a guarded flow that are not listed by address."""

    NODES = "nodes"
    """All nodes, including those of remote clusters."""
    PODS = "pods"
    LOCAL_PODS = "local-pods"
    """The node's own pods and helper processes."""


class GuardedFlow(Message, frozen=True):
    """Flows of a node that no host policy can deny."""

    name: str
    egress: bool
    protocol: int
    """IP protocol number; 0 means any."""
    port: int | None
    """Destination port or ICMP type; None means any."""
    peer: str
    """A CIDR or a :class:`PeerClass`."""


def find_guard(
    guards: Iterable[GuardedFlow], *, egress: bool, protocol: int, port: int, address: str, classes: Set[PeerClass]
) -> GuardedFlow | None:
    """Return the first guard that covers a flow.

    Args:
        address: The peer's address; empty if it is unknown.
        classes: All classes to which the peer belongs.
    """
    for guard in guards:
        if guard.egress != egress or guard.protocol not in (0, protocol) or guard.port not in (None, port):
            continue
        if guard.peer in classes or ("/" in guard.peer and address and ip_address(address) in ip_network(guard.peer)):
            return guard
    return None


class HostConnection(Message, frozen=True):
    """An open connection of a node's own network namespace."""

    egress: bool
    protocol: int
    local_address: str
    local_port: int
    remote_address: str
    remote_port: int


class InspectHost(Message, frozen=True):
    """``host-firewall``: get a node's host firewall. A node without a version responds too."""

    with_connections: bool = False


class HostFirewall(Message, frozen=True):
    """Response to ``host-firewall``."""

    is_enabled: bool
    report: HostReport | None = None
    enforced: Identity = NO_VERSION
    """The version that decides the node's traffic now."""
    seconds_left: float = 0.0
    """Time until the probation ends."""
    covers_frontends: bool = False
    addresses: tuple[str, ...] = ()
    guards: tuple[GuardedFlow, ...] = ()
    listening: tuple[tuple[int, int], ...] = ()
    """Protocol and port of each listening socket. Needs ``with_connections``."""
    connections: tuple[HostConnection, ...] = ()
    omitted_connections: int = 0
    is_snapshot: bool = False
    """The node enforces its snapshot of ``enforced``, which does not tell pods apart."""


POLICY_HOST_REPORT = Call("policy", "host-report", HostReport, Empty, AGENTS)
POLICY_HOST_OFFER = Call("policy", "host-offer", OfferHostVersion, HostVersionOffered, AGENTS)
POLICY_CONFIRM = Call("policy", "confirm", ConfirmHosts, HostsConfirmed)
POLICY_HOSTS = Call("policy", "hosts", ListHosts, HostsListed, OBSERVERS)
POLICY_HOST_VERSION = Call("policy", "host-version", GetHostVersion, HostVersionContent, OBSERVERS | AGENTS)
AGENT_HOST_FIREWALL = Call("agent", "host-firewall", InspectHost, HostFirewall, OBSERVERS)
