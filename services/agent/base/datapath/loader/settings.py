"""The agent's ``maps.*`` settings, and the choices of other settings that the loader reads."""

from enum import StrEnum

from msgspec import Struct

from cilia.abi.enums import TableLimit
from services.agent.base.validation import MAX_MAP_ENTRIES, check_range, refuse


class Dispatch(StrEnum):
    """How native routing carries an external client's packets to a backend on another node."""

    OPTION = "option"
    """Packets take the same path as those between pods, and some have an IP option."""
    TUNNEL = "tunnel"
    """Packets are tunnelled in VXLAN, so that routers see no IP option."""


class SocketScope(StrEnum):
    """Sockets whose connections to Services are load-balanced by cgroup hooks."""

    OFF = "off"
    """No sockets, so the node's own processes cannot reach Services."""
    NODE = "node"
    """The sockets of the node's own processes."""
    PODS = "pods"
    """The sockets of the node and of its pods."""


class DnsDenial(StrEnum):
    """Response to a DNS query that policy denies."""

    NXDOMAIN = "nxdomain"
    """The name does not exist. All resolvers then try the rest of their search list."""
    REFUSED = "refused"
    """The query is refused, as in Cilium. musl then gives up its search list."""


class MapSizes(Struct, frozen=True, kw_only=True):
    """Capacities of the BPF maps."""

    memory_share: float = 0.0025
    """Fraction of the node's memory for both conntrack tables and the NAT map together, 0 to 0.5.
    It determines the size of each of them that has no explicit size.
    """
    least_entries: int = 131072
    """Minimum number of entries in a map that is sized by ``maps.memory_share``."""
    most_entries: int = 1 << 24
    """Maximum number of entries in a map that is sized by ``maps.memory_share``, up to
    16,777,216.
    """
    conntrack: int = 0
    """Number of entries in the conntrack table of each address family, up to 16,777,216. If 0,
    ``maps.memory_share`` determines the size, but without ``pool6`` a new IPv6 table has at most
    8,192 entries.
    """
    nat: int = 0
    """Number of entries in the NAT map. A masqueraded flow takes two. If 0, ``maps.memory_share``
    determines the size.
    """
    external: int = 131072
    """Maximum number of tracked flows from outside clients to Services. Their memory is allocated
    on demand.
    """
    flow_share: float = 0.5
    """Conntrack quota of one endpoint, as a fraction of the table's free entries, above 0 and up to
    1. Inbound and outbound flows have separate quotas.
    """
    endpoints: int = 0
    """Number of entries in the map of local pods. Each pod address takes one. If 0, the map has
    4,096 entries.
    """
    ipcache: int = 0
    """Number of entries in the ipcache, which maps addresses and prefixes to identities. If 0, the
    map has 512,000 entries.
    """
    policy: int = 0
    """Number of entries in the policy map, which all pods of the node share. If 0, the map has
    262,144 entries.
    """
    non_masquerade: int = 0
    """Number of entries in the map of destination networks that are not masqueraded. If 0, the map
    has 512,000 entries.
    """
    egress_rules: int = 0
    """Number of entries in the map of egress gateway rules. A selected pod takes one for each CIDR
    of its policies. If 0, the map has 512,000 entries.
    """

    def __post_init__(self) -> None:
        if not 0 <= self.memory_share <= 0.5:
            refuse("maps.memory_share", self.memory_share, "must be a fraction of the memory, 0 to 0.5")
        if not 0 < self.flow_share <= 1:
            refuse("maps.flow_share", self.flow_share, "must be a fraction of the free entries, above 0 and up to 1")
        for name in ("nat", "endpoints", "ipcache", "policy", "non_masquerade", "egress_rules"):
            check_range(f"maps.{name}", getattr(self, name), 0, MAX_MAP_ENTRIES, "entries")
        for name in ("conntrack", "most_entries"):
            check_range(f"maps.{name}", getattr(self, name), 0, TableLimit.MAX_SLOTS, "entries")
        check_range("maps.external", self.external, 1, MAX_MAP_ENTRIES // 2, "flows")
        if not 0 < self.least_entries <= self.most_entries:
            refuse("maps.least_entries", self.least_entries, f"must be 1 to most_entries ({self.most_entries})")
