"""Reserved identities and ranges, numbered as in Cilium (pkg/identity/numericidentity.go)."""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from cilia.contracts.ids import Identity


class Reserved(IntEnum):
    """Identities that exist without being allocated; the label of each is ``reserved:<name>``."""

    UNKNOWN = 0
    HOST = 1
    WORLD = 2
    UNMANAGED = 3
    HEALTH = 4
    INIT = 5
    REMOTE_NODE = 6
    KUBE_APISERVER = 7
    INGRESS = 8
    WORLD_IPV4 = 9
    WORLD_IPV6 = 10
    POD = 255
    """Pod of the cluster that no policy of its peer's node tells from others; a number of ours."""

    @property
    def label(self) -> str:
        """The label that selects it, such as ``reserved:remote-node``."""
        return f"reserved:{self.name.lower().replace('_', '-')}"


FIRST_ALLOCATED: Final = 256
_RESERVED_PODS: Final = frozenset(map(int, (Reserved.INIT, Reserved.HEALTH, Reserved.POD)))

PREFIX_SCOPE: Final = 1 << 24
"""Bit in the identities of prefixes outside of the cluster; VXLAN carries 24 bits, so they never
travel.
"""


def prefix_range() -> range:
    """Return the identities that prefixes may be given."""
    return range(PREFIX_SCOPE + 1, 2 * PREFIX_SCOPE)


NODE_SCOPE: Final = 2 << 24
"""Bit in the identities of nodes with labels; in tunnels each is just a remote node."""


def node_range() -> range:
    """Return the identities that label sets of nodes may be given."""
    return range(NODE_SCOPE + 1, NODE_SCOPE + PREFIX_SCOPE)


PROVISIONAL_SCOPE: Final = 3 << 24
"""First of the identities that stand for prefixes while a policy is only tried; no node sees one.
"""


TUNNEL_BITS: Final = 24
"""Bits of the identity of a pod: those of VXLAN's key."""
CLUSTER_ID_BITS: Final = range(2, 13)


class Numbering(Struct, frozen=True):
    """A cluster's part of the identities of pods: its id stands in the upper bits of the 24."""

    cluster_id: int = 0
    """0: it is part of no mesh."""
    cluster_id_bits: int = 8
    """One of CLUSTER_ID_BITS, the same in all clusters of a mesh."""

    @property
    def shift(self) -> int:
        """Bits of the local number."""
        return TUNNEL_BITS - self.cluster_id_bits

    @property
    def numbers(self) -> range:
        """Identities that it may allocate."""
        return range((self.cluster_id << self.shift) + FIRST_ALLOCATED, self.cluster_id + 1 << self.shift)

    @property
    def unknown_pod(self) -> Identity:
        """Identity, in other clusters, of those of its pods that are not known or told apart."""
        return Identity(self.cluster_id << self.shift | Reserved.POD)

    def unknown_pod_of(self, identity: Identity) -> Identity | None:
        """Return the unknown pod of the remote cluster whose number an identity is, if it is."""
        cluster_id = identity >> self.shift
        if not self.cluster_id or cluster_id in (0, self.cluster_id) or identity >= PREFIX_SCOPE:
            return None
        return Identity(cluster_id << self.shift | Reserved.POD)


def is_remote_node(identity: Identity) -> bool:
    """Tell whether an identity is another node's: of its labels, or the one of all nodes."""
    # as plain numbers: a range looks for a member of an enum by walking
    return int(identity) == Reserved.REMOTE_NODE or int(identity) in node_range()


def is_pod(identity: Identity) -> bool:
    """Tell whether only pods have an identity."""
    return FIRST_ALLOCATED <= identity < PREFIX_SCOPE or int(identity) in _RESERVED_PODS


def is_any_pod(identity: Identity) -> bool:
    """Tell whether what policy says of every pod holds for an identity: for those of pods that have
    a namespace, known or not. The data plane asks the same (bpf/lib/policy.h).
    """
    return FIRST_ALLOCATED <= identity < PREFIX_SCOPE or int(identity) == Reserved.POD


def is_reserved(identity: Identity) -> bool:
    """Tell whether the identity exists without allocation."""
    return identity < FIRST_ALLOCATED
