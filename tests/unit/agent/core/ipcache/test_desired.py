import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.tables import Node, PodAddresses, PodKey, PrefixRow, owner_number
from services.agent.base.address import HOST_BITS, Prefix, ip_to_int, ipv4_to_int, prefix
from services.agent.core.ipcache.closed_blocks import CLOSED
from services.agent.core.ipcache.desired import WORLD_LOCATIONS, Ipcache, covering_identity
from services.agent.core.ipcache.location import Location

ROUTED = IpcacheFlag.ROUTED
ME, PEER = NodeName("node1"), NodeName("node2")
NODE2 = Node(PEER, "192.0.2.2", "2001:db8::2", pod_cidrs=("10.2.0.0/26", "10.3.0.0/26", "fd00:2::/64", "fd00:3::/64"))


def key(number: int, identity: int = 300, node: NodeName = PEER) -> PodKey:
    return PodKey(Identity(identity), node, EndpointId(number))


def row(ipv4: str, ipv6: str = "", since: int = 1) -> PodAddresses:
    return PodAddresses(ipv4, ipv6, Revision(since))


@pytest.fixture
def ipcache() -> Ipcache:
    ipcache = Ipcache(ME, "192.0.2.1")
    ipcache.take_changes()
    return ipcache


def pod(identity: int, node_ipv4: str = "", number: int = 1) -> Location:
    return Location(identity, ipv4_to_int(node_ipv4) if node_ipv4 else 0, owner=owner_number(PEER, EndpointId(number)))


def at(ipcache: Ipcache, address: str) -> Location | None:
    return ipcache.desired.get(Prefix(ip_to_int(address)))


def test_initial_ipcache_has_world_and_host_entries() -> None:
    changes = Ipcache(ME, "192.0.2.1").take_changes()
    assert changes == {**WORLD_LOCATIONS, Prefix(ip_to_int("192.0.2.1")): Location(1)}
    assert (WORLD_LOCATIONS[prefix("0.0.0.0/0")], WORLD_LOCATIONS[prefix("::/0")]) == (Location(9), Location(10))


def test_policy_cidr_has_ipcache_entry_only_while_referenced(ipcache: Ipcache) -> None:
    ipcache.set_local(ip_to_int("10.1.0.5"), Identity(300))
    ipcache.feed_prefixes({"10.0.0.0/8": PrefixRow(Identity(77)), "10.1.0.5/32": PrefixRow(Identity(78))}, ())
    assert ipcache.desired[prefix("10.0.0.0/8")] == Location(77)
    assert at(ipcache, "10.1.0.5") == Location(300)
    ipcache.set_local(ip_to_int("10.1.0.5"), None)
    assert at(ipcache, "10.1.0.5") == Location(78)
    ipcache.feed_prefixes({}, ("10.0.0.0/8", "10.1.0.5/32"))
    assert ipcache.desired.keys() == {*WORLD_LOCATIONS, Prefix(ip_to_int("192.0.2.1"))}


def test_local_pod_is_advertised_as_before_a_restart_until_the_bgp_networks_are_known(ipcache: Ipcache) -> None:
    advertised, hidden = Location(300, flags=IpcacheFlag.ADVERTISED), Location(300)
    ipcache.adopt({prefix("10.1.0.5/32"): advertised})
    for address in ("10.1.0.5", "10.1.1.5"):
        ipcache.set_local(ip_to_int(address), Identity(300))
    assert (at(ipcache, "10.1.0.5"), at(ipcache, "10.1.1.5")) == (advertised, hidden)
    ipcache.set_advertised([prefix("10.1.1.0/24")])
    assert (at(ipcache, "10.1.0.5"), at(ipcache, "10.1.1.5")) == (hidden, advertised)


