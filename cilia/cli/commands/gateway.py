"""``cilia gateway``: shows the gateways of Gateways and Ingresses, and explains requests."""

import argparse
from collections.abc import Iterator

from msgspec.structs import replace

from cilia.cli.commands.arguments import (
    Parsers,
    add_group,
    add_names,
    add_namespace,
    add_output,
    add_repeatable,
    add_scope,
    command,
)
from cilia.cli.commands.output import inform, say, warn
from cilia.cli.commands.session import with_session
from cilia.client.explanations import describe_explanation
from cilia.client.flows.descriptions import with_port
from cilia.client.gateways.explanation import ExplainedBackend, ExplainedUrl, explain_url
from cilia.client.gateways.rule_texts import describe_listener
from cilia.client.gateways.state import NO_GATEWAYS, GatewayDetails, Gateways, GatewaySummary, ReplicaView, problems_of
from cilia.client.gateways.urls import read_url
from cilia.client.session import Session
from cilia.contracts.explanations import PeerSelector
from cilia.contracts.names import display_key
from cilia.model.policy.explain.request_input import read_header


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "gateway")
    _add_views(subcommands)
    _add_explain(subcommands)


def _add_views(subcommands: Parsers) -> None:
    """Add the subcommands."""
    listing = command(
        subcommands,
        "list",
        list_gateways,
        "list gateways with their addresses and replicas",
        "  cilia gateway list -n shop\n",
    )
    add_output(listing, list[GatewaySummary], "name")
    summary = "show listeners, routes, conditions and replicas; exit with code 1 if there is a problem"
    status = command(subcommands, "status", show_status, summary, "  cilia gateway status shop/web\n")
    add_output(status, list[GatewayDetails])
    for parser in (listing, status):
        add_names(parser, "a Gateway, an Ingress or a gateway's Service, as name or namespace/name")
        add_scope(parser)


def _choose(arguments: argparse.Namespace, state: Gateways) -> list[str]:
    if arguments.names:
        return list(dict.fromkeys(state.find(name, arguments.namespace) for name in arguments.names))
    return sorted(each for each in state.workloads if arguments.namespace in (None, each.partition("/")[0]))


def _warn_of_rejected(arguments: argparse.Namespace, state: Gateways) -> bool:
    """Print the problems of the objects that belong to no gateway; return True if there are any."""
    texts = (
        []
        if arguments.names
        else [each for each in state.rejected if arguments.namespace in (None, each.split("/")[1])]
    )
    for text in texts:
        warn(text)
    return bool(texts)


def _describe_absence(arguments: argparse.Namespace, state: Gateways) -> str:
    return f"no gateways in namespace {arguments.namespace}" if state.workloads else NO_GATEWAYS


@with_session
async def list_gateways(arguments: argparse.Namespace, session: Session) -> None:
    """Print one row for each gateway."""
    state = await Gateways.read(session)
    found = [*map(state.summarize, _choose(arguments, state))]
    rows = (
        (
            each.name,
            ",".join(each.addresses) or "-",
            ",".join(map(str, each.ports)) or "-",
            each.routes,
            f"{each.ready_replicas}/{each.wanted_replicas}",
            len(each.problems),
            each.id,
        )
        for each in found
    )
    columns = ("gateway", "addresses", "ports", "routes", "ready", "problems", "service")
    arguments.output.listing(found, columns, rows, empty=_describe_absence(arguments, state), extra=("service",))
    _warn_of_rejected(arguments, state)


@with_session
async def show_status(arguments: argparse.Namespace, session: Session) -> int:
    """Print the details of gateways."""
    state = await Gateways.read(session)
    found = [await state.read_details(each) for each in _choose(arguments, state)]
    if arguments.output.is_data:
        arguments.output.data(found)
    elif found:
        say("\n\n".join("\n".join(_describe(each)) for each in found))
    else:
        inform(_describe_absence(arguments, state))
    has_rejected = _warn_of_rejected(arguments, state)
    return int(has_rejected or any(each.gateway.problems or not each.gateway.ready_replicas for each in found))


def _describe(details: GatewayDetails) -> Iterator[str]:
    gateway = details.gateway
    yield f"{gateway.name}: {', '.join(gateway.addresses) or 'no address'} (Service {gateway.id})"
    yield "listeners:"
    for each in details.listeners:
        certificates = f", certificates {', '.join(each.certificates)}" if each.certificates else ""
        yield f"  {describe_listener(each)}{certificates}{', invalid' if each.is_closed else ''}"
    yield "objects:"
    for key, status in details.objects.items():
        conditions = (*status.conditions, *(each for parent in status.parents for each in parent.conditions))
        met = dict.fromkeys(each.type for each in conditions if each.status and not each.is_problem)
        yield f"  {display_key(key)}  {', '.join(met)}".rstrip()
        yield from (f"    {text}" for text in problems_of(status))
        yield from (f"    warning: {text}" for text in status.warnings)
    yield f"replicas: {gateway.ready_replicas} of {gateway.wanted_replicas} ready"
    for replica in details.replicas:
        yield from _describe_replica(replica)


