"""Takes a snapshot of a node's per-pod state, so that tests can detect leaks."""

from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.agent import AgentStatus, LocalEndpoint, LocalEndpoints, MapList
from cilia.contracts.messages import Empty
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.netlink.queries import read_links

COUNTED: Final = frozenset({"cilia_endpoints", "cilia_gateways"})
Holdings = dict[str, object]


def endpoints(cluster: LocalCluster, node: str) -> tuple[LocalEndpoint, ...]:
    """Return a node's endpoints."""
    return cluster.agent_call(node, "endpoint-list", Empty(), LocalEndpoints).endpoints


def holdings(cluster: LocalCluster, node: str) -> Holdings:
    """Return what a pod could leave on a node: endpoints, links, map entries, pins, records."""
    with inside(netns_path(cluster.layout.namespace(node))), RtNetlink() as netlink:
        links = sorted(link.name for link in read_links(netlink).values())
    maps = cluster.agent_call(node, "map-list", Empty(), MapList).maps
    status = cluster.agent_call(node, "status", Empty(), AgentStatus)
    state = cluster.layout.node_state(node)
    return {
        "endpoints": [each.name for each in endpoints(cluster, node)],
        "links": links,
        "entries": {each.name: each.entries for each in maps if each.name in COUNTED},
        "pins": sorted(str(path) for path in cluster.layout.pins.rglob("*")),
        "records": sorted(path.name for name in ("endpoints", "deletions") for path in (state / name).glob("*")),
        "pending": sum(loop.pending for loop in status.loops),
    }
