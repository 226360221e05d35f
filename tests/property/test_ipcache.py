"""The ipcache combines the tables of nodes, prefixes and pod addresses, which have no order."""

from dataclasses import dataclass, field
from itertools import combinations

from hypothesis import example, given
from hypothesis import strategies as st

from cilia.contracts.identities import NODE_SCOPE
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.tables import Node, PodAddresses, PodKey, PrefixRow
from services.agent.base.address import ip_to_int
from services.agent.core.ipcache.desired import Ipcache

ME = NodeName("node1")
NAMES = st.sampled_from([ME, NodeName("node2"), NodeName("node3")])
UNDERLAY = ["192.0.2.2", "192.0.2.3", "192.0.2.4"]
BLOCKS = ["10.2.0.0/26", "10.3.0.0/26", "fd00:2::/64"]
POD_ADDRESSES = ["10.2.0.5", "10.3.0.5", "10.4.0.5"]
CIDRS = ["0.0.0.0/0", "10.2.0.0/26", "10.2.0.0/28", "10.2.0.1/32", "10.2.0.5/32", "10.3.0.1/32", "fd00:2::1/128"]
LABELLED = PrefixRow(Identity(NODE_SCOPE + 1))


def some(values: list[str]) -> st.SearchStrategy[tuple[str, ...]]:
    return st.lists(st.sampled_from(values), unique=True, max_size=2).map(tuple)


def node_rows(name: NodeName) -> st.SearchStrategy:
    row = st.builds(Node, st.just(name), st.sampled_from(UNDERLAY), pod_cidrs=some(BLOCKS), addresses=some(UNDERLAY))
    return st.tuples(st.just("nodes"), st.just(name), st.none() | row)


def pod_rows(number: int) -> st.SearchStrategy:
    key = st.builds(PodKey, st.just(Identity(300)), st.just(NodeName(f"node{number}")), st.just(EndpointId(number)))
    row = st.builds(PodAddresses, st.sampled_from(POD_ADDRESSES), st.just(""), st.just(Revision(number)))
    return st.tuples(st.just("pods"), key, st.none() | row)


PREFIX_ROWS = st.tuples(
    st.just("prefixes"),
    st.sampled_from([*CIDRS, *(f"{address}/32" for address in UNDERLAY)]),
    st.sampled_from([None, LABELLED, PrefixRow(Identity(1 << 24 | 7))]),
)
GENERATIONS = st.tuples(
    st.just("generations"), st.sampled_from([*POD_ADDRESSES, "10.2.0.1"]).map(ip_to_int), st.sampled_from([None, 5])
)
CHANGES = NAMES.flatmap(node_rows) | PREFIX_ROWS | st.integers(1, 3).flatmap(pod_rows) | GENERATIONS
NODE2 = Node(NodeName("node2"), "192.0.2.2", pod_cidrs=("10.2.0.0/26",))


@dataclass
class Tables:
    """An ipcache, the rows that it was fed, and the map that its changes produce."""

    ipcache: Ipcache = field(default_factory=lambda: Ipcache(ME, "192.0.2.1"))
    rows: dict = field(default_factory=lambda: {"nodes": {}, "prefixes": {}, "pods": {}, "generations": {}})
    kernel: dict = field(default_factory=dict)

    def feed(self, changes: list) -> None:
        """Feed one batch for each table, as a delta or a new snapshot does."""
        for table in dict.fromkeys(table for table, _, _ in changes):
            batch = {key: row for name, key, row in changes if name == table}
            upserts = {key: row for key, row in batch.items() if row is not None}
            removes = [key for key in batch.keys() - upserts.keys() if self.rows[table].pop(key, None)]
            self.rows[table] |= upserts
            if table == "generations":
                self.ipcache.set_generations(self.rows[table])
            else:
                getattr(self.ipcache, f"feed_{table}")(upserts, removes)
        self.kernel = {key: entry for key, entry in (self.kernel | self.ipcache.take_changes()).items() if entry}

    def remove_rival_nodes(self) -> None:
        """Remove a node of each pair that claims one address, because the newer claim wins."""
        for first, second in combinations(list(self.rows["nodes"].values()), 2):
            is_rival = first.ipv4 == second.ipv4 or {*first.pod_cidrs} & {*second.pod_cidrs}
            if is_rival or {*first.addresses} & {*second.addresses}:
                self.feed([("nodes", second.name, None)])


@given(st.lists(st.lists(CHANGES, min_size=1, max_size=4), max_size=12))
@example([[("nodes", NODE2.name, NODE2), ("prefixes", "10.2.0.1/32", LABELLED)], [("nodes", NODE2.name, None)]])
def test_ipcache_equals_a_fresh_one_after_rows_and_deletions_in_any_order(batches: list[list]) -> None:
    fed, fresh = Tables(), Tables()
    for batch in batches:
        fed.feed(batch)
    fed.remove_rival_nodes()
    fed.ipcache.set_pools(())  # opens the lost blocks, which a fresh ipcache cannot know
    fed.feed([])
    fresh.feed([(table, key, row) for table, rows in fed.rows.items() for key, row in rows.items()])
    assert fed.kernel == fed.ipcache.desired == fresh.ipcache.desired
