"""Evaluates the policies for each route of a gateway, as Cilium does and as Cilia does.

Both check a client's egress against the backend, but in Cilia a rule that names the gateway also
suffices. Cilium's gateways have only the label ``reserved:ingress``, and Cilia's have a namespace.
"""

from collections.abc import Iterator, Mapping, Sequence
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from cilia.contracts.gateway_labels import INGRESS, is_gateway_id, replica_labels
from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import GatewayKey, GatewayListener, GatewayPart, ListenerProtocol
from cilia.contracts.identities import FIRST_ALLOCATED, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import Labels
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.service_parts import ServicePart
from cilia.migration.fields import child, text_at
from cilia.migration.workloads import Pod, Workloads, implied_pod
from cilia.model.policy.engine.clusters import LocalScope, cluster_label
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import PolicyPut, ServiceChanged
from cilia.model.policy.engine.gateway_egress import Access, Destination, egress_rules, find_access
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.engine.selectors import ContainerPort, excludes_pods, make_peer, selects
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import FlowEnd
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.side_verdict import SideVerdict

_CILIUM_GATEWAY: Final = FlowEnd("ingress", make_peer(Identity(Reserved.INGRESS), frozenset({INGRESS})), False)
_WORLD: Final = FlowEnd("world", make_peer(Identity(Reserved.WORLD), frozenset({INGRESS._replace(key="world")})), False)


class _Path(NamedTuple):
    """A listener, and one Service that it forwards to."""

    gateway: str
    listener: Packet
    service: str
    port: int


class GatewayFlows:
    """The policies, Services and pods of a cluster with gateways."""

    def __init__(self, policies: Sequence[Policy], services: Sequence[ServiceSpec], workloads: Workloads) -> None:
        self._policies, self._workloads = policies, workloads
        self._services = {f"{each.namespace}/{each.name}": each for each in services}
        self._ends: dict[tuple[Labels, frozenset[ContainerPort]], FlowEnd] = {}
        self._callers: dict[tuple[str, Packet], list[tuple[FlowEnd, Access]]] = {}

    def find_changes(self, parts: Mapping[GatewayKey, GatewayPart]) -> dict[str, str]:
        """Return an example of a changed verdict, by the key of each policy that has one."""
        paths = dict.fromkeys(_list_paths(parts))
        evaluator, clients, found = self._load({each.gateway for each in paths}), self._list_clients(), dict[str, str]()
        for path in paths:
            for verdict, text in self._compare(evaluator, path, clients):
                for key in [each.policy for each in verdict.rules] or verdict.isolated_by:
                    found.setdefault(key, text)
        return found

    def _load(self, gateways: set[str]) -> Evaluator:
        parts = {
            name: ServicePart(name, labels=each.labels, selector=each.selector) for name, each in self._services.items()
        }
        parts = {name: ServicePart(name) for name in gateways} | parts
        engine = Engine(Options(cluster=self._workloads.cluster, probes_pass=True))
        engine.load(
            [
                *(ServiceChanged(f"Service/{name}", part) for name, part in parts.items()),
                *map(PolicyPut, self._policies),
            ]
        )
        return Evaluator(engine)

    def _compare(
        self, evaluator: Evaluator, path: _Path, clients: Sequence[FlowEnd]
    ) -> Iterator[tuple[SideVerdict, str]]:
        labels = replica_labels(path.gateway, self._workloads.namespaces.get(path.gateway.partition("/")[0]))
        replica = self._end(path.gateway, labels | {cluster_label(self._workloads.cluster)})
        if (callers := self._callers.get((path.gateway, path.listener))) is None:
            admitted = (e for e in clients if evaluator.evaluate_side(replica, e, path.listener, egress=False).allowed)
            callers = [(each, _find_access(evaluator, each, replica, path.listener)) for each in admitted]
            self._callers[path.gateway, path.listener] = callers
        for backend, packet in self._list_backends(path):
            now = evaluator.evaluate(replica, backend, packet)
            before = evaluator.evaluate_side(backend, _CILIUM_GATEWAY, packet, egress=False)
            if now.egress.allowed and _openness(now.ingress) != _openness(before):
                verb = "admits" if _openness(now.ingress) > _openness(before) else "denies"
                text = f"unlike in Cilium, it {verb} the gateway {path.gateway} at the Service {path.service}"
                yield now.ingress, f"{text}, as a pod of its namespace; see docs/guides/gateway-policy.md"
            for client, own in callers if now.allowed else ():
                access = _find_access(evaluator, client, backend, packet)
                if not (own.denied or access.denied or access.allowed) and (own.named or access.connects):
                    direct = evaluator.evaluate_side(client, backend, packet, egress=True)
                    if not own.named or not direct.allowed or direct.denies_unmatched:
                        yield direct, _describe_client(client, path, is_named=bool(own.named))

    def _list_clients(self) -> list[FlowEnd]:
        """Return one pod of each identity with egress rules. Files may lack a policy's pods."""
        pods = dict.fromkeys(self._end_of(pod) for pod in self._workloads.pods if not pod.uses_host_network)
        specs = (spec for each in self._policies for spec in each.specs if not excludes_pods(spec.subject))
        clients = []
        for spec in specs:
            if spec.isolates_egress or any(rule.egress for rule in spec.rules):
                selected = [each for each in pods if selects(spec.subject, each.peer)]
                clients += selected or [self._end_of(implied_pod(spec.subject))]
        return [*dict.fromkeys(clients)]

    def _list_backends(self, path: _Path) -> Iterator[tuple[FlowEnd, Packet]]:
        if (spec := self._services.get(path.service)) is None:
            return
        pods = self._workloads.select(spec.namespace, spec.selector) or [Pod("a pod", spec.namespace, spec.selector)]
        for port in (each for each in spec.ports if (each.port, each.protocol) == (path.port, path.listener.protocol)):
            for end in dict.fromkeys(map(self._end_of, pods)) if spec.selector else (_WORLD,):
                yield end, Packet(port.protocol, end.number(str(port.target), port.protocol) or port.port)

    def _end_of(self, pod: Pod) -> FlowEnd:
        ports = frozenset(
            ContainerPort(text_at(at, "name"), IPPROTO_UDP if text_at(at, "protocol") == "UDP" else IPPROTO_TCP, number)
            for at in pod.ports
            if isinstance(number := child(at, "containerPort").value, int)
        )
        return self._end(pod.name, self._workloads.identity_of(pod), ports)

    def _end(self, name: str, labels: Labels, ports: frozenset[ContainerPort] = frozenset()) -> FlowEnd:
        if (labels, ports) not in self._ends:
            peer = make_peer(Identity(FIRST_ALLOCATED), labels, ports=ports, home=LocalScope(self._workloads.cluster))
            self._ends[labels, ports] = FlowEnd(name, peer, True)
        return self._ends[labels, ports]


