"""Defines the *tables*: sets of records, such as all nodes, that components publish on NATS.

Each table has one component that writes it, a key type and a row type. It is divided into *shards*,
to which clients subscribe separately. A sequence number orders its updates; for a table stored in
etcd, this is the etcd revision.

Rows are sent as msgpack arrays (:mod:`cilia.contracts.distribution`). For compatibility, a new
field must therefore come last and have a default.
"""

import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_network
from typing import Final, Generic, TypeVar

from msgspec import Struct

from cilia.contracts.ids import EndpointId, Identity, NamedPort, NodeName, Revision
from cilia.contracts.layer7 import Layer7
from cilia.contracts.networks import NetworkMembership, is_network_key

K = TypeVar("K")
V = TypeVar("V")


class Row(Struct, frozen=True, array_like=True, gc=False):
    """A row or a key of a table. It is immutable; fields may be appended but never reordered.

    The garbage collector skips rows, because they form no cycles and a component holds millions.
    """


class WireguardKey(Row, frozen=True):
    """The public key of one of a node's WireGuard devices (:mod:`~.encryption`)."""

    slot: int
    public_key: str
    """32 bytes in base64."""
    port: int
    since_ns: int = 0
    """Unix time in ns at which ipam stored the key."""


class Node(Row, frozen=True):
    """A machine that runs pods. Writer: ipam. Key: its name."""

    name: NodeName
    ipv4: str
    """Address on the underlay; VTEP of the VXLAN tunnel."""
    ipv6: str = ""
    labels: tuple[str, ...] = ()
    pod_cidrs: tuple[str, ...] = ()
    """Blocks from which the node's agent allocates pod addresses, in the order of granting."""
    addresses: tuple[str, ...] = ()
    """Addresses of the node's devices, under which other nodes may see it. They may include
    ``ipv4`` and ``ipv6``.
    """
    draining: bool = False
    """The node accepts no new pods."""
    in_kubernetes: str = ""
    """Name of the Kubernetes Node, which may contain dots; empty outside Kubernetes."""
    routing: str = ""
    """Routing mode: ``native`` or ``vxlan:<port>``; empty if the agent does not report it."""
    wireguard: tuple[WireguardKey, ...] = ()
    has_envoy: bool = False
    """The agent enforces HTTP and TLS rules, and has found the Envoy program."""
    is_absent: bool = False
    """etcd was rebuilt without the node's agent, so the node may run pods that have no rows."""
    is_cordoned: bool = False
    """The Kubernetes Node is unschedulable. It still accepts pods, such as those of DaemonSets."""
    has_host_firewall: bool = False
    """The agent has the setting ``host_firewall``."""
    has_egress_gateway: bool = False
    """The agent has the setting ``egress_gateway``."""
    runs_cilium: bool = False
    """The node has not moved from Cilium yet. It has no agent, so nothing may wait for it."""
    cilium_routers: tuple[str, ...] = ()
    """Addresses of the device ``cilium_host``, which may be anywhere in the node's blocks."""
    keeps_pod_addresses: bool = False
    """The node does not masquerade its pods towards the other nodes that have this flag."""

    @property
    def gateways(self) -> tuple[str, ...]:
        """The pods' gateway for each IP family: the first usable address of the first block."""
        if self.runs_cilium:
            return self.cilium_routers
        first: dict[int, str] = {}
        for block in map(ip_network, self.pod_cidrs):
            first.setdefault(block.version, str(block[1]))
        return tuple(first.values())


def with_agents(nodes: Mapping[NodeName, Node]) -> dict[NodeName, Node]:
    """Return the nodes that do not run Cilium, in the order of their names."""
    return {name: nodes[name] for name in sorted(nodes) if not nodes[name].runs_cilium}


