"""CiliumPodIPPool objects, and the annotations by which a pod chooses a pool.

The loadbalancer component stores the objects. The ipam component reads them from etcd, and keeps
one row of the table ``pools`` for each IP family of an object.
"""

from collections.abc import Mapping
from typing import ClassVar, Final, Self

from cilia.contracts.specs import Spec
from cilia.contracts.tables import Pool, Row

IP_POOL: Final = "ipam.cilium.io/ip-pool"
FAMILY_POOLS: Final = {4: "ipam.cilium.io/ipv4-pool", 6: "ipam.cilium.io/ipv6-pool"}
REQUIRE_MATCH: Final = "ipam.cilium.io/require-pool-match"
ANNOTATIONS: Final = (IP_POOL, *FAMILY_POOLS.values(), REQUIRE_MATCH)
MAX_NAME_LENGTH: Final = 253
SUBNET_PREFIX: Final = "docker_"
"""Starts the name of the pool of a Docker network's subnet. No object can have such a name."""


class PodPoolSpec(Spec, frozen=True, kw_only=True):
    """A parsed ``cilium.io/v2alpha1`` CiliumPodIPPool: networks for pod addresses."""

    kind: ClassVar[str] = "CiliumPodIPPool"
    families: tuple[Pool, ...]
    """The networks and the block size of each IP family."""
    labels: dict[str, str] = {}
    pod_selector: str | None = None
    """None if the object has no ``podSelector``; an empty selector matches all pods."""
    namespace_selector: str | None = None
    idle_fields: tuple[str, ...] = ()
    """Fields that are set and have no effect in Cilia."""

    @property
    def cidrs(self) -> tuple[str, ...]:
        """The networks of both IP families."""
        return tuple(cidr for family in self.families for cidr in family.cidrs)


class PoolChoice(Row, frozen=True):
    """The pools that the annotations of a pod or a namespace name; empty if they name none."""

    ipv4: str = ""
    ipv6: str = ""
    requires_match: bool = False
    """A pod that names no pool gets no address unless a pool's selectors match it."""

    @classmethod
    def read(cls, annotations: Mapping[str, str]) -> Self:
        """Read the annotations. An overlong name is cut to a length that is still invalid."""
        names = (annotations.get(key) or annotations.get(IP_POOL, "") for key in FAMILY_POOLS.values())
        ipv4, ipv6 = (name[: MAX_NAME_LENGTH + 1] for name in names)
        return cls(ipv4, ipv6, annotations.get(REQUIRE_MATCH) == "true")

    def over(self, other: "PoolChoice") -> "PoolChoice":
        """Combine a pod's choice with its namespace's, which has lower precedence."""
        if self == NO_CHOICE:
            return other
        return PoolChoice(self.ipv4 or other.ipv4, self.ipv6 or other.ipv6, self.requires_match or other.requires_match)


NO_CHOICE: Final = PoolChoice()
