"""Handles ``cilia policy explain`` when the destination is a Service or is redirected.

The client's node reports which backends can get the flow. Policy is evaluated for each of them, on
the backend's port.
"""

from collections.abc import Sequence, Set
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.service_names import as_address
from cilia.client.session import Session
from cilia.client.verdicts.dns_cache import Explain, explain_with_cache
from cilia.client.verdicts.frontend_lookup import Frontend, Target, addresses_of, find_target
from cilia.client.verdicts.frontend_traces import Trace, find_clients, trace_clients
from cilia.client.verdicts.node_drops import NodeDrops
from cilia.contracts.direction import Direction
from cilia.contracts.explanations import (
    BackendVerdict,
    Explained,
    ExplainFlow,
    PeerSelector,
    Side,
    VerdictReason,
)
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import NodePath
from cilia.contracts.protocols import IpProtocol, protocol_name
from cilia.contracts.services import BACKENDS, Backend, BackendKey, BackendState, shard_of
from cilia.runtime.errors import Failure

MAX_EVALUATED: Final = 256


class NoBackend(Failure):
    """A frontend has no backend, so policy is never evaluated for its flows."""

    def __init__(self, service: str, port: str) -> None:
        super().__init__(
            f"Service {service} has no backend for {port}: its flows are rejected or dropped before policy is evaluated"
        )


class _Path(NamedTuple):
    """A backend, and its client. ``egress`` is set if the client's node does not translate."""

    address: str
    port: int
    pod: str
    source: PeerSelector
    egress: Side | None = None


async def explain_in_cluster(session: Session, request: ExplainFlow, by_rules: Explain | None = None) -> Explained:
    """Explain a flow, also to a DNS name, a frontend or ``service/NAMESPACE/NAME``."""
    drops = NodeDrops(session, by_rules)
    request, explained = await explain_with_cache(session, request, partial(_explain, drops))
    return explained if explained.service else await drops.add_to(explained, request)


async def _explain(drops: NodeDrops, request: ExplainFlow) -> Explained:
    session = drops.session
    target, nodes = await find_target(session, request)
    if target is None:
        return await _explain_direct(drops, request)
    port = f"{target.port}/{protocol_name(target.protocol)}"
    request = replace(request, destination=PeerSelector(target.address or "world"), port=port)
    direct = await drops.evaluate(request)
    if target.reserved_by:
        return _dropped(direct, target.reserved_by, "no-frontend", f"{target.address} has no frontend for {port}")
    rows = await _read_backends(session, target)
    serving = {each.node for each in rows.values() if each.state is BackendState.ACTIVE}
    clients = find_clients(direct.source, await drops.find_pods(direct.egress), target, nodes, serving)
    is_inside = direct.egress.node or direct.egress.because is not VerdictReason.NOT_ENFORCED
    is_outside_only = target.frontend and target.frontend.service.is_outside_only(target.address, target.port)
    if is_outside_only and (is_inside or any(not each.is_external for each in clients)):
        note = f"a Service serves {target.address} port {port} only to clients outside, so the flow leaves untranslated"
        return replace(direct, egress=replace(direct.egress, notes=(*direct.egress.notes, note)))
    traces = await trace_clients(session, clients, target)
    if target.frontend and not rows and not any(each.backends for each in traces):
        raise NoBackend(target.frontend.name, port)
    if target.frontend and not traces:
        found = await _explain_untraced(drops, request, target.frontend, rows)
        entrances = {(target.node.name, target.port)} if target.node and not is_inside else set()
        return await _with_host_firewalls(drops, request, found, entrances)
    if translated := [each for each in traces if each.is_translated]:
        found = await _explain_traced(drops, request, direct, translated)
        entrances = {(each.node.name, each.flow.port) for each in translated if each.flow.is_external}
        found = await _with_host_firewalls(drops, request, found, entrances)
        return found if translated == traces or target.frontend else min(found, direct, key=lambda each: each.leniency)
    if target.frontend:
        first = traces[0]
        text = f"{first.node.name} does not serve {first.flow.address} port {first.flow.port} to {first.client.name}"
        return _dropped(replace(direct, destination=first.flow.address), target.frontend.name, "no-frontend", text)
    if not traces and not target.node:
        drops.session.reporter.warn(
            f"the verdict ignores the local redirect of {target.address}, because it depends on the client's node"
        )
    return direct