class Staleness(Row, frozen=True):
    """Marks a node whose agent sends no heartbeats. Writer: ipam's leader. Key: the node's name.

    The mark has no effect on the node's pods, routes or verdicts.
    """

    since_ns: int
    """Unix time in ns of the last heartbeat, or of the moment when ipam began to wait for one."""
    dead_after_seconds: float = 0.0
    """Seconds without a heartbeat after which an unreachable node is removed; 0: never.

    Time counts only while ipam receives heartbeats from at least half of the nodes.
    """


class IdentityRow(Row, frozen=True):
    """An allocated security identity. Writer: identity. Key: its number."""

    labels: tuple[str, ...]
    """Security labels, sorted (cilia.contracts.labels)."""


class PrefixRow(Row, frozen=True):
    """An external prefix that policies refer to, or the address of a node that has labels.

    Writer: identity. Key: the prefix, such as ``10.0.0.0/8``.

    The row is deleted before its identity, so that no packet gets an identity unknown to policy.
    """

    identity: Identity
    host: Identity = Identity(0)
    """Identity of a node's address for the pods of that node; 0 means ``host``."""
    is_api_server: bool = False
    """The entity ``kube-apiserver`` includes the address."""


class Endpoint(Row, frozen=True):
    """The addresses and the identity of a pod, and the node that it runs on.

    Writer: identity, on request of the pod's node. Key: :class:`EndpointKey`.
    """

    node: NodeName
    id: EndpointId
    identity: Identity
    ipv4: str
    ipv6: str = ""
    namespace: str = ""
    name: str = ""
    named_ports: tuple[NamedPort, ...] = ()
    dns_names: tuple[str, ...] = ()
    """DNS names within the namespace; empty unless the node has ``names.enabled``."""
    owner: str = ""
    """``Kind/name`` of the pod's workload; empty if the runtime did not report it."""
    membership: NetworkMembership | None = None
    """A container's Docker networks; None unless the node has ``names.enabled``."""
    is_unready: bool = False
    """Services that select the pod send it no new flows. Only a gateway's replica reports this."""
    is_on_cilium: bool = False
    """The pod's node runs Cilium, which enforces the pod's own policy."""
    omitted_labels: tuple[str, ...] | None = None
    """The pod's labels that its identity lacks, without their values for a remote cluster's pod.
    The identity component sets them; None means that release 0.4 wrote the row.
    """
    probe_ports: tuple[int, ...] | None = None
    """TCP ports of the kubelet's probes and hooks; None if an older release has written the row."""
    twin_identity: Identity = Identity(0)
    """While the pod moves between two identities, the other one. Rules by address match both."""

    @property
    def generation(self) -> tuple[str, int, str]:
        """The fields that distinguish the pod from a later pod with the same address."""
        return self.node, self.id, self.name


class EndpointKey(Row, frozen=True):
    """Key of an endpoint in the cluster."""

    node: NodeName
    id: EndpointId


class PodKey(Row, frozen=True):
    """Key of a pod among those of its identity."""

    identity: Identity
    node: NodeName
    id: EndpointId


NOBODY: Final = 0xFFFF
"""Owner number of an address that no pod has."""


def owner_number(node: NodeName, endpoint: EndpointId) -> int:
    """Return a number, 1 to NOBODY - 1, that distinguishes an address's owner from the previous
    one. This works because a node reuses an endpoint ID only after it has used all others.
    """
    return zlib.crc32(f"{node}/{endpoint}".encode()) % (NOBODY - 1) + 1


class PodAddresses(Row, frozen=True):
    """Addresses of a pod, for the nodes whose policy selects its identity.

    Writer: identity. Key: :class:`PodKey`.
    """

    ipv4: str
    ipv6: str = ""
    since: Revision = Revision(0)
    """Revision that wrote the addresses. If two pods claim an address, the later one wins."""


