"""Computes a node's WireGuard peers, and the IP prefixes whose traffic it must encrypt. No I/O."""

import math
from collections.abc import Iterable, Mapping, Sequence, Set
from ipaddress import ip_address
from typing import NamedTuple

from cilia.abi.enums import EncryptedKind
from cilia.contracts.encryption import DEVICES, Plan, Rotation
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Node, Pool
from services.agent.base.address import Prefix, prefix
from services.agent.features.wireguard.driver import Peer


class Members(NamedTuple):
    """The other nodes of the cluster and of the mesh."""

    nodes: Sequence[Node]
    kept: Set[str] = frozenset()
    """Addresses of remote nodes whose rows have not arrived yet. Their peers must stay."""


class NodePeer(NamedTuple):
    """A WireGuard peer, and the name of its node."""

    node: NodeName
    peer: Peer


def desired_peers(nodes: Iterable[Node], slot: int) -> dict[str, NodePeer]:
    """Return the peers of a slot's device, by public key.

    A key and an address can each belong to only one peer. The local cluster wins any conflict.
    Otherwise a key belongs to the node that published it first. An IPv4 address belongs to the
    newest key, because a new machine can have the address of a stale node.
    """
    claims = [(row, key) for row in nodes for key in row.wireguard if key.slot == slot]
    claims.sort(key=lambda claim: (bool(cluster_of(claim[0].name)), claim[1].since_ns))
    owners = {key.public_key: row for row, key in reversed(claims)}
    claims = [(row, key) for row, key in claims if owners[key.public_key] is row]
    holders: dict[str, Node] = {}
    for row, _ in claims:
        if row.ipv4 not in holders or cluster_of(holders[row.ipv4].name) == cluster_of(row.name):
            holders[row.ipv4] = row
    peers = {}
    for row, key in claims:
        if holders[row.ipv4] is row:
            allowed = frozenset(each for each in addresses_of(row) if holders.setdefault(each, row) is row)
            peers[key.public_key] = NodePeer(row.name, Peer(row.ipv4, key.port, allowed))
    return peers


def peer_changes(found: Mapping[str, Peer], wanted: Mapping[str, NodePeer], kept: Set[str]) -> dict[str, Peer | None]:
    """Return the peers to write or, with None, to remove.

    Endpoints are not compared, because WireGuard updates them from authenticated packets.
    """
    changes: dict[str, Peer | None] = {key: None for key in found.keys() - wanted if not found[key].allowed & kept}
    return changes | {
        key: peer for key, (_, peer) in wanted.items() if key not in found or found[key].allowed != peer.allowed
    }


def has_missed_a_key(old: Plan, new: Plan) -> bool:
    """Return True if rotations that skipped this node have returned to a device with an old key."""
    finished = old.step.key_step // len(Rotation)
    begun = math.ceil(new.step.key_step / len(Rotation))
    return old.keys_ns not in (0, new.keys_ns) and begun - finished >= len(DEVICES)


def addresses_of(row: Node) -> tuple[str, ...]:
    """Return the addresses that a node may send from inside WireGuard."""
    return (row.ipv4, str(ip_address(row.ipv6))) if row.ipv6 and not cluster_of(row.name) else (row.ipv4,)


def local_addresses(nodes: Iterable[Node]) -> set[str]:
    """Return the addresses that node-to-node encryption covers."""
    return {address for row in nodes if not cluster_of(row.name) for address in addresses_of(row)}


def pod_prefixes(pools: Iterable[Pool], remote: Iterable[Prefix]) -> dict[Prefix, int]:
    """Return the entries of cilia_encrypted for the local pools and the remote pod networks."""
    entries: dict[Prefix, int] = dict.fromkeys(remote, EncryptedKind.PODS)
    for pool in pools:
        entries |= dict.fromkeys(map(prefix, pool.cidrs), EncryptedKind.PODS)
        entries |= dict.fromkeys(map(prefix, pool.excluded), EncryptedKind.NONE)
    return entries