async def _explain_direct(drops: NodeDrops, request: ExplainFlow) -> Explained:
    """Explain a flow to a name. A port of a node may be a frontend, which its firewall ignores."""
    direct = await drops.evaluate(request)
    if direct.ingress.node and not as_address(request.destination.name):
        for node in await drops.session.try_lookup("the nodes", drops.session.nodes()) or ():
            if node.name == direct.ingress.node and (address := node.ipv6 if ":" in direct.source else node.ipv4):
                found = await _explain(drops, replace(request, destination=PeerSelector(address)))
                return found if found.service else direct
    return direct


async def _with_host_firewalls(
    drops: NodeDrops, request: ExplainFlow, found: Explained, entrances: Set[tuple[NodeName, int]]
) -> Explained:
    """Apply the host policies of the nodes at which a flow reaches a frontend's port."""
    notes, protocol = [*found.ingress.notes], request.port.partition("/")[2]
    for node, port in sorted(entrances) if found.has_host_firewall else ():
        direct = await drops.evaluate(replace(request, destination=PeerSelector(node), port=f"{port}/{protocol}"))
        if direct.ingress.allowed and not direct.ingress.audited:
            continue
        text = f"the host policy of {node} denies {port}/{protocol}"
        if (firewall := await drops.firewall_of(node)) is None:
            notes.append(f"{text}, which closes this frontend if the node has the setting host_firewall_frontends")
        elif not firewall.covers_frontends:
            notes.append(f"{text}, but it does not apply to Service frontends unless host_firewall_frontends is set")
        elif direct.ingress.audited:
            notes.append(f"{text}, but is in audit mode")
        else:
            reason = "host_firewall_frontends is set, so the host policy also applies to Service frontends"
            return replace(
                direct, service=found.service, ingress=replace(direct.ingress, notes=(*direct.ingress.notes, reason))
            )
    return replace(found, ingress=replace(found.ingress, notes=tuple(notes)))


async def _read_backends(session: Session, target: Target) -> dict[BackendKey, Backend]:
    if (frontend := target.frontend) is None:
        return {}
    return {
        key: row
        for key, row in (await session.read(BACKENDS, shards={shard_of(frontend.name)})).items()
        if frontend.has_backend(key, row) and (not target.address or (":" in key.address) == (":" in target.address))
    }


async def _explain_untraced(
    drops: NodeDrops, request: ExplainFlow, frontend: Frontend, rows: dict[BackendKey, Backend]
) -> Explained:
    """Evaluate all backends, because no node has reported its choice."""
    balancing = frontend.service.balancing
    if frontend.service.redirects or balancing.internal_local or balancing.external_local or balancing.source_ranges:
        drops.session.reporter.warn(
            f"the verdict ignores the local redirects, traffic policies and source ranges of {frontend.name}, "
            "because they depend on the client's node and address"
        )
    paths = [_Path(key.address, key.ports[frontend.place], row.pod, request.source) for key, row in rows.items()]
    return replace(await _explain_paths(drops, request, paths), service=frontend.name)


