"""Identities of node addresses in the desired ipcache, also across a restart."""

from cilia.contracts.identities import Reserved, host_range, node_range
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.tables import Node, PrefixRow
from services.agent.base.address import prefix
from services.agent.core.ipcache.desired import Ipcache

OWN, OTHER = "192.0.2.1/32", "192.0.2.2/32"
ROW = PrefixRow(Identity(node_range()[0]), Identity(host_range()[0]))


def started() -> Ipcache:
    ipcache = Ipcache(NodeName("n1"), "192.0.2.1")
    ipcache.feed_nodes({NodeName("n2"): Node(NodeName("n2"), "192.0.2.2")}, ())
    return ipcache


def identities(ipcache: Ipcache) -> list[int]:
    return [ipcache.desired[prefix(each)].identity for each in (OWN, OTHER)]


def test_restarted_agent_keeps_node_identities_until_cidr_identities_sync() -> None:
    before, after = started(), started()
    before.feed_prefixes({OWN: ROW, OTHER: ROW}, ())
    after.adopt(before.desired)
    assert identities(before) == identities(after) == [ROW.host, ROW.identity]
    after.drop_adopted([OWN])
    assert identities(after) == [ROW.host, Reserved.REMOTE_NODE]
    after.feed_prefixes({OWN: PrefixRow(ROW.identity)}, ())
    before.feed_prefixes({}, (OWN, OTHER))
    assert identities(before) == identities(after) == [Reserved.HOST, Reserved.REMOTE_NODE]
