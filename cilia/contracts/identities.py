"""Reserved identities and ranges, numbered as in Cilium (pkg/identity/numericidentity.go)."""

from enum import IntEnum
from functools import cached_property
from typing import Final

from msgspec import Struct

from cilia.contracts.ids import Identity


class Reserved(IntEnum):
    """Identities that need no allocation. Each has the label ``reserved:<name>``."""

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
    """Any pod of the cluster whose real identity a node does not need, because no policy on that
    node selects it. Cilium has no such identity.
    """

    @cached_property
    def label(self) -> str:
        """The label that selects this identity, such as ``reserved:remote-node``."""
        return f"reserved:{self.name.lower().replace('_', '-')}"


FIRST_ALLOCATED: Final = 256
_RESERVED_PODS: Final = frozenset(map(int, (Reserved.INIT, Reserved.HEALTH, Reserved.POD)))

PREFIX_SCOPE: Final = 1 << 24
"""Scope bit of the identities of external prefixes. These identities are never sent in the tunnel,
because VXLAN carries only 24 bits.
"""


def prefix_range() -> range:
    """Return the range from which identities of prefixes are allocated."""
    return range(PREFIX_SCOPE + 1, 2 * PREFIX_SCOPE)


NODE_SCOPE: Final = 2 << 24
"""Scope bit of the identities of labelled nodes. The tunnel carries them as ``remote-node``."""


def node_range() -> range:
    """Return the range from which identities of node label sets are allocated."""
    return range(NODE_SCOPE + 1, NODE_SCOPE + PREFIX_SCOPE)


PROVISIONAL_SCOPE: Final = 3 << 24
"""First of the temporary identities that prefixes get during a dry run. Nodes never see them."""


HOST_SCOPE: Final = 4 << 24
"""Scope of the identities of a pod's own node with more labels than ``reserved:host``. Only the
policy lookup uses them; flow events and conntrack entries have ``host``.
"""


def host_range() -> range:
    """Return the range from which identities of a pod's own node are allocated."""
    return range(HOST_SCOPE + 1, HOST_SCOPE + PREFIX_SCOPE)


TUNNEL_BITS: Final = 24
"""Width of a pod's identity, which is the width of the VXLAN VNI."""
CLUSTER_ID_BITS: Final = range(2, 13)


class Numbering(Struct, frozen=True):
    """A cluster's range of pod identities. The upper bits of each identity are the cluster ID."""

    cluster_id: int = 0
    """ID of the cluster in its mesh; 0 if the cluster is not part of a mesh."""
    cluster_id_bits: int = 8
    """Width of the cluster ID: one of CLUSTER_ID_BITS, and equal in all clusters of a mesh."""

    @property
    def shift(self) -> int:
        """Width of the cluster-local part of an identity, in bits."""
        return TUNNEL_BITS - self.cluster_id_bits

    @property
    def numbers(self) -> range:
        """The identities that this cluster may allocate."""
        return range((self.cluster_id << self.shift) + FIRST_ALLOCATED, self.cluster_id + 1 << self.shift)

    @property
    def unknown_pod(self) -> Identity:
        """The identity that other clusters use for a pod of this cluster if they do not know the
        pod, or if their policies do not select it.
        """
        return Identity(self.cluster_id << self.shift | Reserved.POD)

    def unknown_pod_of(self, identity: Identity) -> Identity | None:
        """Return the ``unknown_pod`` of an identity's remote cluster; None if it is not remote."""
        cluster_id = identity >> self.shift
        if not self.cluster_id or cluster_id in (0, self.cluster_id) or identity >= PREFIX_SCOPE:
            return None
        return Identity(cluster_id << self.shift | Reserved.POD)


def is_remote_node(identity: Identity) -> bool:
    """Return True for ``remote-node`` and for the identity of another node's labels."""
    return NODE_SCOPE < identity < NODE_SCOPE + PREFIX_SCOPE or int(identity) == Reserved.REMOTE_NODE


def is_own_node(identity: int) -> bool:
    """Return True for ``host`` and for the identities of a pod's own node with more labels."""
    return identity == Reserved.HOST or HOST_SCOPE < identity < HOST_SCOPE + PREFIX_SCOPE


def is_pod(identity: Identity) -> bool:
    """Return True if only pods can have this identity."""
    return FIRST_ALLOCATED <= identity < PREFIX_SCOPE or int(identity) in _RESERVED_PODS


def is_any_pod(identity: Identity) -> bool:
    """Return True if policy entries for every pod apply to this identity.

    They apply to known and unknown pods that have a namespace. The data plane makes the same check
    (bpf/lib/lookup/policy.h).
    """
    return FIRST_ALLOCATED <= identity < PREFIX_SCOPE or int(identity) == Reserved.POD


def is_reserved(identity: Identity) -> bool:
    """Return True if the identity is reserved, and so needs no allocation."""
    return identity < FIRST_ALLOCATED
