"""Tests that a snapshot's verdicts do not depend on the identities in the ipcache."""

from contextlib import closing
from ipaddress import ip_address

import pytest
from dns.message import make_query
from msgspec.structs import replace
from scapy.layers.inet import UDP

from cilia.abi.enums import GuardPeer
from cilia.abi.maps import IPCACHE
from cilia.abi.offsets import PolicySlotOffset
from cilia.abi.structs import HostState, IpcacheEntry, IpcacheKey
from cilia.contracts.identities import NODE_SCOPE, PREFIX_SCOPE, Reserved
from laboratory.datapath import rig
from laboratory.datapath.packets import sent, tcp
from laboratory.datapath.rig import EGRESS, A, Pod, R, W
from laboratory.dns.scene import dns_rule, open_scene, wire
from services.agent.features.host_firewall.maps import FirewallMaps
from services.agent.features.host_firewall.snapshot import SNAPSHOT_SUBJECT
from tests.bpf.host.machine import CONFIRMED, HOST

CIDR, REST, NODE = PREFIX_SCOPE + 1, PREFIX_SCOPE + 2, NODE_SCOPE + 3
STRANGER, SAVED_NODE, NEW_NODE = Pod("198.18.0.1", 0), Pod("198.18.0.2", 0), Pod(rig.OTHER_NODE, 0)


def use_snapshot(machine, more=()):
    machine.node.slots.store_u32(CONFIRMED.slot, SNAPSHOT_SUBJECT, PolicySlotOffset.IDENTITY)
    with closing(FirewallMaps(machine.node.objects)) as maps:
        maps.set_snapshot_peers({"::/0": REST, f"{W.address}/32": CIDR, f"{SAVED_NODE.address}/32": NODE, **dict(more)})
        maps.write_guards(())
        maps.write_state(HostState(0, SNAPSHOT_SUBJECT, 0, CONFIRMED.slot, 0))


def reached(machine):
    return [each for each in (W, STRANGER, SAVED_NODE, NEW_NODE, A, R) if machine.leaves(tcp(HOST, each))]


@pytest.mark.parametrize(
    ("peer", "expected"),
    [(CIDR, [W]), (REST, [STRANGER]), (NODE, [SAVED_NODE]), (rig.REMOTE_NODE, [NEW_NODE]), (Reserved.POD, [A, R])],
)
def test_snapshot_matches_peers_by_its_own_numbers(machine, peer, expected):
    use_snapshot(machine)
    with machine.node.objects.map(IPCACHE) as ipcache:  # the cluster has reused the number
        ipcache.update(IpcacheKey(*rig.prefix_key(f"{STRANGER.address}/32")), IpcacheEntry(CIDR, 0, 0, 0))
    machine.allow(EGRESS, 6, 80, peer)
    assert reached(machine) == expected


def test_snapshot_with_100000_prefixes_is_enforced(machine):
    use_snapshot(machine, {f"{ip_address(STRANGER.address) + 2 * each}/32": CIDR for each in range(100_000)})
    machine.allow(EGRESS, 6, 80, CIDR)
    assert reached(machine) == [W, STRANGER]


def test_guard_for_nodes_covers_a_node_that_only_the_snapshot_knows(machine):
    use_snapshot(machine)
    machine.guard(EGRESS, 6, 80, GuardPeer.NODES)
    assert reached(machine) == [SAVED_NODE, NEW_NODE]


def test_dns_rule_of_a_snapshot_filters_the_queries_to_its_server(machine):
    with open_scene(machine.node, False) as scene:
        machine.reset()
        scene.enforce({replace(key, identity=CIDR): names for key, names in dns_rule("a.test").items()}, pod=CONFIRMED)
        use_snapshot(machine)
        queries = (
            sent(HOST, W, UDP(sport=5000, dport=53), wire(make_query(name, "A"))) for name in ("a.test", "b.test")
        )
        assert list(map(machine.leaves, queries)) == [True, False]