class PoolBinding(Row, frozen=True):
    """The CiliumPodIPPool to which a pool belongs (:mod:`~.pod_pools`)."""

    name: str
    labels: tuple[tuple[str, str], ...] = ()
    pod_selector: str | None = None
    namespace_selector: str | None = None
    is_configured: bool = False
    """ipam's settings define the same pool, so it outlives the object."""
    is_retired: bool = False
    """The object was deleted. The pool takes no new pods, and is removed with its last block."""


class Pool(Row, frozen=True):
    """Addresses from which nodes get their blocks. Writer: ipam. Key: its name."""

    cidr: str
    block_prefix: int
    """Prefix length of a node's block, such as 26."""
    reserved: tuple[str, ...] = ()
    """Subnets whose addresses a pod gets only if it requests them explicitly."""
    excluded: tuple[str, ...] = ()
    """Subnets whose addresses no pod gets."""
    further: tuple[str, ...] = ()
    """Additional networks. Each is used only after all earlier networks are full."""
    binding: PoolBinding | None = None

    @property
    def is_configured(self) -> bool:
        """Whether the pool comes from ipam's settings, and not only from an object."""
        return self.binding is None or self.binding.is_configured

    @property
    def cidrs(self) -> tuple[str, ...]:
        """All networks of the pool, in the order in which they are used."""
        return self.cidr, *self.further


class Finding(Row, frozen=True):
    """A warning about the cluster. The row is deleted when the problem is gone.

    Writer: operator. Key: ``kind/subject``, such as ``pool/default``.
    """

    text: str
    """One sentence: what is wrong, and what to do."""
    since_ns: int = 0
    """Unix time in ns at which it was found."""


FIRST_PEER_SET: Final = 1 << 31
"""In a subject's policy entries, numbers from this one up are not identities. Each names a set of
peers that share entries.
"""


EVERY_POD: Final = 254
"""Pseudo-identity, like a set's number, of the entries that apply to every local-cluster pod that
has no catch-all entry of its own in that direction.
"""


BY_NAME: Final = Identity(253)
"""Pseudo-identity of the egress entries of ``toFQDNs``; see ``PolicyEntry.names``."""
DNS_PROTOCOLS: Final = {17: 43, 6: 44}
"""Pseudo-protocols of the entries of DNS rules, for UDP and TCP; see ``PolicyEntry.names``."""
PROXY_PROTOCOL: Final = 60
"""Pseudo-protocol of the entries of HTTP and TLS rules; see ``PolicyEntry.layer7``."""


REMOTE_POD: Final = 1
"""``precedence`` of a set member that is an identity of a remote cluster's pods."""
UNKNOWN_PODS: Final = 2
"""``precedence`` of a set member that is a remote cluster's unknown-pod identity. In that
direction, all pods of that cluster that are in no set themselves are treated like this member.
"""


class PolicyKey(Row, frozen=True, cache_hash=True):
    """The packets that a policy entry matches; the key within one subject identity's shard.

    For one ``identity``, the longest match of protocol and port wins. Identity 0 means any peer. A
    number from FIRST_PEER_SET up means the members of a set (:class:`PolicyEntry`). EVERY_POD means
    the pods that have no entries of their own. See bpf/maps/policy.h.
    """

    egress: bool
    identity: Identity
    protocol: int
    """IP protocol number; 0 means any, and then ``port_bits`` is 0."""
    port: int
    """Destination port, or ICMP type; host byte order, masked to its leading ``port_bits``."""
    port_bits: int
    """Number of leading port bits that must match: 0 (any port) to 16 (exactly this port)."""

    @property
    def is_about_names(self) -> bool:
        """Whether the entry belongs to ``toFQDNs``, ``domainNames`` or a DNS rule."""
        return self.identity == BY_NAME or self.protocol in DNS_PROTOCOLS.values()

    @property
    def is_domain_names(self) -> bool:
        """Whether the entry is a list of ``domainNames``. ``port`` is then the list's number."""
        return self.protocol == DOMAIN_NAMES_PROTOCOL and not self.port_bits

    @property
    def is_proxied(self) -> bool:
        """Whether the entry belongs to HTTP or TLS rules."""
        return self.protocol == PROXY_PROTOCOL


