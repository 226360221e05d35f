"""``cilia flows``: lists the distinct flows that the recorder component has counted."""

import argparse
import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_output, leaf_command
from cilia.cli.commands.observe.filters import add_filters
from cilia.cli.commands.observe.pods import find_pods, read_candidates, require_pods, workloads_of
from cilia.cli.commands.observe.printer import FlowPrinter
from cilia.cli.commands.observe.record import add_addresses, fetch_flows
from cilia.cli.commands.output import inform, warn
from cilia.cli.commands.session import with_session
from cilia.client.flows.descriptions import DEFAULT_DENY, RULE_DENY, describe_cause, peer_name
from cilia.client.flows.filters import (
    Term,
    localize_term,
    namespaces_of,
    read_peers,
    read_term,
    side_filter,
    term_values,
    wanted_flows,
)
from cilia.client.flows.recorded import as_event
from cilia.client.formatting import format_time
from cilia.client.session import Session
from cilia.contracts.flow_events import Flow, FlowFilter, PeerFilter
from cilia.contracts.flows import ListFlows, RecordedFlow
from cilia.contracts.services import BACKENDS, SERVICES, shard_of
from cilia.flows.selection import FlowEnd, PeerSelection, Selection, ends_of
from cilia.runtime.errors import BadInput

UNSUPPORTED_OPTIONS: Final = (
    "--node",
    "--from-port",
    "--from-service",
    "--failed",
    "--dns-rcode",
    "--tcp-flags",
    "--ip-version",
    "--http-status",
    "--http-url",
    "--http-header",
)
POD_FILTERS: Final = ("pod", "ip", "endpoint")
"""Filters that can name single pods. The recorder stores only the pods' workloads."""
POLL_SECONDS: Final = 1.0
REPORT_DELAY_NS: Final = 120 * 10**9
"""Maximum delay between a flow and its node's report to the recorder."""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "flows",
        with_session(show),
        "  cilia flows -n shop\n  cilia flows --verdict denied --since 1h\n"
        "  cilia flows --to shop/db --port 5432/TCP\n  cilia flows -o json > flows.json\n",
    )
    add_filters(parser)
    parser.add_argument("--dns", action="store_true", help="also list the names in DNS queries")
    parser.add_argument("--requests", action="store_true", help="also list HTTP requests and TLS server names")
    add_output(parser, list[RecordedFlow] | RecordedFlow, "compact", "jsonpb")


async def show(arguments: argparse.Namespace, session: Session) -> int:
    """Print the recorded flows, the latest last."""
    is_wanted, output, printer = await _predicate(arguments, session), arguments.output, FlowPrinter(arguments, session)
    namespaces = set(term_values(arguments.terms, "namespace"))
    query = ListFlows(namespace=namespaces.pop() if len(namespaces) == 1 else "", since_ns=arguments.since)
    wanted = wanted_flows(arguments, session.cluster)
    query = replace(
        query, with_queries=arguments.dns or wanted.wants_dns, with_requests=arguments.requests or wanted.wants_http
    )
    recorded = sorted(filter(is_wanted, await fetch_flows(session, query)), key=lambda flow: flow.last_ns)
    flows = recorded[-(arguments.last or 0) :][: arguments.count]
    if not flows:
        await require_pods(session, arguments.terms)

    async def print_each() -> None:
        for flow in flows:
            printer.print(as_event(flow), flow)
        seen = set(recorded)
        while arguments.follow:
            await asyncio.sleep(POLL_SECONDS)
            recent = replace(query, since_ns=max(query.since_ns, time.time_ns() - REPORT_DELAY_NS))
            before, seen = seen, set(filter(is_wanted, await fetch_flows(session, recent, quietly=True)))
            for flow in sorted(seen - before, key=lambda flow: flow.last_ns):
                printer.print(as_event(flow), flow)

    if arguments.follow or output.form in ("compact", "jsonpb"):
        return await printer.run(print_each())
    if output.is_data:
        output.data(await add_addresses(session, flows))
        return 0
    columns = ("source", "destination", "port", "side", "verdict", "count", "first seen", "last seen")
    output.table(columns, [*map(_format_cells, flows)], empty="no flows", extra=("count", "last seen", "first seen"))
    if command := next(filter(None, (printer.explain_command(_with_node_name(flow)) for flow in reversed(flows))), ""):
        inform(f"to explain the latest denial, run\n  {command}")
    return 0


