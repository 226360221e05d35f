"""Cilium's L2 announcement and BGP objects, parsed and validated. All are cluster-wide."""

from enum import StrEnum
from typing import ClassVar

from cilia.contracts.announcements import Attributes, L2Rule, Peering, PeerOptions
from cilia.contracts.messages import Message
from cilia.contracts.specs import Spec


class L2PolicySpec(Spec, frozen=True, kw_only=True):
    """A parsed CiliumL2AnnouncementPolicy: which nodes announce which Service addresses."""

    kind: ClassVar[str] = "CiliumL2AnnouncementPolicy"
    node_selector: str = ""
    rule: L2Rule


class ClusterConfigSpec(Spec, frozen=True, kw_only=True):
    """``CiliumBGPClusterConfig``: the peers of the selected nodes."""

    kind: ClassVar[str] = "CiliumBGPClusterConfig"
    node_selector: str = ""
    peerings: tuple[Peering, ...] = ()
    """The peers of all instances, without options and overrides."""


class PeerConfigSpec(Spec, frozen=True, kw_only=True):
    """A parsed CiliumBGPPeerConfig: session settings and advertisements that peers share."""

    kind: ClassVar[str] = "CiliumBGPPeerConfig"
    options: PeerOptions = PeerOptions()
    advertisements: tuple[tuple[int, str], ...] = ()
    """An IP family, and the selector of the CiliumBGPAdvertisements for it."""


class AdvertisementType(StrEnum):
    """Source of advertised routes."""

    POD_CIDR = "PodCIDR"
    POD_POOL = "CiliumPodIPPool"
    SERVICE = "Service"
    INTERFACE = "Interface"


class Advertisement(Message, frozen=True, omit_defaults=True):
    """One entry of a CiliumBGPAdvertisement."""

    type: AdvertisementType
    selector: str | None = None
    """Selector of Services or pools. None selects nothing, and an empty selector selects all."""
    addresses: tuple[str, ...] = ()
    """Kinds of Service address to advertise: ``LoadBalancerIP``, ``ExternalIP`` or
    ``ClusterIP``.
    """
    aggregation_ipv4: int | None = None
    aggregation_ipv6: int | None = None
    interface: str = ""
    attributes: Attributes = Attributes()


class AdvertisementSpec(Spec, frozen=True, kw_only=True):
    """A parsed CiliumBGPAdvertisement: the routes to advertise, with their attributes."""

    kind: ClassVar[str] = "CiliumBGPAdvertisement"
    labels: dict[str, str] = {}
    entries: tuple[Advertisement, ...] = ()

    @property
    def lists_cluster_ips(self) -> bool:
        """Whether an entry advertises ClusterIPs."""
        return any("ClusterIP" in each.addresses for each in self.entries)


class InstanceOverride(Message, frozen=True, omit_defaults=True):
    """A node's own values for one BGP instance. Empty values override nothing."""

    router_id: str = ""
    local_asn: int = 0
    local_port: int = 0
    peers: dict[str, tuple[str, int]] = {}
    """Name of a peer -> local address and local port."""


class OverrideSpec(Spec, frozen=True, kw_only=True):
    """A parsed CiliumBGPNodeConfigOverride. It applies to the node that has the same name."""

    kind: ClassVar[str] = "CiliumBGPNodeConfigOverride"
    instances: dict[str, InstanceOverride] = {}


AnnouncementSpec = L2PolicySpec | ClusterConfigSpec | PeerConfigSpec | AdvertisementSpec | OverrideSpec
ANNOUNCEMENT_KINDS = tuple(
    each.kind for each in (L2PolicySpec, ClusterConfigSpec, PeerConfigSpec, AdvertisementSpec, OverrideSpec)
)
