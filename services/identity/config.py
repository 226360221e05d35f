"""Settings of the identity service."""

from cilia.contracts.identities import Numbering
from cilia.owner.config import OwnerConfig


class Config(OwnerConfig, frozen=True, kw_only=True):
    """Settings of the identity service, beside those of every owner."""

    cluster_id: int = 0
    """Number of the cluster in a mesh, the upper bits of its identities; 0: it is part of none."""
    cluster_id_bits: int = 8
    """Bits of an identity's 24 that hold the cluster's id, 2 to 12; the same in all of a mesh."""
    former_cluster_id: int = 0
    """Id that the cluster has had until now, if it is to get another."""
    former_cluster_id_bits: int = 8
    """Bits that its id has had until now, likewise."""
    renumber_seconds: float = 3.0
    """Time between rounds in which pods are moved from identities of a former range."""
    identities: str = ""
    """``first-last`` to allocate only a part of the cluster's range."""
    labels: tuple[str, ...] = ()
    """Rules on which labels count for an identity, beside the defaults: ``[!][source:]regex``."""
    gc_seconds: float = 300.0
    """Time between rounds of garbage collection; the third deletes what it finds unused."""
    gc_per_second: float = 100.0
    """Transactions of garbage collection in a second, at most."""
    concurrency: int = 512

    def __post_init__(self) -> None:
        OwnerConfig.__post_init__(self)
        self.require_positive("gc_seconds", "gc_per_second", "renumber_seconds")

    @property
    def numbering(self) -> Numbering:
        """Numbering that the cluster is to have."""
        return Numbering(self.cluster_id, self.cluster_id_bits)

    @property
    def former_numbering(self) -> Numbering:
        """Numbering that may be replaced by it."""
        return Numbering(self.former_cluster_id, self.former_cluster_id_bits)
