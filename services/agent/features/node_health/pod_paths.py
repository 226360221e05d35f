"""Finds broken pod paths to nodes and remote clusters quickly, and names the rules that they need.

A round of health probes takes a minute, and covers only the local cluster. Several times per round,
this subsystem sends one probe to each of three nodes, and one to each remote cluster.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Final
from zlib import crc32

from cilia.bus.rpc.calls import Calls
from cilia.contracts.encryption import DEVICES, Phase, Plan
from cilia.contracts.node_health import AGENT_MESH_PROBE, ClusterProbed, ProbeCluster, Reachability
from cilia.contracts.tables import Node
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Subsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.node_health.firewall_advice import (
    PROBE_ADVICE,
    advise_encrypted,
    advise_unencrypted,
    uses_tunnel,
)
from services.agent.features.node_health.packets import Packet, Path, expects_endpoints, pod_network_probes
from services.agent.features.node_health.peers import Member
from services.agent.features.node_health.raw_sockets import find_silent
from services.agent.features.node_health.subsystem import HealthSubsystem

log = logging.getLogger(__name__)

CHECKS_PER_ROUND: Final = 6
MIN_INTERVAL_SECONDS, RECHECK_SECONDS, TABLE_SECONDS = 10.0, 2.0, 2.0
MAX_NAMED: Final = 3
MAX_REMOTE_NODES: Final = 8
"""A remote cluster is unreachable if none of this many nodes replies."""


class PodPathSubsystem(Subsystem):
    """Reports the nodes and clusters that pod traffic does not reach.

    Args:
        plan: Returns the encryption plan that the node follows.
    """

    def __init__(
        self, config: Config, kernel: Kernel, node: NodeSubsystem, health: HealthSubsystem, plan: Callable[[], Plan]
    ) -> None:
        self._config, self._kernel, self._health, self._plan = config, kernel, health, plan
        self._remote_nodes = node.remote_nodes
        self._silent_clusters: set[str] = set()
        self._unreachable_clusters: set[str] = set()
        """The clusters that were silent in two consecutive checks."""
        self._proven_clusters: set[str] = set()
        """The clusters that have replied, so their firewalls pass the probes."""

    def loops(self) -> dict[str, Loop]:
        """Return the loop that probes, unless health probes are off."""
        return {"pod paths": self._run} if self._config.health.period_seconds else {}

    def calls(self) -> Calls:
        """Return the call that probes a remote cluster."""
        return AGENT_MESH_PROBE.handled_by(self._probe_cluster)

    def warnings(self) -> Iterator[str]:
        """Yield the broken paths, with the rules that they need."""
        by_advice = defaultdict[str, list[str]](list)
        for peer in islice(filter(self._may_be_filtered, self._health.peers.unhealthy()), MAX_NAMED):
            by_advice[self._advise(peer.row)].append(peer.row.name)
        for advice, names in by_advice.items():
            yield f"the pod network of {', '.join(sorted(names))} does not reply; {advice}; {PROBE_ADVICE}"
        yield from map(self._describe_cluster, sorted(self._unreachable_clusters))

    async def _run(self) -> None:
        interval = max(MIN_INTERVAL_SECONDS, self._config.health.period_seconds / CHECKS_PER_ROUND)
        while True:
            await asyncio.sleep(RECHECK_SECONDS if self._silent_clusters - self._unreachable_clusters else interval)
            neighbours = map(self._health.prober.check_pod_path, self._health.peers.neighbours())
            await asyncio.gather(self._check_clusters(), *neighbours)

    async def _check_clusters(self) -> None:
        try:
            silent = await self._find_silent_clusters(self._remote_nodes.shards)
        except OSError as error:
            log.warning("failed to probe the remote clusters, will retry: %s", error)
        else:
            self._silent_clusters, self._unreachable_clusters = silent, silent & self._silent_clusters

    async def _probe_cluster(self, request: ProbeCluster) -> ClusterProbed:
        name = request.cluster
        if not self._config.health.period_seconds:
            return ClusterProbed()
        if not await finishes_within(TABLE_SECONDS, self._remote_nodes.wait_until(lambda: any(self._probes_of(name)))):
            return ClusterProbed()
        if await self._find_silent_clusters([name]):
            return ClusterProbed(problem=self._describe_cluster(name))
        self._unreachable_clusters.discard(name)
        return ClusterProbed(is_reachable=name in self._proven_clusters)

    async def _find_silent_clusters(self, names: Iterable[str]) -> set[str]:
        """Return the clusters whose silence shows a fault.

        Without health endpoints, input chains may drop all probes while the pods are reachable.
        """
        health, targets = self._config.health, dict[str, Iterable[Packet]]()
        for name in names:
            if first := next(probes := self._probes_of(name), None):
                targets[name] = chain([first], probes)
        silent = await find_silent(targets, health.timeout_seconds)
        self._proven_clusters |= targets.keys() - silent
        return silent if expects_endpoints(health) else silent & self._proven_clusters

    def _probes_of(self, cluster: str) -> Iterator[Packet]:
        own = self._health.peers.own
        for row in self._nodes_of(cluster):
            if own and bool(row.wireguard) == bool(own.row.wireguard):  # ipam reports a mismatch
                yield from pod_network_probes(self._config.health, own.row, row, Path())

    def _nodes_of(self, cluster: str) -> list[Node]:
        """Return a few nodes. Agents choose different ones, so that no node gets all probes."""
        rows = self._remote_nodes.rows(cluster).values()
        start = crc32(self._config.node.encode()) % (len(rows) or 1)
        return [*islice(chain(rows, rows), start, start + min(len(rows), MAX_REMOTE_NODES))]

    def _describe_cluster(self, name: str) -> str:
        if not (nodes := self._nodes_of(name)):
            return ""
        return f"the pod network of cluster {name} does not reply; {self._advise(nodes[0])}; {PROBE_ADVICE}"

    def _may_be_filtered(self, peer: Member) -> bool:
        """Return True if a node's pod path is broken, and neither its death nor its mode is why."""
        failing, own = set(peer.health.failing), self._health.peers.own
        is_cut = peer.health.state is Reachability.UNREACHABLE and {"pods/icmp/ipv4", "pods/tcp/ipv4"} <= failing
        shares_path = self._plan().step.phase.includes(Phase.NODES_SENDING)
        is_down = {"node/icmp/ipv4", "node/tcp/ipv4"} <= failing and not shares_path
        return is_cut and not is_down and own is not None and peer.row.routing in ("", own.row.routing)

    def _advise(self, peer: Node) -> str:
        plan, port = self._plan(), self._config.vxlan_port
        if (slot := plan.step.sending_slot) is None:
            is_tunnelled = uses_tunnel(self._config, self._kernel.devices, peer)
            return f"firewalls must {advise_unencrypted(port if is_tunnelled else 0)}"
        if not any(key.slot == slot for key in peer.wireguard):
            return f"{peer.name} has no WireGuard key for {DEVICES[slot]}; see 'cilia encrypt status'"
        return (
            f"WireGuard must run at both ends, and firewalls must accept UDP port {plan.port + slot} between the nodes, "
            f"and {advise_encrypted(port)}"
        )
