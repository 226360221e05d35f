"""Names and addresses of a local cluster's parts."""

from ipaddress import ip_address, ip_network
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.cli.localcluster.discovery import BadClusterName
from cilia.cli.localcluster.layout import (
    HUB_ADDRESS,
    HUB_IPV6,
    INDEXES,
    MAX_NODES,
    UNDERLAY_IPV6_PREFIX,
    UNDERLAY_PREFIX,
    BadNodeCount,
    BadReplicaCount,
    Families,
    Layout,
    check_replicas,
    node_addresses,
    node_names,
)

NAMES = st.from_regex(r"[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?", fullmatch=True)


def test_netns_and_pin_paths_contain_local_cluster_name() -> None:
    layout = Layout("one")
    assert layout.hub == "cilia-one.hub"
    assert layout.namespace("node1") == "cilia-one.node1"
    assert layout.pod_namespace("shop", "web") == "cilia-one.pod.shop.web"
    assert str(layout.directory) == "/run/cilia/one"
    assert layout.state_file.parent == layout.directory
    assert layout.log("agent/node1") == layout.directory / "logs/agent-node1.log"
    assert layout.agent_socket("node1").parent == layout.directory
    assert str(layout.pins) == "/sys/fs/bpf/cilia/one"


@given(one=NAMES, other=NAMES)
def test_netns_prefixes_of_local_clusters_do_not_collide(one: str, other: str) -> None:
    if one != other:
        assert not Layout(one).hub.startswith(Layout(other).namespace_prefix)


@pytest.mark.parametrize("name", ["", "-", "a-", "-a", "A", "a.b", "a/b", "../a", "a" * 33, "ä"])
def test_path_unsafe_local_cluster_name_is_rejected(name: str) -> None:
    with pytest.raises(BadClusterName, match="cluster name"):
        Layout(name)


def test_local_cluster_nodes_are_numbered_from_one() -> None:
    assert node_names(3) == ("node1", "node2", "node3")
    assert len(node_names(MAX_NODES)) == MAX_NODES


@pytest.mark.parametrize("count", [-1, 0, MAX_NODES + 1])
def test_local_cluster_rejects_out_of_range_node_count(count: int) -> None:
    with pytest.raises(BadNodeCount, match=f"cannot start {count} nodes"):
        node_names(count)


@pytest.mark.parametrize("replicas", [0, 6])
def test_local_cluster_rejects_out_of_range_replica_count(replicas: int) -> None:
    check_replicas(1)
    with pytest.raises(BadReplicaCount, match=f"cannot start {replicas} replicas"):
        check_replicas(replicas)


def test_local_cluster_nodes_have_unique_underlay_addresses() -> None:
    addresses = [node_addresses(index) for index in range(MAX_NODES)]
    assert len({ipv4 for ipv4, _ in addresses}) == len({ipv6 for _, ipv6 in addresses}) == MAX_NODES
    assert (HUB_ADDRESS, HUB_IPV6) not in addresses
    underlay = ip_network(f"{HUB_ADDRESS}/{UNDERLAY_PREFIX}", strict=False)
    underlay_ipv6 = ip_network(f"{HUB_IPV6}/{UNDERLAY_IPV6_PREFIX}", strict=False)
    for ipv4, ipv6 in addresses:
        assert ip_address(str(ipv4)) in underlay
        assert ip_address(str(ipv6)) in underlay_ipv6


def test_local_clusters_have_disjoint_networks_containing_their_nodes() -> None:
    networks = []
    for layout in (Layout("one", seat) for seat in INDEXES):
        own = [ip_network(each) for each in layout.node_networks]
        for addresses in (layout.hub_addresses, *(node_addresses(index, layout.seat) for index in (0, MAX_NODES - 1))):
            assert all(address in network for address, network in zip(addresses, own, strict=True))
        networks += [*own, *(ip_network(pool.partition("=")[2].rpartition("/")[0]) for pool in layout.pools)]
    assert not any(one.overlaps(other) for one, other in combinations(networks, 2))


def test_local_cluster_has_no_pod_cidr_for_disabled_ip_family() -> None:
    assert Families.DUAL.pools == {"pool": "default", "pool6": "default6"}
    assert Families.IPV4.pools == {"pool": "default", "pool6": ""}
    assert Families.IPV6.pools == {"pool": "", "pool6": "default6"}
