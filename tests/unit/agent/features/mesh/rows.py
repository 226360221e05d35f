"""Table rows for a mesh of three clusters, in which ``a`` is the local cluster."""

from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import Node

OURS = Cluster("a", 1, 8, ("10.1.0.0/16",), is_local=True, scale=2)
B = Cluster("b", 2, 8, ("10.2.0.0/16", "fd00:2::/48"), scale=2, node_networks=("192.0.2.16/28",))
C = Cluster("c", 3, 8, ("10.3.0.0/16",), scale=4, node_networks=("192.0.2.32/28",))
OF_B, OF_C = B.numbering.unknown_pod, C.numbering.unknown_pod

ME = Node(NodeName("node1"), "192.0.2.1", pod_cidrs=("10.1.1.0/24",))
A2 = Node(NodeName("node2"), "192.0.2.2", pod_cidrs=("10.1.2.0/24",), addresses=("198.51.100.2",))
B1 = Node(NodeName("b/node1"), "192.0.2.17", "2001:db8::17", pod_cidrs=("10.2.1.0/24", "fd00:2:0:1::/64"))
B2 = Node(NodeName("b/node2"), "192.0.2.18", pod_cidrs=("10.2.2.0/24",))
C1 = Node(NodeName("c/node1"), "192.0.2.33", pod_cidrs=("10.3.1.0/24",))


def named(*nodes: Node) -> dict[NodeName, Node]:
    return {node.name: node for node in nodes}
