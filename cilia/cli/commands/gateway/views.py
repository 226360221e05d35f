"""``cilia gateway list`` and ``cilia gateway status``."""

import argparse
from collections.abc import Iterator

from cilia.cli.commands.arguments import Parsers, add_names, add_output, add_scope, command
from cilia.cli.commands.output import inform, say, warn
from cilia.cli.commands.session import with_session
from cilia.client.gateways.rule_texts import describe_listener
from cilia.client.gateways.state import NO_GATEWAYS, GatewayDetails, Gateways, GatewaySummary, ReplicaView, problems_of
from cilia.client.session import Session
from cilia.contracts.names import display_key


def add_subcommands(subcommands: Parsers) -> None:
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