def test_remote_pod_ipcache_entry_has_its_node_as_tunnel_endpoint(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_pods({key(1): row("10.2.0.5")}, ())
    assert at(ipcache, "10.2.0.5") == pod(300, "192.0.2.2")


def test_remote_pod_has_no_ipcache_entry_until_its_node_is_known(ipcache: Ipcache) -> None:
    ipcache.feed_pods({key(1): row("10.2.0.5")}, ())
    assert at(ipcache, "10.2.0.5") is None
    ipcache.feed_nodes({PEER: NODE2}, ())
    assert at(ipcache, "10.2.0.5") == pod(300, "192.0.2.2")


def test_ipcache_tunnels_to_remote_gateway_ip_but_not_to_remote_node_ip(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    assert at(ipcache, "192.0.2.2") == Location(6, ipv4_to_int("192.0.2.2"), ROUTED)
    assert at(ipcache, "10.2.0.1") == Location(6, ipv4_to_int("192.0.2.2"))


def test_node_labels_change_ipcache_identity_but_not_tunnel_endpoint(ipcache: Ipcache) -> None:
    labelled = PrefixRow(Identity((2 << 24) + 1))
    ipcache.feed_prefixes(dict.fromkeys(("192.0.2.2/32", "10.2.0.1/32", "192.0.2.1/32"), labelled), ())
    ipcache.feed_nodes({PEER: NODE2}, ())
    assert at(ipcache, "192.0.2.2") == Location(labelled.identity, ipv4_to_int("192.0.2.2"), ROUTED)
    assert at(ipcache, "10.2.0.1") == Location(labelled.identity, ipv4_to_int("192.0.2.2"))
    assert at(ipcache, "192.0.2.1") == Location(1), "this node is the host"
    ipcache.feed_prefixes({}, ("192.0.2.2/32", "10.2.0.1/32"))
    assert at(ipcache, "192.0.2.2") == Location(6, ipv4_to_int("192.0.2.2"), ROUTED)
    assert at(ipcache, "10.2.0.1") == Location(6, ipv4_to_int("192.0.2.2"))


def test_policy_cidr_does_not_override_node_ipcache_entry(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_prefixes({"192.0.2.2/32": PrefixRow(Identity(1 << 24 | 9))}, ())
    assert at(ipcache, "192.0.2.2") == Location(6, ipv4_to_int("192.0.2.2"), ROUTED)


def test_pod_ipcache_entries_track_node_address_change(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_pods({key(1): row("10.2.0.5")}, ())
    ipcache.feed_nodes({PEER: Node(PEER, "192.0.2.9", pod_cidrs=("10.2.0.0/26",))}, ())
    assert at(ipcache, "10.2.0.5") == pod(300, "192.0.2.9")
    assert at(ipcache, "192.0.2.2") is None


def test_late_pod_deletion_keeps_ipcache_entry_of_new_ip_owner(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_pods({key(1): row("10.2.0.5")}, ())
    ipcache.feed_pods({key(2, 301): row("10.2.0.5", since=2)}, ())
    ipcache.feed_pods({}, [key(1)])
    assert at(ipcache, "10.2.0.5") == pod(301, "192.0.2.2", 2)


def test_ipcache_ignores_control_plane_records_of_local_pods(ipcache: Ipcache) -> None:
    ipcache.feed_pods({key(1, node=ME): row("10.1.0.5")}, ())
    assert ipcache.take_changes() == {}


def test_local_pod_ipcache_entry_is_added_and_removed_immediately(ipcache: Ipcache) -> None:
    ipcache.set_local(ip_to_int("10.1.0.5"), Identity(300))
    assert ipcache.take_changes() == {Prefix(ip_to_int("10.1.0.5")): Location(300)}
    ipcache.set_local(ip_to_int("10.1.0.5"), None)
    assert ipcache.take_changes() == {Prefix(ip_to_int("10.1.0.5")): None}


def test_remote_pod_has_one_identity_under_ipv4_and_ipv6_addresses(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_pods({key(1): row("10.2.0.5", "fd00:2::5")}, ())
    assert at(ipcache, "10.2.0.5") == at(ipcache, "fd00:2::5") == pod(300, "192.0.2.2")
    ipcache.feed_pods({key(1): row("", "fd00:2::5")}, ())
    assert (at(ipcache, "10.2.0.5"), at(ipcache, "fd00:2::5") is None) == (None, False)
    ipcache.feed_pods({}, [key(1)])
    assert at(ipcache, "fd00:2::5") is None


def test_node_ipv6_addresses_get_ipcache_entries(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    assert at(ipcache, "2001:db8::2") == Location(6, ipv4_to_int("192.0.2.2"), ROUTED)
    assert at(ipcache, "fd00:2::1") == Location(6, ipv4_to_int("192.0.2.2"))
    assert at(ipcache, "fd00:3::1") is None, "only the first block of a family has the gateway"
    ipcache.feed_nodes({}, [PEER])
    assert at(ipcache, "2001:db8::2") is at(ipcache, "fd00:2::1") is None


def test_ipcache_parent_of_prefix_is_longest_covering_entry() -> None:
    entries = {
        **WORLD_LOCATIONS,
        prefix("10.0.0.0/8"): Location(1 << 24 | 1),
        Prefix(ip_to_int("10.1.0.0")): Location(300),
    }
    assert covering_identity(entries, prefix("10.1.0.0/16")) == 1 << 24 | 1
    assert covering_identity(entries, prefix("10.1.0.0/32")) == 1 << 24 | 1
    assert covering_identity(entries, prefix("192.0.2.0/24")) == 9
    assert covering_identity(entries, prefix("2001:db8::/32")) == 10


def prefixed(address: int, length: int) -> Prefix:
    """Return the prefix of a length that holds an address."""
    behind = HOST_BITS - length
    return Prefix(address >> behind << behind, length)


@given(
    st.dictionaries(st.builds(prefixed, st.integers(0, 255), st.integers(120, 128)), st.integers(1, 9)),
    st.integers(0, 255),
    st.integers(120, 128),
)
def test_ipcache_covering_entry_lookup_returns_longest_matching_cidr(
    identities: dict[Prefix, int], address: int, length: int
) -> None:
    entries, inner = {each: Location(identity) for each, identity in identities.items()}, prefixed(address, length)
    outer = [each for each in entries if each.length < HOST_BITS and each.holds(inner)]
    longest = max(outer, key=lambda each: each.length, default=None)
    assert covering_identity(entries, inner) == (Reserved.WORLD_IPV6 if longest is None else identities[longest])


def test_native_routing_ipcache_entries_have_no_tunnel_endpoint() -> None:
    ipcache = Ipcache(ME, "192.0.2.1", tunnels=False)
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_pods({key(1): row("10.2.0.5")}, ())
    assert (at(ipcache, "192.0.2.2"), at(ipcache, "10.2.0.5")) == (Location(6), pod(300))


def test_local_addresses_have_host_identity_until_removed(ipcache: Ipcache) -> None:
    ipcache.set_host_addresses(map(ip_to_int, ("192.0.2.50", "fe80::1")))
    assert at(ipcache, "192.0.2.50") == at(ipcache, "fe80::1") == Location(1)
    ipcache.set_host_addresses([ip_to_int("192.0.2.50")])
    ipcache.take_changes()
    ipcache.feed_prefixes({"192.0.2.51/32": PrefixRow(Identity(78))}, ())
    ipcache.set_host_addresses([ip_to_int("192.0.2.51")])
    assert ipcache.take_changes() == {
        Prefix(ip_to_int("192.0.2.50")): None,
        Prefix(ip_to_int("192.0.2.51")): Location(1),
    }
    ipcache.set_host_addresses(())
    assert at(ipcache, "192.0.2.51") == Location(78)
    assert at(ipcache, "192.0.2.1") == Location(1), "it is configured with this one"


def test_all_published_addresses_of_remote_node_get_ipcache_entries(ipcache: Ipcache) -> None:
    row = structs.replace(NODE2, addresses=("192.0.2.2", "198.51.100.2", "2001:db8:9::2"))
    ipcache.feed_nodes({PEER: row}, ())
    here = Location(6, ipv4_to_int("192.0.2.2"), ROUTED)
    assert at(ipcache, "198.51.100.2") == at(ipcache, "2001:db8:9::2") == at(ipcache, "192.0.2.2") == here
    ipcache.take_changes()
    ipcache.feed_nodes({PEER: structs.replace(row, addresses=("198.51.100.2",))}, ())
    assert ipcache.take_changes() == {Prefix(ip_to_int("2001:db8:9::2")): None}, "the others stay as they are"


def test_node_cannot_claim_primary_address_of_another_node(ipcache: Ipcache) -> None:
    thief = NodeName("node3")
    ipcache.feed_nodes({PEER: NODE2}, ())
    before = at(ipcache, "192.0.2.2")
    ipcache.feed_nodes({thief: Node(thief, "192.0.2.3", addresses=("192.0.2.3", "192.0.2.2", "198.51.100.9"))}, ())
    assert at(ipcache, "192.0.2.2") == before
    assert at(ipcache, "198.51.100.9") == at(ipcache, "192.0.2.3")
    ipcache.feed_nodes({}, [PEER])
    assert at(ipcache, "192.0.2.2") == at(ipcache, "192.0.2.3"), "it is free now"


def test_ipcache_ignores_addresses_in_control_plane_record_of_own_node(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({ME: Node(ME, "192.0.2.1", addresses=("198.51.100.1",))}, ())
    assert at(ipcache, "198.51.100.1") is None


def test_ipcache_gives_ip_claimed_by_two_nodes_to_newer_node_until_its_removal(ipcache: Ipcache) -> None:
    third = NodeName("node3")
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_nodes({third: Node(third, "192.0.2.3", "2001:db8::2")}, ())
    assert at(ipcache, "2001:db8::2") == Location(6, ipv4_to_int("192.0.2.3"), ROUTED)
    ipcache.feed_nodes({}, [third])
    assert at(ipcache, "2001:db8::2") == Location(6, ipv4_to_int("192.0.2.2"), ROUTED)
    ipcache.feed_nodes({}, [PEER])
    assert at(ipcache, "2001:db8::2") is None


def test_ipcache_distinguishes_new_pod_reusing_ip_with_same_identity(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    numbers = set()
    for endpoint in range(1, 50):
        ipcache.feed_pods({key(endpoint): row("10.2.0.5", since=endpoint)}, [key(endpoint - 1)])
        found = at(ipcache, "10.2.0.5")
        assert found is not None
        assert 1 <= found.owner <= 0xFFFF
        numbers.add(found.owner)
    assert len(numbers) == 49


BLOCK, SIXTH = prefix("10.2.0.0/26"), prefix("fd00:2::/64")
ANY_POD = Location(Reserved.POD, ipv4_to_int("192.0.2.2"))


def test_pods_not_selected_by_policy_share_ipcache_entry_of_their_pod_cidr(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    assert ipcache.desired[BLOCK] == ipcache.desired[SIXTH] == ANY_POD
    ipcache.feed_nodes({PEER: structs.replace(NODE2, ipv4="192.0.2.9")}, ())
    assert ipcache.desired[BLOCK] == Location(Reserved.POD, ipv4_to_int("192.0.2.9"))
    ipcache.feed_nodes({PEER: structs.replace(NODE2, pod_cidrs=("fd00:2::/64",))}, ())
    assert ipcache.desired[BLOCK] == CLOSED


def test_ipcache_gives_pod_cidr_claimed_by_two_nodes_to_newer_node(ipcache: Ipcache) -> None:
    third = NodeName("node3")
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_nodes({third: Node(third, "192.0.2.3", pod_cidrs=("10.2.0.0/26",))}, ())
    assert ipcache.desired[BLOCK].tunnel == ipv4_to_int("192.0.2.3")
    ipcache.feed_nodes({}, [PEER])
    assert ipcache.desired[BLOCK].tunnel == ipv4_to_int("192.0.2.3")
    ipcache.feed_nodes({}, [third])
    assert ipcache.desired[BLOCK] == CLOSED


def test_local_pod_cidrs_have_no_ipcache_entry(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({ME: Node(ME, "192.0.2.1", pod_cidrs=("10.1.0.0/26",))}, ())
    assert prefix("10.1.0.0/26") not in ipcache.desired


@pytest.mark.parametrize("nodes_first", [True, False])
def test_policy_cidr_inside_pod_cidr_has_host_firewall(ipcache: Ipcache, nodes_first: bool) -> None:
    cidrs, outside = ("10.2.0.0/16", "10.2.0.0/28", "10.2.0.9/32", "10.9.0.0/28"), Location(1 << 24 | 9)
    if nodes_first:
        ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.feed_prefixes(dict.fromkeys(cidrs, PrefixRow(Identity(outside.identity))), ())
    if not nodes_first:
        ipcache.feed_nodes({PEER: NODE2}, ())
    assert ipcache.desired[prefix("10.2.0.0/28")] == at(ipcache, "10.2.0.9") == ANY_POD
    assert ipcache.desired[prefix("10.2.0.0/16")] == ipcache.desired[prefix("10.9.0.0/28")] == outside
    ipcache.feed_nodes({}, [PEER])
    assert at(ipcache, "10.2.0.9") == CLOSED
    ipcache.set_pools([])
    assert at(ipcache, "10.2.0.9") == outside, "there are no pods any more"


def test_ipcache_tracks_owner_of_remote_pod_ip_only_while_it_has_flows(ipcache: Ipcache) -> None:
    ipcache.feed_nodes({PEER: NODE2}, ())
    ipcache.set_generations({ip_to_int("10.2.0.9"): 7, ip_to_int("10.2.0.10"): 8, ip_to_int("203.0.113.1"): 9})
    assert at(ipcache, "10.2.0.9") == ANY_POD._replace(owner=7)
    assert at(ipcache, "203.0.113.1") is None, "it is in no block"
    ipcache.feed_pods({key(1): row("10.2.0.10")}, ())
    assert at(ipcache, "10.2.0.10") == pod(300, "192.0.2.2"), "policy tells it apart"
    ipcache.take_changes()
    ipcache.set_generations({ip_to_int("10.2.0.9"): 8, ip_to_int("10.2.0.10"): 8})
    assert ipcache.take_changes() == {Prefix(ip_to_int("10.2.0.9")): ANY_POD._replace(owner=8)}
    ipcache.set_generations({})
    assert at(ipcache, "10.2.0.9") is None


def test_ipcache_ip_owner_entry_follows_update_and_removal_of_its_node(ipcache: Ipcache) -> None:
    ipcache.set_generations({ip_to_int("10.2.0.9"): 7})
    assert at(ipcache, "10.2.0.9") is None
    ipcache.feed_nodes({PEER: NODE2}, ())
    assert at(ipcache, "10.2.0.9") == ANY_POD._replace(owner=7)
    ipcache.feed_nodes({PEER: structs.replace(NODE2, ipv4="192.0.2.9")}, ())
    assert at(ipcache, "10.2.0.9") == ANY_POD._replace(owner=7, tunnel=ipv4_to_int("192.0.2.9"))
    ipcache.feed_nodes({}, [PEER])
    assert at(ipcache, "10.2.0.9") is None


def test_previous_gateway_ip_loses_the_host_identity(ipcache: Ipcache) -> None:
    ipcache.set_gateways([ip_to_int("10.0.0.1")])
    ipcache.set_gateways([ip_to_int("10.244.0.1")])
    assert (at(ipcache, "10.0.0.1"), at(ipcache, "10.244.0.1")) == (None, Location(1))