async def _predicate(arguments: argparse.Namespace, session: Session) -> Callable[[RecordedFlow], bool]:
    """Return a predicate that applies the command line's filters to a recorded flow.

    Raises:
        BadInput: A filter needs a field that the recorder does not store.
    """
    for term in arguments.terms:
        if term.option in UNSUPPORTED_OPTIONS:
            raise BadInput(
                term.option, "recorded flows lack the field that this filter needs; use 'cilia monitor --last N'"
            )
        if not term.is_negated and (term.subject == "reply" or (term.subject, term.text) == ("type", "trace")):
            inform(
                "recorded flows contain only verdicts, not replies or packet traces; "
                "use 'cilia monitor --last N' to see those"
            )
        if any({*each.reasons} - {DEFAULT_DENY, RULE_DENY} for each in read_term(term)):
            inform(
                f"recorded flows have only the drop reasons {DEFAULT_DENY} and {RULE_DENY}; "
                "use 'cilia monitor --last N' to see the others"
            )
    backends = {
        term: await read_backend_filters(session, term, namespaces_of(arguments.terms))
        for term in arguments.terms
        if term.subject == "service"
    }
    terms = [localize_term(term, session.cluster) for term in arguments.terms if term.subject in POD_FILTERS]
    peers = [peer for term in terms for peer in read_peers(term, namespaces_of(arguments.terms))]
    endpoints = await read_candidates(session, peers)

    def read(term: Term, namespaces: Sequence[str]) -> list[FlowFilter]:
        if term in backends:
            return backends[term]
        pods = find_pods(endpoints, read_peers(term, namespaces)) if term.subject in POD_FILTERS else ()
        return read_term(term, namespaces) + [side_filter(term.side, peer) for peer in workloads_of(pods)]

    selection = Selection(wanted_flows(arguments, session.cluster, read).with_layer7())
    return lambda flow: flow.first_ns <= (arguments.until or flow.first_ns) and selection.matches(as_event(flow))


def _with_node_name(flow: RecordedFlow) -> Flow:
    """Return a flow as an event in which a node has its name, instead of ``host``."""
    source, destination = (end.node or end.workload for end in (flow.source, flow.destination))
    return replace(as_event(flow), source_endpoint=source, destination_endpoint=destination)


def _format_cells(flow: RecordedFlow) -> tuple[object, ...]:
    event = _with_node_name(flow)
    evaluated = (f"{flow.port}/{flow.protocol}", event.direction, describe_cause(event))
    source, destination = map(peer_name, ends_of(event))
    if flow.destination.names:
        more = " and others" if flow.destination.has_more_addresses else ""
        destination = f"{','.join(flow.destination.names)} ({destination}{more})"
    if flow.query:
        destination += f" (query {flow.query})"
    if flow.request:
        destination += f" ({flow.request})"
    return source, destination, *evaluated, flow.count, format_time(flow.first_ns), format_time(flow.last_ns)


async def read_backend_filters(session: Session, term: Term, namespaces: Sequence[str]) -> list[FlowFilter]:
    """Return filters, which are ORed, for the current backends of a term's Services."""
    selection = PeerSelection(*read_peers(term, namespaces))
    rows = await session.read(SERVICES)
    services = {name: row for name, row in rows.items() if selection.matches(FlowEnd("", 0, 0, "", (), name))}
    addresses = defaultdict[tuple[int, int], list[str]](list)
    for key in await session.read(BACKENDS, shards={*map(shard_of, services)}) if services else ():
        for port, target in zip(
            services[key.service].ports if key.service in services else (), key.ports, strict=False
        ):
            if target:
                addresses[port.protocol, target].append(key.address)
    if not addresses:
        warn(f"{term.option} {term.text}: no Service with backends currently matches")
    filters = []
    for (protocol, target), some in addresses.items():
        pods = find_pods(await session.endpoints_at(some), [PeerFilter(pods=("*",))])
        peers = (PeerFilter(prefixes=tuple(some)), *workloads_of(pods))
        filters += [side_filter(term.side, replace(peer, ports=(target,)), (protocol,)) for peer in peers]
    return filters