NETWORK_MARK: Final = PolicyKey(False, Identity(251), 0, 0, 0)
"""Key that no packet has. It shows that a subject's entries isolate its Docker networks."""

NamePatterns = tuple[tuple[str, int], ...]
"""Sorted, distinct name patterns (:mod:`cilia.model.dns.patterns`), each with its policy's cookie.
"""
NO_NAMES: Final[NamePatterns] = ((".", 0),)
"""The patterns of a DNS rule that allows nothing, and only makes a pod learn from its lookups."""
DOMAIN_NAMES_PROTOCOL: Final = DNS_PROTOCOLS[17]
NAMES_SHIFT: Final = 8
"""The position of the 16 bits of ``TIER_NAMES`` in a precedence (bpf/maps/policy.h)."""


def family_port_of(bits: int, ip_version: int) -> int:
    """Return the port of the entry that may replace one with ``TIER_BY_FAMILY`` in one family."""
    return 2 * (int(bits) >> NAMES_SHIFT & 0xFFFF) + (ip_version == 6)


class PolicyEntry(Row, frozen=True):
    """The verdict on the packets of a :class:`PolicyKey`. Writer: policy."""

    deny: bool
    precedence: int
    """Decides between the entry for the peer's identity and that for any peer; 32 bits, higher
    wins. Some values turn a denial into a requirement of authentication (bpf/maps/policy.h).
    """
    cookie: int = 0
    """Cookie of the policy object that produced the entry (:func:`policy_cookie`); 0 means the
    default of the enforcement mode.
    """
    audit: bool = False
    peer_set: int = 0
    """Set that the peer is a member of; 0 means none.

    A member uses the entries that have the set's number as their identity. This entry then gives no
    verdict, and is the peer's only entry in its direction. Pods of remote clusters have only such
    membership entries, marked with REMOTE_POD or UNKNOWN_PODS.
    """
    names: NamePatterns = ()
    """Names that an egress entry allows. No packet has the key of such an entry, so an agent that
    ignores this field allows nothing more. Deny entries win over both kinds:

    - Under the identity BY_NAME, it allows flows to external addresses that the pod has learnt for
      these names. Every entry that matches the protocol and port counts, not only the longest.
    - Under one of DNS_PROTOCOLS and a single port, it allows flows to the peer, and queries for
      these names. The peer's entry and that for any peer both count. The pod learns from the
      answers. If an ordinary entry allows the flow too, all names may be queried.
    """
    layer7: Layer7 | None = None
    """Rules under which Envoy forwards TCP connections. The key has PROXY_PROTOCOL, so an agent
    that ignores this field allows nothing more.

    If another entry's rule allows the flow too, Envoy also forwards unmatched requests. The peer's
    longest match counts, or else that for any peer, so an entry contains all rules that overlap it.
    ``deny`` requires authentication, and ``audit`` makes that an audit. ``audit`` alone means that
    an audited deny rule matches.
    """
    source: bytes = b""
    """Unmerged rules of the shared form (:mod:`~.shared_rules`), or a host version's digest."""


class PolicyObject(Row, frozen=True):
    """A policy as its user wrote it. Writer: policy. Key: :func:`policy_object_key`."""

    kind: str
    namespace: str
    name: str
    document: str
    """The object as JSON, as it was accepted."""
    author: str = ""
    applied_ns: int = 0
    """Unix time in ns."""
    traceparent: str = ""
    """W3C trace context of the request that applied it."""
    owner: str = ""
    """Owner that syncs the policy from its files (``policy.sync``); empty if applied directly."""
    file: str = ""
    """The owner's file that contains the policy."""
    prefixes: tuple[str, ...] = ()
    """Prefixes in the policy that need an identity, such as ``10.0.0.0/8``."""
    generation: int = 0
    """Number of the object's version. Only the kinds of gateways have it, and a creation time."""
    created_seconds: int = 0
    claims: tuple[tuple[str, int], ...] = ()
    """The hosts of an Ingress, each with the Unix time in ns since which its namespace names it."""


