"""Tests which ipcache entries of remote clusters are accepted, and which entry wins a conflict."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.tables import Node, PodAddresses, PodKey, PrefixRow, owner_number
from services.agent.base.address import Prefix, ip_to_int, prefix
from services.agent.core.ipcache.desired import Ipcache
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.prefixes import PrefixMap

SHIFT, OF_B = 16, 2 << 16 | Reserved.POD
NETWORK = Location(OF_B, 0, IpcacheFlag.FOREIGN | IpcacheFlag.UNPLACED)
BLOCK = Location(OF_B, 17, IpcacheFlag.FOREIGN)
GATEWAY = Location(Reserved.REMOTE_NODE, 17, IpcacheFlag.FOREIGN)
PLACES = {prefix("10.2.0.0/16"): NETWORK, prefix("10.2.1.0/24"): BLOCK, prefix("10.2.1.1"): GATEWAY}
WEB = PodKey(Identity(2 << 16 | 300), NodeName("b/node1"), EndpointId(1))
POD = prefix("10.2.1.9")


@pytest.fixture
def ipcache() -> Ipcache:
    made = Ipcache(NodeName("node1"), "192.0.2.1")
    made.set_remote_prefixes(PLACES, SHIFT)
    return made


def test_remote_cluster_pod_ipcache_entry_depends_on_its_pod_cidr(ipcache: Ipcache) -> None:
    ipcache.feed_pods({WEB: PodAddresses("10.2.1.9")}, ())
    entry = Location(WEB.identity, 17, IpcacheFlag.FOREIGN, owner_number(WEB.node, WEB.id))
    assert ipcache.desired[POD] == entry
    ipcache.set_remote_prefixes({prefix("10.2.1.0/24"): None}, SHIFT)
    assert POD not in ipcache.desired
    ipcache.set_remote_prefixes({prefix("10.2.1.0/24"): BLOCK._replace(tunnel=18)}, SHIFT)
    assert ipcache.desired[POD] == entry._replace(tunnel=18)
    ipcache.feed_pods({}, [WEB])
    assert POD not in ipcache.desired


@pytest.mark.parametrize("identity", [300, 1 << 16 | 300, 3 << 16 | 300, 1 << 24 | 2 << 16 | 300])
def test_ipcache_ignores_pod_ip_claimed_by_wrong_cluster(ipcache: Ipcache, identity: Identity) -> None:
    """A row of one remote cluster claims an address that belongs to another."""
    ipcache.feed_pods({PodKey(identity, NodeName("c/node1"), WEB.id): PodAddresses("10.2.1.9", "", Revision(9))}, ())
    assert POD not in ipcache.desired
    ipcache.feed_pods({WEB: PodAddresses("10.2.1.9")}, ())
    assert ipcache.desired[POD].identity == WEB.identity


@pytest.mark.parametrize("address", ["10.1.2.9", "192.0.2.2", "8.8.8.8", "10.2.1.1", "10.2.7.7"])
def test_remote_pod_outside_its_cluster_cidrs_is_ignored(ipcache: Ipcache, address: str) -> None:
    ipcache.feed_nodes({NodeName("node2"): Node(NodeName("node2"), "192.0.2.2", pod_cidrs=("10.1.2.0/24",))}, ())
    ipcache.take_changes()
    ipcache.feed_pods({WEB: PodAddresses(address)}, ())
    assert ipcache.take_changes() == {}


def test_policy_cidr_does_not_override_remote_cluster_pods(ipcache: Ipcache) -> None:
    named = ("10.0.0.0/8", "10.2.0.0/16", "10.2.0.0/20", "10.2.1.128/25", "10.2.1.1/32")
    ipcache.feed_prefixes({cidr: PrefixRow(Identity(1 << 24 | 1)) for cidr in named}, ())
    outside = Location(1 << 24 | 1)
    assert [ipcache.desired[prefix(cidr)] for cidr in named] == [outside, NETWORK, NETWORK, BLOCK, GATEWAY]
    ipcache.set_remote_prefixes(dict.fromkeys(PLACES), SHIFT)
    assert {ipcache.desired[prefix(cidr)] for cidr in named} == {outside}


def test_ipcache_tracks_owner_of_remote_cluster_ip_with_flows(ipcache: Ipcache) -> None:
    ipcache.set_generations({ip_to_int("10.2.1.9"): 77})
    assert ipcache.desired[POD] == BLOCK._replace(owner=77)


PREFIXES = st.builds(
    lambda address, bits: Prefix(address >> bits << bits, 128 - bits), st.integers(0, 15), st.integers(0, 4)
)


@settings(max_examples=100)
@given(st.lists(st.tuples(PREFIXES, st.none() | st.integers(0, 3))), PREFIXES)
def test_ip_prefix_lookup_matches_linear_search(puts: list[tuple[Prefix, int | None]], asked: Prefix) -> None:
    found = PrefixMap[int]()
    for each, value in puts:
        found.put(each, value)
    model = sorted((each, value) for each, value in dict(puts).items() if value is not None)
    assert found.within(asked) == [each for each, _ in model if asked.holds(each)]
    assert list(found.all_matches(asked)) == [value for each, value in reversed(model) if each.holds(asked)]
