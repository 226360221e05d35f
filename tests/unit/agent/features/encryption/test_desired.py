"""Tests which WireGuard peers a node configures, also when node records conflict."""

from itertools import permutations

import pytest

from cilia.contracts.encryption import Phase, Plan, Step
from cilia.contracts.tables import Node, WireguardKey
from services.agent.features.encryption.desired import desired_peers, has_missed_a_key, local_addresses, peer_changes
from services.agent.features.wireguard.driver import Peer

ONE, TWO = "192.0.2.1", "192.0.2.2"


def row(name, address, key, since=1, slot=0, **fields):
    return Node(name, address, wireguard=(WireguardKey(slot, key, 51871 + slot, since),), **fields)


def test_wireguard_peer_may_send_only_from_its_nodes_addresses():
    rows = [row("a", ONE, "k", ipv6="2001:db8:0::1"), row("b", TWO, "l", slot=1)]
    assert desired_peers(rows, 0) == {"k": ("a", Peer(ONE, 51871, frozenset({ONE, "2001:db8::1"})))}
    assert desired_peers(rows, 1) == {"l": ("b", Peer(TWO, 51872, frozenset({TWO})))}


CONFLICTS = {
    "copied key": (row("a", ONE, "k"), row("b", TWO, "k", since=2)),
    "backdated remote key": (row("a", ONE, "k", since=2), row("west/b", TWO, "k")),
    "reused address": (row("a", ONE, "k", since=2), row("stale", ONE, "l")),
    "remote claim to an address": (row("a", ONE, "k"), row("west/b", ONE, "l", since=2)),
}


@pytest.mark.parametrize("rows", CONFLICTS.values(), ids=CONFLICTS)
def test_wireguard_peer_conflict_resolution_is_order_independent(rows):
    for order in permutations(rows):
        assert {key: each.node for key, each in desired_peers(order, 0).items()} == {"k": "a"}


def test_roamed_wireguard_endpoint_is_not_reconfigured():
    found = {"k": Peer(TWO, 9, frozenset({ONE}))}
    assert peer_changes(found, desired_peers([row("a", ONE, "k")], 0), set()) == {}


def test_unknown_wireguard_peer_is_kept_only_until_its_cluster_syncs():
    found = {"k": Peer(ONE, 51871, frozenset({ONE}))}
    assert peer_changes(found, {}, {ONE}) == {}
    assert peer_changes(found, {}, {TWO}) == {"k": None}


def test_node_encryption_covers_local_cluster_nodes_even_without_wireguard_key():
    assert local_addresses([Node("a", ONE), row("west/b", TWO, "k")]) == {ONE}


@pytest.mark.parametrize(
    ("old", "new", "keys_ns", "expected"),
    [(0, 1, 2, False), (0, 5, 2, False), (4, 6, 2, True), (0, 10, 2, True), (0, 10, 1, False)],
    ids=["next step", "one rotation", "missed the deletion", "two rotations", "jump to a mesh's step"],
)
def test_wireguard_key_is_replaced_after_missed_rotation(old, new, keys_ns, expected):
    plans = Plan(step=Step(Phase.STRICT, old), keys_ns=1), Plan(step=Step(Phase.STRICT, new), keys_ns=keys_ns)
    assert has_missed_a_key(*plans) == expected
