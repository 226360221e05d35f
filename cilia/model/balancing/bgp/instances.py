"""Parses CiliumBGPClusterConfig and CiliumBGPNodeConfigOverride, which list BGP instances."""

from ipaddress import IPv4Address
from typing import Final

from msgspec.structs import replace

from cilia.contracts.announcement_objects import ClusterConfigSpec, InstanceOverride, OverrideSpec, PeerConfigSpec
from cilia.contracts.announcements import Peering
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import PORT, UINT32, choice, closed_spec, items, named, open_object
from cilia.model.balancing.bgp.values import (
    ALL_32_BITS,
    FAMILIES,
    read_asn,
    read_family,
    read_name,
    read_session_address,
)
from cilia.model.balancing.fields import limit, read_port, read_selector_text, read_spec, read_subdomain, refuse_repeats
from cilia.model.policy.language.schemas.selectors import ADDRESS, SELECTOR

MAX_INSTANCES: Final = 16
"""Maximum number of BGP instances in a CiliumBGPClusterConfig."""
MAX_PEERS: Final = 64
"""Maximum number of peers of a BGP instance."""


def read_cluster_config(body: Mapping, name: str, _namespace: str) -> ClusterConfigSpec:
    """Read a CiliumBGPClusterConfig."""
    spec = read_spec(body, "nodeSelector", "bgpInstances")
    if not _read_names(spec, "bgpInstances", MAX_INSTANCES):
        spec.require("bgpInstances").refuse("needs an instance")
    return ClusterConfigSpec(
        name=name,
        node_selector=spec.read("nodeSelector", read_selector_text, ""),
        peerings=tuple(peer for peers in spec.each("bgpInstances", _read_instance) for peer in peers),
    )


def read_override(body: Mapping, name: str, _namespace: str) -> OverrideSpec:
    """Read a CiliumBGPNodeConfigOverride."""
    spec = read_spec(body, "bgpInstances")
    names = _read_names(spec, "bgpInstances", MAX_INSTANCES)
    return OverrideSpec(name=name, instances=dict(zip(names, spec.each("bgpInstances", _read_override), strict=True)))


def _read_names(body: Mapping, key: str, max_count: int) -> tuple[str, ...]:
    limit(body, key, max_count)
    names = body.each(key, lambda at: read_name(at.mapping().require("name")))
    refuse_repeats(body, key, "name", names)
    return names


def _read_instance(at: Field) -> tuple[Peering, ...]:
    body = at.mapping().only("name", "localASN", "localPort", "peers")
    _read_names(body, "peers", MAX_PEERS)
    asn, port = body.read("localASN", read_asn, 0), body.read("localPort", read_port, 0)
    common = Peering(body.require("name").text(), "", asn, 0, local_port=port)
    peers = body.each("peers", lambda peer: _read_peer(peer, common))
    refuse_repeats(body, "peers", "peerAddress", (each.address or each.gateway_family for each in peers))
    return peers


def _read_peer(at: Field, common: Peering) -> Peering:
    body = at.mapping().only("name", "peerAddress", "peerASN", "peerConfigRef", "autoDiscovery")
    if "peerAddress" not in body and "autoDiscovery" not in body:
        at.refuse("needs peerAddress or autoDiscovery")
    return replace(
        common,
        name=body.require("name").text(),
        peer_asn=body.read("peerASN", lambda asn: asn.integer(0, ALL_32_BITS), 0),
        address=body.read("peerAddress", read_session_address, ""),
        gateway_family=body.read("autoDiscovery", _read_discovery, 0),
        peer_config=body.read("peerConfigRef", _read_reference, ""),
    )


def _read_discovery(at: Field) -> int:
    body = at.mapping().only("mode", "defaultGateway")
    body.require("mode").one_of(("DefaultGateway",))
    return read_family(body.require("defaultGateway").mapping().only("addressFamily").require("addressFamily"))


def _read_reference(at: Field) -> str:
    body = at.mapping().only("name", "group", "kind")  # v2alpha1 has the last two
    body.read("group", lambda group: group.one_of(("cilium.io",)), "")
    body.read("kind", lambda kind: kind.one_of((PeerConfigSpec.kind,)), "")
    return read_subdomain(body.require("name"))


def _read_override(at: Field) -> InstanceOverride:
    body = at.mapping().only("name", "routerID", "localASN", "localPort", "peers")
    return InstanceOverride(
        body.read("routerID", _read_router_id, ""),
        body.read("localASN", read_asn, 0),
        body.read("localPort", read_port, 0),
        dict(zip(_read_names(body, "peers", MAX_PEERS), body.each("peers", _read_peer_override), strict=True)),
    )


def _read_peer_override(at: Field) -> tuple[str, int]:
    body = at.mapping().only("name", "localAddress", "localPort")
    return body.read("localAddress", read_session_address, ""), body.read("localPort", read_port, 0)


def _read_router_id(at: Field) -> str:
    try:
        router_id = IPv4Address(at.text())
    except ValueError:
        at.refuse("must have the form of an IPv4 address")
    if router_id.is_unspecified:
        at.refuse("must not be zero")
    return str(router_id)


_PEER: Final = named(
    peerAddress=ADDRESS,
    peerASN=UINT32,
    peerConfigRef=named(),
    autoDiscovery=open_object(
        mode=choice("DefaultGateway"), defaultGateway=open_object(addressFamily=choice(*FAMILIES))
    ),
)
_CLUSTER_SCHEMA: Final = closed_spec(
    nodeSelector=SELECTOR, bgpInstances=items(named(localASN=UINT32, localPort=PORT, peers=items(_PEER)))
)
_OWN_PEER: Final = named(localAddress=ADDRESS, localPort=PORT)
_OVERRIDE_SCHEMA: Final = closed_spec(
    bgpInstances=items(named(routerID=ADDRESS, localASN=UINT32, localPort=PORT, peers=items(_OWN_PEER)))
)
CLUSTER_CONFIG: Final = Format(read_cluster_config, _CLUSTER_SCHEMA, category="ciliumbgp")
OVERRIDE: Final = Format(read_override, _OVERRIDE_SCHEMA, category="ciliumbgp")
