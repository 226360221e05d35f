"""``cilia service trace``: shows which backend a client would get, and the policy verdict."""

import argparse
from collections.abc import Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import asdict, replace

from cilia.cli.commands.arguments import Parsers, add_namespace, add_output, command, parse_number, qualify
from cilia.cli.commands.output import Output, inform, say
from cilia.cli.commands.service.ends import Destination, find_client, find_node, flow_to_address, flow_to_service
from cilia.cli.commands.service.formatting import with_clusters
from cilia.cli.commands.session import try_lookup, with_session
from cilia.cli.commands.sharing.causes import MissingBackends
from cilia.cli.commands.sharing.queries import explain_service, print_causes
from cilia.client.explanations import describe_explanation
from cilia.client.service_names import as_address, find_services, with_port
from cilia.client.session import Session
from cilia.client.verdicts.frontend_lookup import addresses_of
from cilia.client.verdicts.frontend_traces import Client, Trace, trace_flow
from cilia.client.verdicts.frontends import complete_for_backend
from cilia.client.verdicts.node_drops import NodeDrops
from cilia.contracts.explanations import POLICY_EXPLAIN, Explained, ExplainFlow, PeerSelector
from cilia.contracts.loadbalancer import AGENT_SERVICES_TRACE, NodePath, TracedBackend, TraceService
from cilia.contracts.mesh import cluster_of
from cilia.contracts.protocols import IpProtocol, protocol_name
from cilia.contracts.sharing import Sharing
from cilia.contracts.tables import Node
from cilia.runtime.errors import BadInput
from cilia.runtime.net.spans import family_of

MAX_EVALUATED = 16
"""Maximum number of backends for which policy is evaluated, starting with the most likely."""


class JudgedBackend(TracedBackend, frozen=True):
    """A backend, with the policy explanation of a flow to it. ``policy`` is None if unknown."""

    policy: Explained | None = None
    is_hairpin: bool = False
    """Whether the backend is the client itself, in which case policy does not apply."""


class ServiceTrace(Struct, frozen=True):
    """Result of ``cilia service trace``. The most likely backend comes first."""

    client: str
    node: str
    flow: TraceService
    service: str
    frontend: str
    why: str
    backends: list[JudgedBackend]
    missing_remote: tuple[MissingBackends, ...] = ()


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    examples = (
        "  cilia service trace --from shop/frontend-1 --to shop/catalog:80\n"
        "  cilia service trace --from node/node1 --to 10.96.0.10:53/UDP\n"
        "  cilia service trace --from 198.51.100.7 --node node2 --to shop/frontend\n"
    )
    summary = "show which backend a client would get, why, and the policy verdict"
    parser = command(subcommands, "trace", with_session(trace), summary, examples)
    parser.add_argument("--from", dest="client", required=True, help="the client: a pod, node/NAME, or an address")
    parser.add_argument(
        "--to",
        required=True,
        metavar="FRONTEND",
        help="the destination: ADDRESS:PORT or SERVICE[:PORT], optionally with /UDP or /SCTP",
    )
    parser.add_argument("--node", metavar="NAME", help="node at which an external client arrives (default: any)")
    port = partial(parse_number, 0xFFFF)
    parser.add_argument(
        "--source-port", type=port, default=0, metavar="PORT", help="client source port, used in the Maglev hash"
    )
    add_namespace(parser)
    add_output(parser, ServiceTrace)


async def trace(arguments: argparse.Namespace, session: Session) -> None:
    """Query the client's agent, and then the policy component. No packet is sent to a backend."""
    client, flow, owner = await _find_flow(arguments, session)
    found = await trace_flow(session, client, flow, owner) if owner else None
    if found and found.traced and found.path is not NodePath.REFUSED:
        traced = found.traced
    else:
        traced = await session.call_node(client.node.name, AGENT_SERVICES_TRACE, flow)
        found = Trace(client, client.node, flow, traced)
    backends = await _evaluate_backends(session, found, sorted(traced.backends, key=lambda each: -each.chance))
    missing = await explain_service(session, traced.service, partial(_narrow_service, flow))
    result = ServiceTrace(
        client.name, found.node.name, flow, traced.service, traced.frontend, traced.why, backends, missing
    )
    if arguments.output.is_data:
        arguments.output.data(result)
    else:
        _print_trace(arguments.output, result)


