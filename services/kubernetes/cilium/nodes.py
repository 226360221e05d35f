"""Registers Cilium's nodes with ipam, and keeps the CiliumNodes of moved nodes true, on the leader.

A node keeps its name, its blocks and its CiliumNode when it moves, in either direction.
"""

from functools import partial
from ipaddress import ip_network
from typing import Final

from cilia.contracts import tables
from cilia.contracts.ipam import IPAM_REGISTER, IPAM_UNREGISTER, RegisterNode, UnregisterNode
from cilia.contracts.migration import NETWORK_LABEL, NodeNetwork
from cilia.contracts.names import node_name
from cilia.runtime.errors import Refused
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.store import Store
from services.kubernetes.cilium_node import ROUTER, CiliumNode, NodeAddress
from services.kubernetes.node import Node
from services.kubernetes.term import Term
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 8
MAX_BACKOFF_SECONDS: Final = 10.0
POOLS: Final = {4: "default", 6: "default6"}
"""The pools of the Helm chart, by IP version."""


class CiliumNodes:
    """Reconciles the Nodes, the CiliumNodes and the nodes table.

    Attributes:
        refusals: Node -> why ipam does not register it.
    """

    def __init__(self, nodes: Store[Node], known: Reflector[CiliumNode], members: Store[tables.Node]) -> None:
        self._nodes, self._known, self._members = nodes, known, members
        self.refusals: dict[str, str] = {}

    async def run(self, term: Term) -> None:
        """Reconcile until cancelled."""
        queue = WorkQueue("Cilium's node", partial(self.reconcile, term), max_delay_seconds=MAX_BACKOFF_SECONDS)

        def add_member(name: str) -> None:
            member = self._members.objects.get(name)
            queue.add(member.in_kubernetes if member else names.get(name, name))

        def add_node(key: str) -> None:
            names[node_name(key)] = key
            queue.add(key)

        names: dict[str, str] = {}
        try:
            with self._nodes.subscribe(add_node), self._known.subscribe(add_node), self._members.subscribe(add_member):
                await queue.run(WORKERS)
        finally:
            self.refusals.clear()

    async def reconcile(self, term: Term, key: str) -> bool:
        """Reconcile one Node. The Node subsystem unregisters deleted Nodes."""
        node, known = self._nodes.objects.get(key), self._known.objects.get(key)
        member = self._members.objects.get(node_name(key))
        self.refusals.pop(key, None)
        if node is None:
            return True
        network = node.metadata.labels.get(NETWORK_LABEL)
        if network in (NodeNetwork.NONE, NodeNetwork.CILIA):
            if known and member and not member.runs_cilium and network == NodeNetwork.CILIA:
                await self._publish_gateways(term, known, member)
        elif known and known.spec.ipam.pod_cidrs and known.underlay_address(4):
            await self._register(term, registration_of(key, known), member)
        elif member and member.runs_cilium:
            await term.bus.call(IPAM_UNREGISTER, UnregisterNode(member.name))
        return True

    async def _register(self, term: Term, request: RegisterNode, member: tables.Node | None) -> None:
        wanted = request.ipv4, request.ipv6, set(request.assigned), request.cilium_routers
        if member and member.runs_cilium and wanted == (member.ipv4, member.ipv6, {*member.pod_cidrs}, member.gateways):
            return
        try:
            await term.bus.call(IPAM_REGISTER, request)
        except Refused as refused:
            self.refusals[request.in_kubernetes] = refused.problem.message
            raise

    async def _publish_gateways(self, term: Term, known: CiliumNode, member: tables.Node) -> None:
        """Replace the addresses that Cilium's agent had chosen, because pods may get them now."""
        if known.routers != member.gateways or any(known.spec.health.values()):
            kept = [each for each in known.spec.addresses if each.type != ROUTER]
            addresses = [*kept, *(NodeAddress(ROUTER, each) for each in member.gateways)]
            await term.api.patch(
                self._known.resource, known.metadata, {"spec": {"addresses": addresses, "health": None}}
            )


def registration_of(key: str, known: CiliumNode) -> RegisterNode:
    """Return the request that registers a node that runs Cilium."""
    blocks = tuple(sorted(known.spec.ipam.pod_cidrs, key=lambda cidr: ip_network(cidr).version))
    versions = {ip_network(cidr).version for cidr in blocks}
    return RegisterNode(
        node_name(key),
        known.underlay_address(4),
        known.underlay_address(6),
        pool=POOLS[4] if 4 in versions else "",
        pool6=POOLS[6] if 6 in versions else "",
        assigned=blocks,
        in_kubernetes=key,
        runs_cilium=True,
        cilium_routers=known.routers,
    )
