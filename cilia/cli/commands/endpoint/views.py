"""``cilia endpoint list`` and ``get``: show endpoints and their status.

The status comes from the agents and the policy component. If a component does not respond, its
columns show ``unknown``. No status is requested for the pods of remote clusters.
"""

import argparse
import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import asdict

from cilia.cli.commands.arguments import Parsers, add_names, add_output, add_scope, add_selector, command, qualify
from cilia.cli.commands.clusters import Clusters, add_clusters
from cilia.cli.commands.output import Output, say, warn
from cilia.cli.commands.session import try_lookup, with_session
from cilia.client.session import LOOKUP_SECONDS, Session
from cilia.contracts.agent import AGENT_ENDPOINT_GET, AGENT_ENDPOINT_LIST, EndpointState, LocalEndpoint, LocalEndpoints
from cilia.contracts.ids import Identity
from cilia.contracts.inspection import POLICY_ISOLATION, FindIsolation, Isolations
from cilia.contracts.labels import split_workload
from cilia.contracts.mesh import cluster_of, endpoint_name
from cilia.contracts.messages import Empty
from cilia.contracts.tables import IDENTITIES, Endpoint
from cilia.runtime.errors import Failure
from cilia.runtime.text.lists import join_few

UNKNOWN: Final = "unknown"
REMOTE_STATE: Final = "remote"
"""State of a remote cluster's pod."""
NAME_HELP: Final = "namespace/name, a name in the -n namespace, or node/id"
BATCH_SIZE: Final = 1000
"""Maximum number of identities in one request."""


class EndpointView(Endpoint, frozen=True):
    """A row of ``cilia endpoint list``."""

    state: str = UNKNOWN
    labels: tuple[str, ...] = ()
    enforcement: str = UNKNOWN
    """Directions in which the endpoint denies traffic by default: both, ingress, egress or none."""
    audit: bool | None = None
    """Whether denied traffic passes because the endpoint, its policies or the cluster are
    audited.
    """


def add_subcommands(group: Parsers) -> None:
    """Add the subcommands."""
    examples = "  cilia endpoint list -n shop -l app=web\n  cilia get ep -o jsonpath='{.items[*].ipv4}'\n"
    listing = command(
        group, "list", with_session(show_endpoints), "list endpoints with their labels and policy enforcement", examples
    )
    summary = "show the details of one endpoint, or list several"
    get = command(group, "get", with_session(show_endpoint), summary, "  cilia endpoint get shop/web\n")
    for parser, result in ((listing, list[EndpointView]), (get, LocalEndpoint | list[EndpointView])):
        add_names(parser, NAME_HELP)
        parser.add_argument("--node", metavar="NAME", help="only endpoints on this node")
        add_scope(parser)
        add_selector(parser)
        add_clusters(parser)
        add_output(parser, result, "name")


