"""The list of nodes that get copies of ICMP errors."""

from ipaddress import IPv4Address

from cilia.contracts.tables import Node
from services.agent.core.routes.entry_nodes import MAX_NODES, EntryNodes


def listed(count, networks=()):
    nodes = EntryNodes("n0", networks)
    nodes.feed({f"n{each}": Node(f"n{each}", str(IPv4Address("10.0.0.0") + each)) for each in range(count)}, ())
    nodes.take_changes()
    return nodes


def hosts(nodes):
    assert nodes.desired[0].total == len(nodes.desired)
    return [nodes.desired[index].ipv4[-1] for index in range(len(nodes.desired))]


def test_icmp_error_relay_node_list_has_no_gap_after_node_removal():
    nodes = listed(4)
    assert hosts(nodes) == [1, 2, 3]
    nodes.feed({}, ["n1"])
    assert list(nodes.take_changes()) == [0, 1, 2]
    assert hosts(nodes) == [2, 3]


def test_unrelated_node_change_does_not_rewrite_icmp_error_relay_list():
    nodes = listed(3)
    nodes.feed({"n1": Node("n1", "10.0.0.1", draining=True)}, ())
    assert not nodes.take_changes()


def test_icmp_error_relay_list_has_zero_ipv6_address_for_ipv4_only_node():
    assert listed(2).desired[0].ipv6 == bytes(16)


def test_icmp_error_relay_node_list_is_capped_or_filtered_by_cidr():
    assert len(hosts(listed(5000))) == MAX_NODES
    assert hosts(listed(5000, ["10.0.9.4/31", "10.0.12.9"])) == [4, 5, 9]
