"""Creates the underlay and the etcd of a local cluster, with nodes that are prepared for Cilium."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import STARTUP_SECONDS, remove
from cilia.cli.localcluster.health import wait_until_healthy
from cilia.cli.localcluster.layout import Layout, node_addresses
from cilia.cli.localcluster.state import StartedProcess, UnderlayNode
from cilia.cli.localcluster.underlay import create_underlay
from cilia.contracts.ids import NodeName
from laboratory.cilium.node import CiliumNode, cilium_node


class CiliumCluster(NamedTuple):
    """etcd and the nodes, by name. The underlay has no route to the machine or beyond it."""

    layout: Layout
    etcd: StartedProcess
    nodes: Mapping[str, CiliumNode]


@contextmanager
def cilium_cluster(programs: Path, name: str, cgroups: Mapping[str, Path]) -> Iterator[CiliumCluster]:
    """Run etcd for the block, with a node for each entry of ``cgroups``. No agent is started."""
    layout = Layout(name)
    members = [UnderlayNode(NodeName(node), *map(str, node_addresses(at))) for at, node in enumerate(cgroups)]
    layout.directory.mkdir(0o700, parents=True)
    with ExitStack() as stack:
        stack.callback(remove, layout)
        create_underlay(layout, members)
        etcd = processes.start(layout, "etcd", *processes.commands(layout, (), 1, "", {}, {}, None)["etcd"])
        stack.callback(processes.terminate, [etcd])
        wait_until_healthy(layout, {"etcd": etcd}, timeout_seconds=STARTUP_SECONDS)
        nodes = [stack.enter_context(cilium_node(programs, layout, each, cgroups[each.name])) for each in members]
        yield CiliumCluster(layout, etcd, dict(zip(cgroups, nodes, strict=True)))