def _find_access(evaluator: Evaluator, client: FlowEnd, server: FlowEnd, packet: Packet) -> Access:
    destination = Destination(server.peer, packet.protocol, packet.port)
    return find_access(egress_rules(evaluator.engine, client.peer), destination)


def _describe_client(client: FlowEnd, path: _Path, *, is_named: bool) -> str:
    through = f"the Service {path.service} through port {path.listener} of the gateway {path.gateway}"
    if is_named:
        advice = "remove that rule, or name the backend in egress or egressDeny"
        return f"{client.name} can reach {through}, because a rule names the gateway; {advice}"
    advice = "put them into a rule for the entity ingress"
    return f"{client.name} is denied {through}, because a gateway cannot apply its rule's conditions; {advice}"


def _openness(verdict: SideVerdict) -> tuple[bool, bool]:
    """Order verdicts: denied, limited by HTTP rules, allowed."""
    return verdict.allowed, verdict.allowed and not verdict.denies_unmatched


def _list_paths(parts: Mapping[GatewayKey, GatewayPart]) -> Iterator[_Path]:
    for key, part in parts.items():
        if not isinstance(route := part.value, GatewayRoute) or not is_gateway_id(key.gateway):
            continue
        upstreams = [each.upstream for rule in route.rules for each in rule.backends if each.upstream and each.weight]
        for attached in filter(None, (parts.get(GatewayKey(key.gateway, each.listener)) for each in route.attachments)):
            if isinstance(listener := attached.value, GatewayListener) and not listener.is_closed:
                packet = Packet(
                    IPPROTO_UDP if listener.protocol is ListenerProtocol.UDP else IPPROTO_TCP, listener.port
                )
                yield from (_Path(key.gateway, packet, each.service, each.port) for each in upstreams)