def _describe_replica(replica: ReplicaView) -> Iterator[str]:
    start, report = f"  {replica.pod} on {replica.node}: {replica.state}", replica.report
    if report is None:
        yield f"{start}; its agent does not report it"
        return
    yield "; ".join(filter(None, (start, report.envoy_version and f"Envoy {report.envoy_version}", report.obstacle)))
    yield from (f"    does not serve {part}: {reason}" for part, reason in report.refused.items())


def _add_explain(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "explain",
        explain,
        "show the listener, rule, backends and policy verdicts for a URL",
        "  cilia gateway explain https://shop.example.com/cart\n"
        "  cilia gateway explain shop.example.com/api -X POST -H 'X-Canary: 1'\n"
        "  cilia gateway explain https://shop.example.com --from 192.0.2.7 --expect denied\n"
        "  cilia gateway explain tcp://db.example.com:5432 --gateway shop/web\n",
    )
    parser.add_argument("url", metavar="URL", help="with the scheme http (default), https, tls, tcp or udp")
    parser.add_argument("-X", "--method", default="", help="method of the request (default GET)")
    add_repeatable(parser, "-H", "--header", metavar="NAME:VALUE", help="header of the request; repeatable")
    parser.add_argument(
        "--from", metavar="NAME", help="the client: a pod, workload, node or address (default: the world)"
    )
    parser.add_argument("--gateway", metavar="NAME", help="the gateway, if several route the request")
    parser.add_argument(
        "--expect", choices=("allowed", "denied"), help="exit with code 1 unless the request has this verdict"
    )
    add_namespace(parser)
    add_output(parser, ExplainedUrl)


def explain(arguments: argparse.Namespace) -> int:
    """Explain the request that the command line describes."""
    url, source = (
        read_url(arguments.url, arguments.method, tuple(map(read_header, arguments.header))),
        vars(arguments)["from"],
    )
    client = PeerSelector(source, namespace=arguments.namespace) if source else None

    async def ask(arguments: argparse.Namespace, session: Session) -> int:
        state = await Gateways.read(session)
        gateway = state.find(arguments.gateway, arguments.namespace) if arguments.gateway else ""
        explained = await explain_url(state, url, client, gateway)
        if arguments.output.is_data:
            arguments.output.data(explained)
        else:
            say("\n".join(_describe_explained(explained)))
        return int(arguments.expect == ("denied" if explained.allowed else "allowed"))

    return with_session(ask)(arguments)


def _describe_explained(explained: ExplainedUrl) -> Iterator[str]:
    yield f"{explained.url}: {'ALLOWED' if explained.allowed else f'DENIED: {explained.reason}'}"
    yield f"gateway {explained.gateway}" + (f", listener {explained.listener}" if explained.listener else "")
    if explained.policy:
        yield from (f"  {line}" for line in describe_explanation(explained.policy))
    if explained.route:
        yield f"route {explained.route}, rule {explained.rule}" + (f": {explained.match}" if explained.match else "")
    yield from (f"  {each}" for each in explained.filters)
    total = sum(each.weight for each in explained.backends) or 1
    for backend in explained.backends:
        name = f"{backend.service}:{backend.port}" if backend.service else "(invalid)"
        yield f"backend {name}, weight {backend.weight} ({backend.weight / total:.0%})"
        yield from (f"  {each}" for each in (*backend.filters, backend.problem) if each)
        if backend.policy:
            for each in backend.policy.backends:
                yield f"  endpoint {with_port(each.address, each.port)} {each.pod}: {'allowed' if each.allowed else 'denied'}"
            yield from (f"  {line}" for line in describe_explanation(replace(backend.policy, backends=())))
        yield from _describe_denial(backend)
        if backend.bypasses_egress and explained.allowed:
            yield "  note: the client may not connect to this backend directly, but one of its rules names the gateway"
    for mirror in explained.mirrors:
        verdict = "allowed" if mirror.policy and mirror.policy.allowed else "network policy denies the copy"
        yield f"mirror {mirror.service}:{mirror.port}: {mirror.problem or verdict}"
        yield from _describe_denial(mirror)
    yield from (f"not used: {key}: {reason}" for key, reason in explained.other_routes.items())
    yield from (f"note: {each}" for each in explained.notes)


def _describe_denial(backend: ExplainedBackend) -> Iterator[str]:
    if (side := backend.denied_by) is None:
        return
    if side.allowed or side.is_proxied or side.authentication == "required":
        yield "  denied to the client, because a gateway cannot apply the conditions of its rule; name the gateway in a rule"
    elif side.rules:
        yield from (f"  denied to the client by {display_key(path.policy)} {path.rule}" for path in side.rules)
    else:
        cause = ", ".join(map(display_key, side.isolated_by)) or "the enforcement mode"
        yield f"  denied to the client by the default deny of {cause}; allow the backend, or name the gateway in a rule"