async def _find_flow(arguments: argparse.Namespace, session: Session) -> tuple[Client, TraceService, Node | None]:
    """Return the client, its flow, and the other node that has the flow's address, if any."""
    to = Destination.parse(arguments.to)
    name = as_address(arguments.client) or qualify(arguments, arguments.client)
    if as_address(name):
        pods = [pod for pod in await session.endpoints_at([name]) if not cluster_of(pod.node)]
    else:
        pods = [] if name.startswith("node/") else [await session.endpoint(name)]
    nodes = await session.nodes()
    client = find_client(name, to, nodes, pods)
    if arguments.node:
        if not client.is_external:
            raise BadInput(
                "--node", f"applies only to external clients; {client.name} is load-balanced on {client.node.name}"
            )
        client = client._replace(node=find_node(arguments.node, nodes))
    if as_address(to.host):
        flow = flow_to_address(client, to)
    else:
        (service,) = (await find_services(session, [qualify(arguments, to.host)])).values()
        flow = flow_to_service(client, to, service)
    if flow.protocol == IpProtocol.SCTP and client.name == f"node/{client.node.name}":
        raise BadInput(f"--from {arguments.client}", "SCTP ports serve pods and external clients, but not the nodes")
    owner = next((each for each in nodes if flow.address in addresses_of(each)), None)
    is_elsewhere = not client.is_external and flow.address not in addresses_of(client.node)
    return client, replace(flow, source_port=arguments.source_port), owner if is_elsewhere else None


def _narrow_service(flow: TraceService, sharing: Sharing) -> Sharing:
    """Reduce a Service to the flow's port and family. The agent explains traffic policies."""
    service = sharing.service
    numbered = (each for each in service.ports if flow.port in (each.port, each.node_port, each.host_port))
    ports = tuple(each for each in numbered if each.protocol == flow.protocol)
    others = {(each.name, each.protocol) for each in service.ports if each not in ports}
    offers = {name: replace(each, ports=tuple(set(each.ports) - others)) for name, each in sharing.offers.items()}
    service = replace(
        service,
        ports=ports,
        cluster_ips=tuple(each for each in service.cluster_ips if family_of(each) == family_of(flow.address)),
        balancing=replace(service.balancing, internal_local=False, external_local=False),
    )
    return replace(sharing, service=service, offers=offers)


async def _evaluate_backends(session: Session, found: Trace, backends: Sequence[TracedBackend]) -> list[JudgedBackend]:
    """Evaluate policy. At another node's host port, the client's policy sees that node and port."""
    flow = found.flow
    source = PeerSelector("world" if found.path is NodePath.MASQUERADED else flow.source)
    evaluated = [JudgedBackend(**asdict(each), is_hairpin=each.address == flow.source) for each in backends]
    drops, egress = NodeDrops(session), None
    if found.path:
        port = f"{flow.port}/{protocol_name(flow.protocol)}"
        request = ExplainFlow(PeerSelector(flow.source), PeerSelector(flow.address), port)
        if (direct := await try_lookup("the policy verdict", session.call(POLICY_EXPLAIN, request))) is None:
            return evaluated
        egress = (await drops.add_to(direct, request)).egress
    for index, each in enumerate(evaluated[:MAX_EVALUATED]):
        if each.is_hairpin:
            continue
        port = f"{each.port}/{protocol_name(flow.protocol)}"
        request = ExplainFlow(source, PeerSelector(each.address), port)
        explained = await try_lookup("the policy verdict", session.call(POLICY_EXPLAIN, request))
        if explained is None:
            break
        explained = await complete_for_backend(drops, request, explained)
        if egress:
            explained = replace(explained, allowed=egress.allowed and explained.ingress.allowed, egress=egress)
        evaluated[index] = replace(each, policy=explained)
    return evaluated


def _print_trace(output: Output, result: ServiceTrace) -> None:
    flow, backends = result.flow, result.backends
    say(f"{result.client} -> {with_port(flow.address, flow.port)}/{protocol_name(flow.protocol)}")
    say(f"frontend: {result.frontend} of {result.service}, on {result.node}\nchoice: {result.why}\n")
    columns = ("backend", "pod", "node", "state", "weight", "flows", "chance", "policy")
    table = with_clusters(columns, [(_format_row(each), each.cluster) for each in backends])
    output.table(*table, empty="no backends", extra=("node", "flows"))
    for each in backends:
        if each.why_not not in ("", each.state):
            say(f"skipped backend {each.pod or each.address}{each.cluster and f' of {each.cluster}'}: {each.why_not}")
    print_causes(result.missing_remote)
    if len(backends) > MAX_EVALUATED:
        inform(
            f"policy was evaluated for the first {MAX_EVALUATED} backends; use 'cilia policy explain' for the others"
        )
    if verdicts := [each.policy for each in backends if each.chance and each.policy]:
        say("\n".join(("", *describe_explanation(min(verdicts, key=lambda each: each.leniency)))))


def _format_row(each: JudgedBackend) -> tuple[object, ...]:
    verdict = "-" if each.policy is None else "ALLOWED" if each.policy.allowed else "DENIED"
    if each.policy and each.policy.allowed and each.policy.is_proxied:
        verdict = "PROXIED"
    where = with_port(each.address, each.port), each.pod or "-", each.node or "-"
    flows = "-" if each.flows is None else each.flows
    return (
        *where,
        each.state,
        each.weight,
        flows,
        f"{100 * each.chance:.3g} %",
        "hairpin" if each.is_hairpin else verdict,
    )
