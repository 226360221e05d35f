"""Converts the open connections of nodes to recorded flows, so that policies can be evaluated."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.session import Session
from cilia.client.verdicts.frontend_lookup import addresses_of
from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.host_policy import Host, HostFirewall, PeerClass, find_guard
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import IDENTITY_LOCATE, LocatePods
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import NODE
from cilia.contracts.protocols import protocol_name
from cilia.model.policy.engine.rules import cidr_label
from cilia.model.policy.observed.node_ends import ClusterNodes

LOCATED_ADDRESSES: Final = 200
"""Number of addresses in one request to the identity component."""


class _Owner(NamedTuple):
    """The pod, node or external machine that has an address."""

    peer: RecordedPeer
    classes: frozenset[PeerClass] = frozenset()
    node: str = ""


async def connections_as_flows(
    session: Session,
    firewalls: Mapping[NodeName, HostFirewall],
    *,
    hosts: Sequence[Host],
    nodes: ClusterNodes,
    recorded: Iterable[RecordedFlow],
) -> list[RecordedFlow]:
    """Return a flow for each peer and port with open connections that are not guarded.

    Args:
        recorded: Flows from which the DNS names of destinations are taken.
    """
    remote = {each.remote_address for firewall in firewalls.values() for each in firewall.connections}
    labels = {each.node: each.labels or {} for each in hosts}
    owners = dict(_find_nodes(remote, nodes, labels))
    owners |= await _find_pods(session, sorted(remote - owners.keys()))
    for address in remote - owners.keys():
        server = (Reserved.KUBE_APISERVER.label,) if str(ip_network(address)) in nodes.api_servers else ()
        owners[address] = _Owner(RecordedPeer((*server, Reserved.WORLD.label), address=address))
    names = {
        (each.node, each.destination.address): each.destination.names for each in recorded if each.destination.names
    }
    flows = []
    for node, firewall in sorted(firewalls.items()):
        host = RecordedPeer((Reserved.HOST.label,), node=node, node_labels=tuple(sorted(labels[node].items())))
        for (peer, egress, protocol, port), number in Counter(_unguarded(node, firewall, owners)).items():
            ends = (host, replace(peer, names=names.get((node, peer.address), ()))) if egress else (peer, host)
            flows.append(
                RecordedFlow(*ends, protocol_name(protocol), port, PolicyVerdict.ALLOWED, egress, count=number)
            )
    return flows


def _unguarded(
    node: str, firewall: HostFirewall, owners: Mapping[str, _Owner]
) -> Iterator[tuple[RecordedPeer, bool, int, int]]:
    for each in firewall.connections:
        address, port = each.remote_address, each.remote_port if each.egress else each.local_port
        peer, classes, place = owners[address]
        if address in firewall.addresses or (place == node and PeerClass.NODES in classes):
            continue
        if place == node:
            classes |= {PeerClass.LOCAL_PODS}
        if not find_guard(
            firewall.guards, egress=each.egress, protocol=each.protocol, port=port, address=address, classes=classes
        ):
            yield peer, each.egress, each.protocol, port


def _find_nodes(
    addresses: Collection[str], nodes: ClusterNodes, labels: Mapping[NodeName, Mapping[str, str]]
) -> Iterator[tuple[str, _Owner]]:
    for node in nodes.rows:
        for address in filter(addresses.__contains__, addresses_of(node)):
            own = [
                Reserved.REMOTE_NODE.label,
                *(f"{NODE}:{key}={value}" for key, value in labels.get(node.name, {}).items()),
            ]
            if str(ip_network(address)) in nodes.api_servers:
                own.append(Reserved.KUBE_APISERVER.label)
            if nodes.cidrs_match_nodes:
                own.append(str(cidr_label(ip_network(address))))
            yield address, _Owner(RecordedPeer(tuple(sorted(own)), node.name), frozenset({PeerClass.NODES}), node.name)


async def _find_pods(session: Session, addresses: Sequence[str]) -> dict[str, _Owner]:
    owners: dict[str, _Owner] = {}
    for first in range(0, len(addresses), LOCATED_ADDRESSES):
        located = await session.call(IDENTITY_LOCATE, LocatePods(tuple(addresses[first : first + LOCATED_ADDRESSES])))
        for row in located.endpoints:
            labels = located.labels.get(row.identity, (Reserved.POD.label,))
            peer = RecordedPeer(labels, f"{row.namespace}/{row.name}", ports=row.named_ports)
            owners |= dict.fromkeys((row.ipv4, row.ipv6), _Owner(peer, frozenset({PeerClass.PODS}), row.node))
    return owners
