import msgspec

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.keys import Block, FormerGrant, Keys
from cilia.contracts.tables import NODES, POOLS, STALE_NODES, Node, Pool, Staleness
from cilia.store.replica.cache import RowChange
from services.ipam.cache import IpamCache, StaleMark

KEYS = Keys("test")
N1, N2 = NodeName("n1"), NodeName("n2")
R1 = Revision(1)
CIDR = "10.244.0.64/26"


def cache() -> IpamCache:
    made = IpamCache(KEYS)
    made.put(KEYS.block("default", CIDR), msgspec.json.encode(Block(CIDR, N1, "default")), R1)
    made.put(KEYS.former_grant(N1), msgspec.json.encode(FormerGrant((CIDR,))), R1)
    made.put(KEYS.node(N1), msgspec.json.encode(Node(N1, "192.0.2.1", pod_cidrs=(CIDR,))), R1)
    return made


def test_ipam_cache_publishes_nodes_and_pools_from_etcd() -> None:
    node, pool = Node(N1, "192.0.2.1"), Pool("10.244.0.0/16", 26)
    fresh = IpamCache(KEYS)
    assert fresh.put(KEYS.node(N1), msgspec.json.encode(node), R1) == (RowChange(NODES, N1, node),)
    assert fresh.put(KEYS.pool("default"), msgspec.json.encode(pool), R1) == (RowChange(POOLS, "default", pool),)
    assert fresh.delete(KEYS.node(N1)) == (RowChange(NODES, N1, None),)
    assert fresh.delete(KEYS.pool("default")) == (RowChange(POOLS, "default", None),)


def test_ipam_cache_publishes_node_marked_stale_in_etcd() -> None:
    some, mark = cache(), Staleness(7, 60.0)
    assert some.put(KEYS.stale_node(N1), msgspec.json.encode(mark), Revision(4)) == (RowChange(STALE_NODES, N1, mark),)
    assert some.stale == {N1: StaleMark(mark, Revision(4))}
    assert some.delete(KEYS.stale_node(N1)) == (RowChange(STALE_NODES, N1, None),)
    assert some.stale == {}
    assert list(some.nodes) == [N1]


def test_pod_cidr_stays_allocated_until_its_etcd_key_is_deleted() -> None:
    some = cache()
    assert some.granted_blocks("default") == {CIDR}
    some.delete(KEYS.block("default", CIDR))
    assert some.granted_blocks("default") == frozenset()


def test_pod_cidrs_of_removed_node_are_withheld_only_from_other_nodes() -> None:
    some = cache()
    assert some.blocks_of_absent_nodes(N2) == set()
    some.delete(KEYS.node(N1))
    some.delete(KEYS.block("default", CIDR))
    assert some.blocks_of_absent_nodes(N2) == {CIDR}
    assert some.blocks_of_absent_nodes(N1) == set()


def test_returning_node_regains_its_pod_cidrs_that_are_still_free() -> None:
    some = cache()
    some.put(KEYS.pool("default"), msgspec.json.encode(Pool("10.244.0.0/16", 26)), R1)
    some.put(KEYS.former_grant(N1), msgspec.json.encode(FormerGrant((CIDR, "10.244.0.128/26", "10.99.0.0/26"))), R1)
    assert some.reclaimable_blocks(N1) == (CIDR, "10.244.0.128/26"), "its removal may not have come here yet"
    assert some.reclaimable_blocks(N2, (CIDR,)) == ()
    some.delete(KEYS.block("default", CIDR))
    assert some.reclaimable_blocks(N1) == (CIDR, "10.244.0.128/26")
    assert some.reclaimable_blocks(N2) == ()
    assert some.reclaimable_blocks(N2, ("10.244.1.0/26", "10.99.0.0/26")) == ("10.244.1.0/26",)
