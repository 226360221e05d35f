"""Handles ``cilia policy explain`` when the destination is a Service.

Policy is evaluated for each backend of the Service, on the backend's port.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.session import Session
from cilia.commands.output import warn
from cilia.commands.policy.dns_cache import explain_with_cache
from cilia.commands.policy.node_drops import NodeDrops
from cilia.commands.service_names import as_address, find_services
from cilia.commands.session import try_lookup
from cilia.contracts import explanations
from cilia.contracts.direction import Direction
from cilia.contracts.explanations import BackendVerdict, Explained, ExplainFlow, PeerSelector, Side, VerdictReason
from cilia.contracts.protocols import protocol_name
from cilia.contracts.services import BACKENDS, SERVICES, Backend, BackendKey, Service, shard_of
from cilia.errors import BadInput, Failure
from cilia.policy.explain.packet import read_port

MAX_EVALUATED: Final = 256


class Frontend(NamedTuple):
    """One port of a Service.

    Attributes:
        place: Index of the port in the Service's ports.
        address: The frontend's address; empty for both IP families.
        node: For a HostPort, the node that has it.
    """

    name: str
    service: Service
    place: int
    address: str = ""
    node: str = ""

    def has_backend(self, key: BackendKey, backend: Backend) -> bool:
        """Return True if a backend belongs to this frontend, regardless of its state."""
        return (
            (key.service, backend.generation) == (self.name, self.service.generation)
            and bool(key.ports[self.place])
            and (not self.address or (":" in key.address) == (":" in self.address))
            and self.node in ("", backend.node)
        )


class NoBackend(Failure):
    """A frontend has no backend, so policy is never evaluated for its flows."""

    def __init__(self, service: str, port: str) -> None:
        super().__init__(
            f"Service {service} has no backend for {port}: its flows are rejected or dropped before policy is evaluated"
        )


async def explain_in_cluster(session: Session, request: ExplainFlow) -> Explained:
    """Explain a flow, also to a DNS name, a frontend or ``service/NAMESPACE/NAME``."""
    drops = NodeDrops(session)
    _, explained = await explain_with_cache(session, request, partial(_explain, session, drops))
    return explained if explained.service else await drops.add_to(explained)


async def _explain(session: Session, drops: NodeDrops, request: ExplainFlow) -> Explained:
    frontend = await _find_frontend(session, request)
    if frontend is None:
        return await session.call(explanations.POLICY_EXPLAIN, request)
    rows = await session.read(BACKENDS, shards={shard_of(frontend.name)})
    backends = sorted(
        (key.address, key.ports[frontend.place], row.pod) for key, row in rows.items() if frontend.has_backend(key, row)
    )
    if not backends:
        raise NoBackend(frontend.name, request.port)
    if len(backends) > MAX_EVALUATED:
        warn(f"only the first {MAX_EVALUATED} of {len(backends)} backends are evaluated")
    protocol = protocol_name(frontend.service.ports[frontend.place].protocol)
    evaluated = [
        await drops.add_to(await _evaluate_backend(session, request, address, f"{port}/{protocol}"))
        for address, port, _ in backends[:MAX_EVALUATED]
    ]
    verdicts = tuple(BackendVerdict(*backend, each.allowed) for backend, each in zip(backends, evaluated, strict=False))
    return replace(min(evaluated, key=lambda each: each.leniency), service=frontend.name, backends=verdicts)


async def _evaluate_backend(session: Session, request: ExplainFlow, address: str, port: str) -> Explained:
    request = replace(request, destination=PeerSelector(address), port=port, names=())
    explained = await session.call(explanations.POLICY_EXPLAIN, request)
    if explained.egress.needs_names:
        notes = ("toFQDNs does not apply to the backends of a Service",)
        explained = replace(explained, egress=replace(explained.egress, notes=notes, needs_names=False))
    is_elsewhere = explained.egress.because in (VerdictReason.NOT_ENFORCED, VerdictReason.REMOTE)
    if explained.source != explained.destination or is_elsewhere:
        return explained
    egress, ingress = (
        Side(Direction.of(each), explained.source, True, VerdictReason.HAIRPIN) for each in (True, False)
    )
    return replace(explained, allowed=True, egress=egress, ingress=ingress)


async def _find_frontend(session: Session, request: ExplainFlow) -> Frontend | None:
    kind, _, name = request.destination.name.partition("/")
    if kind == "service" and "/" in name:
        service, (port, protocol) = (await find_services(session, [name]))[name], read_port(request.port)
        for place, each in enumerate(service.ports):
            if port == each.name or (port, protocol) == (str(each.port), each.protocol):
                return Frontend(name, service, place)
        ports = ", ".join(f"{each.port}/{protocol_name(each.protocol)}" for each in service.ports)
        raise BadInput(f"--port {request.port}", f"not a port of {name}, which has {ports or 'none'}")
    if not (address := as_address(request.destination.name)):
        return None
    services = await try_lookup(f"whether {address} is a Service address", session.read(SERVICES))
    return await _find_by_address(session, services or {}, address, *read_port(request.port))


async def _find_by_address(
    session: Session, services: Mapping[str, Service], address: str, port: str, protocol: int
) -> Frontend | None:
    ports = [
        (Frontend(name, service, place, address), each)
        for name, service in services.items()
        if any((":" in own) == (":" in address) for own in service.cluster_ips)
        for place, each in enumerate(service.ports)
        if each.protocol == protocol
    ]
    for frontend, each in ports:
        row = frontend.service
        if port in (str(each.port), each.name) and address in (*row.cluster_ips, *row.balancer_ips, *row.external_ips):
            return frontend
    for frontend, each in ports:
        if port != "0" and port in (str(each.node_port), str(each.host_port)):
            for node in await session.nodes():
                if address in (node.ipv4, node.ipv6, *node.gateways, *node.addresses):
                    return frontend if port == str(each.node_port) else frontend._replace(node=node.name)
    return None
