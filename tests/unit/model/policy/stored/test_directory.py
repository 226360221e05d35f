"""Tests looking up a running cluster's pods and nodes by name or address."""

import pytest

from cilia.contracts.identities import NODE_SCOPE
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import Labels, node
from cilia.contracts.tables import Endpoint, Node
from cilia.model.policy.explain.flow_ends import IpOwner, UnknownPeer
from cilia.model.policy.stored.directory import ClusterDirectory

N1, N2, ZONED = NodeName("n1"), NodeName("n2"), Identity(NODE_SCOPE + 1)
LABELS: dict[Identity, Labels] = {ZONED: node(["zone=a"])}
DIRECTORY = ClusterDirectory(
    (
        Endpoint(N1, EndpointId(1), Identity(300), "10.0.0.7", "fd00::7", "shop", "web"),
        Endpoint(N2, EndpointId(1), Identity(301), "10.0.1.7", "", "shop", "db"),
        Endpoint(N2, EndpointId(2), Identity(302), "10.0.1.8", "", "lab", "web"),
    ),
    (
        Node(N1, "192.0.2.1", "2001:db8::1", ("zone=a",), ("10.0.0.0/24", "fd00::/64")),
        Node(N2, "192.0.2.2", pod_cidrs=("10.0.1.0/24",)),
        Node(NodeName("n3"), "192.0.2.3", labels=("zone=b",)),
    ),
    LABELS,
)


@pytest.mark.parametrize(
    ("name", "owner"),
    [
        ("shop/web", IpOwner("shop/web", Identity(300), N1)),
        ("lab/web", IpOwner("lab/web", Identity(302), N2)),
        ("web", None),
        ("shop/", None),
        ("shop/web/1", None),
    ],
)
def test_policy_peer_lookup_finds_pod_by_namespace_and_name(name: str, owner: IpOwner | None) -> None:
    assert DIRECTORY.pod(name) == owner


@pytest.mark.parametrize(
    ("address", "owner"),
    [
        ("10.0.0.7", IpOwner("shop/web", Identity(300), N1)),
        ("fd00::7", IpOwner("shop/web", Identity(300), N1)),
        ("192.0.2.1", IpOwner("n1", ZONED, "n1", is_node=True)),
        ("2001:db8::1", IpOwner("n1", ZONED, "n1", is_node=True)),
        ("10.0.0.1", IpOwner("n1", ZONED, "n1", is_node=True)),
        ("fd00::1", IpOwner("n1", ZONED, "n1", is_node=True)),
        ("192.0.2.2", IpOwner("n2", Identity(6), "n2", is_node=True)),
        ("192.0.2.9", None),
    ],
)
def test_policy_peer_lookup_resolves_ip_to_its_pod_or_node(address: str, owner: IpOwner | None) -> None:
    assert DIRECTORY.at(address) == owner


def test_node_without_label_identity_yet_gets_remote_node_identity() -> None:
    found = DIRECTORY.at("192.0.2.3")
    assert found is not None
    assert (found.name, found.identity) == ("n3", 6)


def test_policy_peers_are_found_by_endpoint_id_or_node_name() -> None:
    assert DIRECTORY.pod("n2/2") == DIRECTORY.pod("lab/web")
    assert DIRECTORY.pod("n2") == DIRECTORY.at("192.0.2.2")


def test_policy_peer_lookup_accepts_workload_name_unless_its_pods_differ() -> None:
    pods = [
        Endpoint(N1, EndpointId(number), Identity(identity), "", "", "shop", f"web-{number}")
        for number, identity in enumerate((300, 300, 301))
    ]
    assert ClusterDirectory(pods[:2], (), {}).pod("shop/web") == IpOwner("shop/web", Identity(300))
    with pytest.raises(UnknownPeer, match="specify one of: shop/web-1, shop/web-2"):
        ClusterDirectory(pods, (), {}).pod("shop/web")
