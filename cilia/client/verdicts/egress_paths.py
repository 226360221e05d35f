"""Adds to ``cilia policy explain`` the egress gateway that a flow leaves through, or its drop."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_network

from msgspec.structs import replace

from cilia.client.egress import read_egress_policies
from cilia.client.service_names import as_address
from cilia.client.session import Session
from cilia.contracts.agent import LocalEndpoint
from cilia.contracts.egress import (
    AGENT_EGRESS,
    EGRESS_NODES,
    AskEgress,
    EgressPolicy,
    EgressStatus,
    GatewayGroup,
    ServedGroup,
    UsedGroup,
)
from cilia.contracts.explanations import EgressPath, Explained, Side, VerdictReason
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import PREFIXES
from cilia.model.egress.matching import Selection, match, rank_groups, select
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.runtime.text.lists import join_few

NO_GATEWAY = "no-egress-gateway"
NAT_PROTOCOLS = ("TCP", "UDP", "ICMP", "ICMPV6")


@dataclass(slots=True)
class EgressPaths:
    """Finds the gateways of flows. It reads each table and asks each agent once."""

    session: Session
    _policies: dict[str, EgressPolicy] | None = None
    _api_servers: set[str] = field(default_factory=set)
    _node_labels: dict[NodeName, dict[str, str] | None] = field(default_factory=dict)
    _reports: dict[NodeName, EgressStatus] = field(default_factory=dict)

    async def add_to(self, explained: Explained, pods: Sequence[LocalEndpoint]) -> Explained:
        """Return an explanation with its pods' paths. It is denied if any of them is dropped."""
        if not _leaves_cluster(explained):
            return explained
        try:
            paths, notes = await self._find(as_address(explained.destination), pods)
        except (Refused, Unavailable) as error:
            self.session.reporter.warn(f"failed to look up the flow's egress gateway: {error}")
            self._policies = {}
            return explained
        if explained.protocol.upper() not in NAT_PROTOCOLS:
            problem = f"gateways do not pass {explained.protocol}"
            paths = [each if each.drop else replace(each, drop="nat-protocol", problem=problem) for each in paths]
        side = explained.egress
        if cause := next((each.drop for each in paths if each.drop), ""):
            side = Side(side.direction, side.subject, False, VerdictReason.PROHIBITED, blocked_by=cause)
        side = replace(side, notes=(*explained.egress.notes, *_describe(paths), *dict.fromkeys(notes)))
        return replace(explained, allowed=not cause, egress=side, egress_paths=tuple(paths))

    async def _find(self, address: str, pods: Sequence[LocalEndpoint]) -> tuple[list[EgressPath], list[str]]:
        policies = await self._read_policies()
        if not policies or (address and str(ip_network(address)) in self._api_servers):
            return [], []
        if not pods:
            return [], ["egress gateway policies are evaluated only for pods that an agent reports"]
        paths = []
        notes = [
            f"egress gateway policy {each.name} is not evaluated: {each.unknown}" for each in policies if each.unknown
        ]
        for pod in pods:
            name, known = f"{pod.namespace}/{pod.name}", (each for each in policies if not each.unknown)
            selections = select(known, {*pod.labels} - {*pod.ignored_labels}, await self._labels_of(pod.node), name)
            if selections and not address:
                names = join_few(each.policy.name for each in selections)
                notes.append(f"egress gateway policy {names} may apply; give an address as the destination")
            elif selections and (selection := match(selections, address)):
                paths.append(await self._trace(name, pod.node, selection, address))
            notes += (f"on {pod.node}, {each}" for each in (await self._report_of(pod.node)).obstacles)
        return paths, notes

    async def _trace(self, pod: str, node: NodeName, selection: Selection, destination: str) -> EgressPath:
        """Follow the first of the pod's groups that works, as the pod's agent does."""
        policy, start = selection.policy, EgressPath(pod, selection.policy.name)
        if selection.group is None:
            return replace(start, drop=NO_GATEWAY, problem=f"its labels or those of {node} are not known yet")
        draining = {each.name for group in policy.groups for each in group.nodes if each.is_draining}
        paths = [await self._trace_group(start, node, group, destination) for group in rank_groups(policy, pod)]
        paths.sort(key=lambda each: (not each.gateway, each.gateway in draining))
        others = dict.fromkeys(name for each in paths for name in (each.gateway, *each.standbys))
        return replace(paths[0], standbys=tuple(name for name in others if name not in ("", paths[0].gateway)))

    async def _trace_group(self, path: EgressPath, node: NodeName, group: GatewayGroup, destination: str) -> EgressPath:
        used = (await self._report_of(node)).used.get(group.id)
        if used is None:
            return replace(path, problem=f"the agent of {node} reports no gateway for it")
        if not group.nodes:
            return replace(path, drop=NO_GATEWAY, problem=group.why_empty)
        if not used.gateway:
            names = join_few(each.name for each in group.nodes)
            return replace(path, drop=NO_GATEWAY, problem=f"{node} gets no response from {names}")
        usable = await self._find_usable(group, used, is_ipv6=":" in destination)
        if not usable:
            return replace(path, drop=NO_GATEWAY, problem=f"{used.gateway} has no address of that IP family")
        gateway, *standbys = usable
        return replace(path, gateway=gateway, address=usable[gateway], standbys=tuple(standbys))

    async def _find_usable(self, group: GatewayGroup, used: UsedGroup, *, is_ipv6: bool) -> dict[str, str]:
        """Return the gateways of one IP family in the order of their use, with their addresses."""
        usable: dict[str, str] = {}
        for node in sorted(group.nodes, key=lambda each: (each.name != used.gateway, each.is_draining)):
            if node.name in (used.gateway, *used.responding):
                served = (await self._report_of(node.name)).served.get(group.id, ServedGroup())
                addresses = served.addresses or group.addresses
                address = next((each for each in addresses if (":" in each) == is_ipv6), "")
                if address or not addresses:  # without its agent, a gateway works with an unknown address
                    usable[node.name] = address
        return usable

    async def _read_policies(self) -> list[EgressPolicy]:
        if self._policies is None:
            try:
                self._policies = await read_egress_policies(self.session) or {}
            except NoResponders:  # the lookup of Services has reported it
                self._policies = {}
            if self._policies:
                self._api_servers = {
                    key for key, row in (await self.session.read(PREFIXES)).items() if row.is_api_server
                }
        return [*self._policies.values()]

    async def _labels_of(self, node: NodeName) -> dict[str, str] | None:
        if node not in self._node_labels:
            row = (await self.session.read(EGRESS_NODES, shards=(node,))).get(node)
            self._node_labels[node] = row.labels if row else None
        return self._node_labels[node]

    async def _report_of(self, node: NodeName) -> EgressStatus:
        if node not in self._reports:
            asking = self.session.call_node(node, AGENT_EGRESS, AskEgress())
            self._reports[node] = (
                await self.session.try_lookup(f"the egress gateways of {node}", asking) or EgressStatus()
            )
        return self._reports[node]


def _leaves_cluster(explained: Explained) -> bool:
    """Return True for an allowed flow from a pod of this cluster to an external destination."""
    egress, destination = explained.egress, explained.destination
    is_from_pod = not egress.node and egress.because not in (VerdictReason.NOT_ENFORCED, VerdictReason.REMOTE)
    is_external = as_address(destination) or destination in (*explained.names, "world", "world-ipv4", "world-ipv6")
    return explained.allowed and is_from_pod and bool(is_external)


def _describe(paths: Sequence[EgressPath]) -> Iterator[str]:
    pods: dict[EgressPath, list[str]] = {}
    for path in paths:
        pods.setdefault(replace(path, pod=""), []).append(path.pod)
    for path, names in pods.items():
        start = f"egress gateway policy {path.policy}"
        if path.problem:
            yield f"{start} selects {join_few(names)}, but {path.problem}; see 'cilia egress list'"
        else:
            standby = f"standby: {join_few(path.standbys)}" if path.standbys else "no standby"
            address = path.address or "an unknown address"
            yield f"{start} sends {join_few(names)} through {path.gateway} as {address} ({standby})"
