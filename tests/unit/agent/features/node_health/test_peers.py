"""Tests the order in which an agent probes other nodes, and the size of its health record."""

from collections import Counter
from random import Random

import msgspec

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import MAX_UNHEALTHY_PEERS, PeerHealth, Reachability
from cilia.contracts.tables import Node
from services.agent.features.node_health.peers import Member, Peers
from tests.unit.agent.features.node_health.nodes import table


def peers_of(name: str, rows: dict[NodeName, Node]) -> Peers:
    peers = Peers(NodeName(name), Random(name))
    peers.feed(rows, (), 0)
    return peers


def one_round(peers: Peers) -> list[Member]:
    return [peer for _ in range(len(peers)) if (peer := peers.next_peer())]


def test_node_health_probe_round_includes_each_peer_once() -> None:
    peers = peers_of("n1", table(4))
    peers.feed(table(5), (), 1)
    peers.feed({}, (NodeName("n3"), NodeName("unknown")), 2)
    assert sorted((peer.row.name, peer.known_since) for peer in one_round(peers)) == [("n2", 0), ("n4", 0), ("n5", 1)]


def test_agents_started_together_spread_health_probes_evenly_over_nodes() -> None:
    rows = table(200)
    steps = [*zip(*(one_round(peers_of(name, rows))[:12] for name in rows), strict=True)]
    assert max(max(Counter(peer.row.name for peer in step).values()) for step in steps) < 10
    assert {peer.row.name for step in steps for peer in step} == rows.keys()


def test_same_three_agents_health_probe_each_node_every_round() -> None:
    rows, visitors = table(100), Counter[str]()
    for name in rows:
        visits = [peer.row.name for peer in one_round(peers_of(name, rows))]
        visitors.update({*visits[:10]} & {*visits[10:20]} & {*visits[25:35]})
    assert visitors == dict.fromkeys(rows, 3)


def test_node_health_neither_counts_nor_probes_removed_node() -> None:
    peers = peers_of("n1", table(2))
    (peer,) = one_round(peers)
    peers.record(peer, PeerHealth(peer.row.name, Reachability.UNREACHABLE, ("pods/tcp/ipv4",)))
    peers.feed({}, (peer.row.name,), 1)
    assert (peers.unhealthy(), {*peers.summarize(1).counts.values()}) == ([], {0})


def test_health_summary_of_1000_nodes_counts_all_and_lists_worst() -> None:
    peers = peers_of("n1", table(1000))
    assert peers.summarize(1).peers == ()
    for peer in one_round(peers) + one_round(peers):
        state = Reachability.UNREACHABLE if peer.row.name == "n999" else Reachability.IMPAIRED
        peers.record(peer, PeerHealth(peer.row.name, state, ("pods/tcp/ipv4",) * 8))
    row = peers.summarize(1)
    assert row.counts == {"pending": 0, "reachable": 0, "impaired": 998, "unreachable": 1}
    assert (len(row.peers), row.peers[-1].node) == (MAX_UNHEALTHY_PEERS, "n999")
    assert len(msgspec.json.encode(row)) < 2500
