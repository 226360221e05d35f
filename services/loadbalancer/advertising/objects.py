"""Computes what one node announces, from the L2 policies and BGP objects for it. No I/O."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from cilia.contracts.announcement_objects import (
    Advertisement,
    AdvertisementSpec,
    AdvertisementType,
    AnnouncementSpec,
    ClusterConfigSpec,
    InstanceOverride,
    L2PolicySpec,
    OverrideSpec,
    PeerConfigSpec,
)
from cilia.contracts.announcements import BGP_CLASS, Announcements, Export, Peering, ServiceChoice, selects
from cilia.contracts.tables import Node
from cilia.runtime.net.spans import Span, family_of

S = TypeVar("S", bound=AnnouncementSpec)


class LabelledPool(NamedTuple):
    """A CiliumPodIPPool, as advertisements see it."""

    labels: dict[str, str]
    spans: tuple[Span, ...]


class NodeAnnouncements(NamedTuple):
    """A node's row, with the keys of the objects that apply to the node."""

    row: Announcements = Announcements()
    matches: tuple[str, ...] = ()
    conflicts: tuple[str, ...] = ()


class Objects:
    """A snapshot of the announcement objects. Each kind is sorted by name."""

    def __init__(self, specs: Mapping[str, AnnouncementSpec], pod_pools: tuple[LabelledPool, ...] = ()) -> None:
        def of_kind(kind: type[S]) -> dict[str, S]:
            return {spec.name: spec for _, spec in sorted(specs.items()) if isinstance(spec, kind)}

        self.l2_policies = of_kind(L2PolicySpec)
        self.cluster_configs = of_kind(ClusterConfigSpec)
        self.peer_configs = of_kind(PeerConfigSpec)
        self.advertisements = of_kind(AdvertisementSpec)
        self.overrides = of_kind(OverrideSpec)
        self._pod_pools = pod_pools
        self.selected = {
            name: [
                (family, advertisement)
                for family, selector in config.advertisements
                for advertisement in self.advertisements.values()
                if selects(selector, advertisement.labels)
            ]
            for name, config in self.peer_configs.items()
        }
        """Name of a peer config -> its advertisements, each with an IP family."""

    def resolve(self, node: Node, labels: dict[str, str] | None) -> NodeAnnouncements:
        """Return what a node announces. Of several cluster configs, the first by name applies."""
        selecting: list[L2PolicySpec | ClusterConfigSpec] = [*self.l2_policies.values(), *self.cluster_configs.values()]
        if labels is None and any(each.node_selector for each in selecting):
            return NodeAnnouncements(Announcements(unknown="the labels of the Kubernetes Node are not known yet"))
        matches = [each for each in selecting if selects(each.node_selector, labels or {})]
        configs = [each for each in matches if isinstance(each, ClusterConfigSpec)]
        override = self.overrides.get(node.in_kubernetes or node.name)
        peerings = tuple(self._peerings(configs[0], node, override)) if configs else ()
        exports = (
            export
            for name in sorted({each.peer_config for each in peerings} - {""})
            for family, advertisement in self.selected[name]
            for entry in advertisement.entries
            if (export := self._export(Export(name, family, entry.attributes), entry, node))
        )
        rules = tuple(each.rule for each in matches if isinstance(each, L2PolicySpec))
        keys = tuple(each.key for each in matches)
        draining, is_leaving = node.draining and bool(peerings), node.draining or node.is_cordoned
        return NodeAnnouncements(
            Announcements(rules, peerings, tuple(exports), draining=draining, is_leaving=is_leaving),
            (*keys, override.key) if override and _override_applies(override, peerings) else keys,
            tuple(each.key for each in configs[1:]),
        )

    def _peerings(self, config: ClusterConfigSpec, node: Node, override: OverrideSpec | None) -> Iterator[Peering]:
        for peering in config.peerings:
            peer_config = self.peer_configs.get(peering.peer_config)
            if peering.peer_config and not peer_config:
                continue  # the missing object may require a password
            own = (override.instances if override else {}).get(peering.instance, InstanceOverride())
            address, port = own.peers.get(peering.name, ("", 0))
            yield replace(
                peering,
                local_asn=own.local_asn or peering.local_asn,
                local_port=port or own.local_port or peering.local_port,
                local_address=address,
                router_id=own.router_id or node.ipv4,
                options=peer_config.options if peer_config else peering.options,
            )

    def _export(self, export: Export, entry: Advertisement, node: Node) -> Export | None:
        if entry.type is AdvertisementType.INTERFACE:
            return replace(export, interface=entry.interface)
        if entry.type is not AdvertisementType.SERVICE:
            blocks = (block for block in node.pod_cidrs if family_of(block) == export.family)
            networks = tuple(block for block in blocks if self._selects_block(entry, block))
            return replace(export, networks=networks) if networks else None
        if entry.selector is None:
            return None
        kinds = (each in entry.addresses for each in ("LoadBalancerIP", "ExternalIP", "ClusterIP"))
        return replace(
            export,
            services=ServiceChoice(BGP_CLASS, entry.selector, *kinds),
            aggregation=entry.aggregation_ipv4 if export.family == 4 else entry.aggregation_ipv6,
        )

    def _selects_block(self, entry: Advertisement, block: str) -> bool:
        pools = [pool for pool in self._pod_pools if any(map(Span.of(block).overlaps, pool.spans))]
        if entry.type is AdvertisementType.POD_CIDR:
            return not pools
        return entry.selector is not None and any(selects(entry.selector, pool.labels) for pool in pools)


def _override_applies(override: OverrideSpec, peerings: tuple[Peering, ...]) -> bool:
    """Return True if the node has every instance and peer that the override names."""
    known = {(each.instance, name) for each in peerings for name in ("", each.name)}
    return all((name, peer) in known for name, own in override.instances.items() for peer in ("", *own.peers))