def policy_object_key(kind: str, namespace: str, name: str) -> str:
    """Return ``<kind>/<namespace>/<name>``; the namespace is empty for clusterwide objects."""
    return f"{kind}/{namespace}/{name}"


def policy_name(object_key: str) -> str:
    """Return a policy's display name: ``namespace/name``, or just the name if clusterwide."""
    if is_network_key(object_key):
        return f"Docker network {object_key.rpartition('/')[2]}"
    return object_key.partition("/")[2].removeprefix("/") or object_key


def is_policy_called(object_key: str, name: str) -> bool:
    """Return True if ``name`` is the policy's key, optionally without kind and ``default/``."""
    short = policy_name(object_key)
    return name in (object_key, short, short.removeprefix("default/"), object_key.partition("/")[2])


def policy_cookie(object_key: str) -> int:
    """Return the non-zero 32-bit cookie that identifies a policy in map entries and events."""
    return zlib.crc32(object_key.encode()) or 1


ONE_SHARD: Final = "all"


class Readers(Enum):
    """The agents that may read a table. Components and users may read every table."""

    NO_AGENT = "nothing"
    ALL_AGENTS = "all shards"
    OWN_NODE = "its node's shard"


@dataclass(frozen=True)
class Table(Generic[K, V]):
    """Description of a shared table.

    Attributes:
        name: The table's token in subjects.
        owner: The component that writes the table.
        key, row: Types of the keys and rows, for typed decoding.
        shard: Returns a key's shard, a NATS token. Agents receive only shards they subscribe to.
    """

    name: str
    owner: str
    key: type[K]
    row: type[V]
    shard: Callable[[K], str] = lambda _: ONE_SHARD
    readers: Readers = Readers.NO_AGENT


NODES: Final = Table[NodeName, Node]("nodes", "ipam", str, Node, readers=Readers.ALL_AGENTS)  # type: ignore[arg-type]
STALE_NODES: Final = Table[NodeName, Staleness]("stale", "ipam", str, Staleness)  # type: ignore[arg-type]
"""Stale nodes. This is a separate table, because agents must not depend on it."""
POOLS: Final = Table("pools", "ipam", str, Pool, readers=Readers.ALL_AGENTS)
FINDINGS: Final = Table("findings", "operator", str, Finding)
IDENTITIES: Final = Table[Identity, IdentityRow]("identities", "identity", int, IdentityRow, lambda key: str(key % 64))  # type: ignore[arg-type]
"""Security identities, in 64 shards."""
PREFIXES: Final = Table("prefixes", "identity", str, PrefixRow, readers=Readers.ALL_AGENTS)
ENDPOINTS: Final = Table("endpoints", "identity", EndpointKey, Endpoint, lambda key: key.node, Readers.OWN_NODE)
"""Endpoints, one shard per node. An agent subscribes to its shard to compare it with its pods."""
ADDRESSES: Final = Table(
    "addresses", "identity", PodKey, PodAddresses, lambda key: str(key.identity), Readers.ALL_AGENTS
)
"""Pod addresses, one shard per identity. An agent subscribes to those that its policy selects."""
POLICIES: Final = Table("policies", "policy", str, PolicyObject)


class SubjectKey(Row, frozen=True, cache_hash=True):
    """Key of one policy entry in the cluster: the subject's identity and the entry's key."""

    subject: Identity
    key: PolicyKey


RESOLVED: Final = Table("resolved", "policy", SubjectKey, PolicyEntry, lambda key: str(key.subject), Readers.ALL_AGENTS)
"""Resolved policy, one shard per subject identity. An agent subscribes to the identities of its
local pods.
"""