async def show_endpoints(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of endpoints."""
    views = await select_endpoints(arguments, session, arguments.clusters)
    if arguments.output.is_data:
        arguments.output.data(views)
        return
    columns = ("endpoint", "ipv4", "ipv6", "identity", "node", "id", "state", "enforcement", "audit", "labels")
    extra = ["identity", "ipv6" if any(each.ipv4 for each in views) else "ipv4", "id"]
    if all(each.state == EndpointState.READY for each in views):
        extra.append("state")
    arguments.output.table(columns, [*map(_format_row, views)], empty="no endpoints", extra=extra)


def _format_row(view: EndpointView) -> tuple[object, ...]:
    audit = UNKNOWN if view.audit is None else "on" if view.audit else "off"
    where = (view.ipv4 or "-", view.ipv6 or "-", view.identity, view.node, view.id)
    labels = _format_labels(split_workload(view.labels)[0])
    return endpoint_name(view), *where, view.state, view.enforcement, audit, labels


def _format_labels(labels: dict[str, str]) -> str:
    return ",".join(map("=".join, labels.items())) or "-"


async def select_endpoints(
    arguments: argparse.Namespace, session: Session, clusters: Clusters | None = None
) -> list[EndpointView]:
    """Return the endpoints that the command line selects. Only their nodes are queried.

    Args:
        clusters: The clusters to list if no endpoint is named. If None, remote endpoints are
            excluded even when they are named.
    """
    of_mesh = clusters is not None
    rows = [await session.endpoint(qualify(arguments, name), of_mesh=of_mesh) for name in arguments.names]
    if not rows:
        rows = await session.endpoints(of_mesh=of_mesh, node=arguments.node, namespace=arguments.namespace)
        if clusters is not None and not cluster_of(arguments.node or ""):
            rows = [row for row in rows if clusters.has(cluster_of(row.node), session.cluster)]
    rows = [row for row in rows if arguments.node in (None, row.node)]
    if arguments.node and not rows and not cluster_of(arguments.node):
        await session.require_nodes([arguments.node])
    ours = [row for row in rows if not cluster_of(row.node)]
    responses, isolations = await asyncio.gather(
        session.call_nodes(
            {row.node for row in ours if not row.is_on_cilium}, AGENT_ENDPOINT_LIST, Empty(), LOOKUP_SECONDS
        ),
        try_lookup("enforcement", _find_isolations(session, [*{row.identity for row in ours}])),
    )
    if silent := sorted(node for node, response in responses.items() if isinstance(response, Failure)):
        warn(f"no response from {join_few(silent)}")
    local = {
        (node, each.id): each
        for node, some in responses.items()
        if isinstance(some, LocalEndpoints)
        for each in some.endpoints
    }
    identities = await session.read(IDENTITIES) if any((row.node, row.id) not in local for row in rows) else {}
    labels = {identity: row.labels for identity, row in identities.items()}
    views = (_build_view(row, local.get((row.node, row.id)), labels.get(row.identity, ()), isolations) for row in rows)
    return [view for view in views if arguments.selector.selects(view.labels)]


async def _find_isolations(session: Session, identities: Sequence[Identity]) -> Isolations:
    found = Isolations({}, {})
    for first in range(0, len(identities), BATCH_SIZE):
        request = FindIsolation(tuple(identities[first : first + BATCH_SIZE]))
        some = await session.call(POLICY_ISOLATION, request)
        found.ingress.update(some.ingress)
        found.egress.update(some.egress)
    return found


def _build_view(
    row: Endpoint, local: LocalEndpoint | None, labels: tuple[str, ...], policy: Isolations | None
) -> EndpointView:
    if cluster_of(row.node):
        return EndpointView(**asdict(row), state=REMOTE_STATE, labels=labels)
    sides = {"ingress": policy.ingress, "egress": policy.egress} if policy else {}
    isolated = {side: subjects[row.identity] for side, subjects in sides.items() if row.identity in subjects}
    is_audited = bool(local and local.audit) or any(each.audited for each in isolated.values())
    enforcement = "both" if len(isolated) == 2 else next(iter(isolated), "none")
    return EndpointView(
        **asdict(row),
        state=local.state if local else UNKNOWN,
        labels=local.labels if local else labels,
        enforcement=enforcement if policy else UNKNOWN,
        audit=is_audited if is_audited or (local and policy) else None,
    )


async def show_endpoint(arguments: argparse.Namespace, session: Session) -> None:
    """Print one local endpoint as its agent reports it. Print a table for several or remote
    ones.
    """
    if len(arguments.names) != 1 or arguments.output.form == "wide" or arguments.names[0].count("/") > 1:
        await show_endpoints(arguments, session)
        return
    node, reference = await session.find_endpoint(qualify(arguments, arguments.names[0]))
    print_endpoint(arguments.output, await session.call_node(node, AGENT_ENDPOINT_GET, reference))


def print_endpoint(output: Output, endpoint: LocalEndpoint) -> None:
    """Print an endpoint, with one field per line."""
    name = f"{endpoint.namespace}/{endpoint.name}"
    own, of_namespace = split_workload(endpoint.labels)
    fields = {
        "endpoint": f"{name} ({endpoint.node}/{endpoint.id})",
        "state": endpoint.state + (", in audit mode" if endpoint.audit else ""),
        "identity": endpoint.identity,
        "labels": _format_labels(own),
        "namespace labels": of_namespace and _format_labels(of_namespace),
        "ipv4": endpoint.ipv4 and f"{endpoint.ipv4} via {endpoint.gateway}",
        "ipv6": endpoint.ipv6 and f"{endpoint.ipv6} via {endpoint.gateway_ipv6}",
        "interface": f"{endpoint.interface} ({endpoint.mac}), host side {endpoint.host_interface}",
        "netns": endpoint.netns,
        "attachment": endpoint.attachment,
        "owner": endpoint.owner,
        "source check": "off for addresses outside the cluster" if endpoint.is_router else "",
    }
    if output.is_data:
        output.data(endpoint)
    elif output.form == "name":
        print(name)
    else:
        say("\n".join(f"{field + ':':18}{value}" for field, value in fields.items() if value))
    if not endpoint.known_everywhere:
        warn(
            f"{join_few(endpoint.unaware_nodes) or 'some nodes'} may not know the endpoint's identity yet, "
            "and may drop its first packets"
        )