async def _explain_traced(
    drops: NodeDrops, request: ExplainFlow, direct: Explained, traces: Sequence[Trace]
) -> Explained:
    paths, choices, service = list[_Path](), list[str](), ""
    for trace, traced in ((each, each.traced) for each in traces if each.traced):
        choice, service = f"on {trace.node.name}, {traced.why}", traced.service
        if trace.flow.protocol == IpProtocol.SCTP and trace.flow.source in addresses_of(trace.client.node):
            return _dropped(direct, service, "no-frontend", "SCTP ports serve pods and external clients, not nodes")
        if trace.path is NodePath.REFUSED:
            text = (
                f"{trace.client.node.name} does not masquerade the flow, and {trace.node.name} does not serve "
                "host ports to the addresses of pods behind the tunnel; use a ClusterIP"
            )
            return _dropped(direct, service, "no-frontend", text)
        if not trace.backends:
            cause = "no-backend" if all(each.why_not for each in traced.backends) else "source-range"
            reasons = sorted({each.why_not for each in traced.backends}) if cause == "no-backend" else []
            text = f"{choice} ({', '.join(reasons)})" if reasons else choice
            return _dropped(replace(direct, destination=trace.flow.address), service, cause, text)
        if traced.frontend == "LocalRedirect" or len(trace.backends) < len(traced.backends):
            choices.append(f"{choice}, among {len(trace.backends)} of {len(traced.backends)} backends")
        egress = (await drops.add_to(direct, request)).egress if trace.path else None
        source = PeerSelector(trace.flow.source)
        if trace.path is NodePath.MASQUERADED:
            source = PeerSelector("world")
            choices.append(f"{trace.node.name} sees the address of {trace.client.node.name}, and treats it as world")
        paths += (_Path(each.address, each.port, each.pod, source, egress) for each in trace.backends)
    found = await _explain_paths(drops, request, paths)
    return replace(found, source=direct.source, service=service, choices=tuple(dict.fromkeys(choices)))


async def _explain_paths(drops: NodeDrops, request: ExplainFlow, paths: Sequence[_Path]) -> Explained:
    """Return the strictest explanation, with the verdict of each backend."""
    paths = sorted(dict.fromkeys(paths), key=lambda each: each[:3])
    if len(paths) > MAX_EVALUATED:
        drops.session.reporter.warn(f"only the first {MAX_EVALUATED} of {len(paths)} paths to backends are evaluated")
    protocol, evaluated, verdicts = request.port.partition("/")[2], [], dict[tuple[str, int, str], bool]()
    for path in paths[:MAX_EVALUATED]:
        port, backend = f"{path.port}/{protocol}", PeerSelector(path.address)
        flow = replace(request, source=path.source, destination=backend, port=port, names=())
        explained = await complete_for_backend(drops, flow, await drops.evaluate(flow))
        if path.egress:
            is_allowed = path.egress.allowed and explained.ingress.allowed
            explained = replace(explained, allowed=is_allowed, egress=path.egress)
        evaluated.append(explained)
        verdicts[path[:3]] = verdicts.get(path[:3], True) and explained.allowed
    backends = tuple(BackendVerdict(*backend, is_allowed) for backend, is_allowed in verdicts.items())
    return replace(min(evaluated, key=lambda each: each.leniency), backends=backends)


async def complete_for_backend(drops: NodeDrops, request: ExplainFlow, explained: Explained) -> Explained:
    """Turn the verdict on a direct flow to a backend into that on a flow through a Service."""
    is_elsewhere = explained.egress.because in (VerdictReason.NOT_ENFORCED, VerdictReason.REMOTE)
    if explained.source == explained.destination and not is_elsewhere:
        egress, ingress = (
            Side(Direction.of(each), explained.source, True, VerdictReason.HAIRPIN) for each in (True, False)
        )
        explained = replace(explained, allowed=True, egress=egress, ingress=ingress)
    elif explained.egress.needs_names:
        notes = ("toFQDNs does not apply to the backends of a Service",)
        explained = replace(explained, egress=replace(explained.egress, notes=notes, needs_names=False))
    return await drops.add_to(explained, request)


def _dropped(direct: Explained, service: str, cause: str, text: str) -> Explained:
    """Return the explanation of a flow that gets no backend."""
    egress = Side(Direction.EGRESS, direct.source, False, VerdictReason.PROHIBITED, notes=(text,), blocked_by=cause)
    ingress = Side(Direction.INGRESS, direct.destination, True, VerdictReason.NOT_ENFORCED)
    return replace(direct, allowed=False, egress=egress, ingress=ingress, service=service)
