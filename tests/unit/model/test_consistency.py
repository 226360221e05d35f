"""Tests that each inconsistency between the pool, node and endpoint tables is reported once."""

import pytest

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.tables import Endpoint, Node, Pool
from cilia.model.consistency import check_blocks, check_endpoints

POOLS = {"default": Pool("10.1.0.0/24", 28, excluded=("10.1.0.9/32",)), "six": Pool("fd00::/48", 64)}
N1, N2 = NodeName("n1"), NodeName("n2")
NODES = (
    Node(N1, "192.0.2.1", pod_cidrs=("10.1.0.0/28", "fd00::/64")),
    Node(N2, "192.0.2.2", pod_cidrs=("10.1.0.16/28",)),
)


def pod(name: str, node: str, ipv4: str, ipv6: str = "") -> Endpoint:
    return Endpoint(NodeName(node), EndpointId(1), Identity(300), ipv4, ipv6, "shop", name)


@pytest.mark.parametrize(
    ("cidr", "text"),
    [
        ("10.1.0.16/28", "assigned to node n3, but overlaps 10.1.0.16/28 of node n2"),
        ("10.1.0.20/30", "assigned to node n3, but overlaps 10.1.0.16/28 of node n2"),
        ("10.9.0.0/28", "assigned to node n3, but not in any pool"),
    ],
)
def test_consistency_check_reports_pod_cidr_on_two_nodes_or_outside_ip_pools(cidr: str, text: str) -> None:
    assert not [*check_blocks(POOLS, NODES)]
    (found,) = check_blocks(POOLS, (*NODES, Node(NodeName("n3"), "192.0.2.3", pod_cidrs=(cidr,))))
    assert found == (cidr, text)


@pytest.mark.parametrize(
    ("other", "text"),
    [
        (pod("db", "n1", "10.1.0.2"), "assigned to both pods shop/web on n1 and shop/db on n1"),
        (pod("db", "n1", "10.1.0.17"), "outside the node's address blocks: 10.1.0.0/28, fd00::/64"),
        (pod("db", "n1", "", "fd00::1"), "it is the gateway of the node's pods"),
        (pod("db", "n7", "10.1.0.3"), "there is no such node"),
        (pod("db", "n1", "10.1.0.9"), "excluded from its pool"),
    ],
)
def test_consistency_check_reports_pod_ip_that_is_duplicate_or_outside_node_cidr(other: Endpoint, text: str) -> None:
    web = pod("web", "n1", "10.1.0.2", "fd00::2")
    assert not [*check_endpoints(POOLS, NODES, [web])]
    (found,) = check_endpoints(POOLS, NODES, [web, other])
    assert found.subject == (other.ipv4 or other.ipv6)
    assert text in found.text
