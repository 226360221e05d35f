"""Input events of the policy engine: changes to policies, identities, endpoints, Services and the
enforcement mode.
"""

from dataclasses import dataclass

from cilia.contracts.ids import Identity
from cilia.contracts.inspection import ClusterNetworks
from cilia.contracts.labels import Labels
from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Clusters, Policy
from cilia.model.policy.engine.selectors import ContainerPort


@dataclass(frozen=True, slots=True)
class PolicyPut:
    """A policy was written."""

    policy: Policy


@dataclass(frozen=True, slots=True)
class PolicyRemoved:
    """A policy was deleted. An unknown key is ignored."""

    key: str


@dataclass(frozen=True, slots=True)
class IdentityPut:
    """An identity was added or changed. An identity with a ``cidr:`` label represents that
    prefix.
    """

    identity: Identity
    labels: Labels


@dataclass(frozen=True, slots=True)
class IdentityRemoved:
    """An identity was deleted. An unknown identity is ignored."""

    identity: Identity


@dataclass(frozen=True, slots=True)
class EndpointsChanged:
    """Pods of an identity were added, changed or removed. This may arrive before the identity.

    Attributes:
        added: Addresses that are new to the identity.
        ports: All named ports of the identity's pods.
        removed: Addresses that no pod of the identity has any more.
        probes: The ports of all their probes (:mod:`~.probes`).
    """

    identity: Identity
    added: frozenset[str]
    ports: frozenset[ContainerPort]
    removed: frozenset[str] = frozenset()
    probes: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class ServiceChanged:
    """A Service or an EndpointSlice was written, or was deleted (``part`` is None)."""

    key: str
    part: ServicePart | None


@dataclass(frozen=True, slots=True)
class ModeSet:
    """The enforcement mode changed. With ``audit``, all denied traffic is forwarded and
    reported.
    """

    mode: Mode
    audit: bool = False
    peer_clusters: Clusters = Clusters.LOCAL
    """The clusters that a selector covers if it names no cluster."""


@dataclass(frozen=True, slots=True)
class HostVersionPut:
    """A host version was added, or was removed (no policies).

    All ``specs`` of the policies apply to it, whatever their subject (:mod:`.hosts`).
    """

    number: Identity
    policies: tuple[Policy, ...] = ()
    audit: bool = False
    digest: bytes = b""


@dataclass(frozen=True, slots=True)
class NetworksChanged:
    """A pool or a remote cluster was written, or was deleted (``networks`` is None)."""

    key: str
    networks: ClusterNetworks | None


Event = (
    HostVersionPut
    | NetworksChanged
    | PolicyPut
    | PolicyRemoved
    | IdentityPut
    | IdentityRemoved
    | EndpointsChanged
    | ServiceChanged
    | ModeSet
)
