"""``cilia endpoint create``, ``join``, ``relabel``, ``audit`` and ``delete``: change endpoints."""

import argparse
import re
from collections.abc import Callable, Sequence
from typing import Final

from cilia.cli.commands.arguments import (
    Parsers,
    add_names,
    add_namespace,
    add_node,
    add_output,
    add_repeatable,
    add_selector,
    command,
    parse_count,
    parse_pair,
    qualify,
)
from cilia.cli.commands.endpoint.views import NAME_HELP, print_endpoint, select_endpoints
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.docker.containers import CLUSTER, NODE_LABEL, join_containers
from cilia.client.docker.engine import find_container
from cilia.client.session import Session
from cilia.contracts import agent
from cilia.contracts.agent import AuditEndpoint, CreateEndpoint, EndpointReference, LabelEndpoint, LocalEndpoint
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import BadInput, Failure

JOIN_CONNECT_SECONDS: Final = 86_400.0
"""Time for which ``join`` waits for NATS. It runs as a daemon, which may start before NATS."""
_LABEL_RE: Final = re.compile(r"[\w./-]+=[\w.-]*", re.ASCII)


class ExistsOnOtherNode(Failure):
    """An endpoint with this name already exists on another node."""

    def __init__(self, other: Endpoint) -> None:
        name = f"{other.namespace}/{other.name}"
        super().__init__(f"endpoint {name} already exists on {other.node}; 'cilia endpoint delete {name}' removes it")


def parse_labels(text: str) -> list[tuple[str, str]]:
    """Parse ``key=value,...``. Only characters that a policy selector can match are allowed."""
    pairs = [parse_pair(each) for each in text.split(",")]
    for each in text.split(","):
        if not _LABEL_RE.fullmatch(each):
            raise argparse.ArgumentTypeError(
                f"{each!r} is not a valid label: use letters, digits, '-', '_', '.', and in keys also '/'"
            )
    return pairs


def parse_patch(text: str) -> list[tuple[str, str | None]]:
    """Parse ``key=value,...``, where ``key-`` removes a label."""
    return [(each[:-1], None) if re.fullmatch(r"[^=]+-", each) else parse_labels(each)[0] for each in text.split(",")]


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    _add_create(subcommands)
    summary = f"connect all running and future containers that have the label {NODE_LABEL}"
    join = command(subcommands, "join", with_session(_join), summary, "  cilia endpoint join\n")
    join.add_argument(
        "--only-named", action="store_true", help=f"connect only containers whose label {CLUSTER} names this cluster"
    )
    join.set_defaults(connect_seconds=JOIN_CONNECT_SECONDS)
    relabel = command(
        subcommands,
        "relabel",
        with_session(relabel_endpoint),
        "set or remove labels of an endpoint, keeping its other labels",
        "  cilia endpoint relabel shop/web tier=canary old-\n  cilia endpoint relabel shop/web --replace -l app=web\n",
    )
    audit = command(
        subcommands,
        "audit",
        with_session(audit_endpoint),
        "set audit mode for an endpoint: report policy denials without dropping packets",
        "  cilia endpoint audit shop/web on\n  cilia monitor --audited\n",
    )
    for parser in (relabel, audit):
        parser.add_argument("name", metavar="NAME", help=NAME_HELP)
        add_namespace(parser)
        add_output(parser, LocalEndpoint, "name")
    relabel.add_argument(
        "more",
        nargs="*",
        default=[],
        type=parse_patch,
        metavar="LABEL",
        help="key=value to set a label, key- to remove it",
    )
    _add_labels(relabel, parse_patch)
    relabel.add_argument("--replace", action="store_true", help="remove all other labels of the endpoint")
    relabel.add_argument(
        "--overwrite", action="store_true", help="accepted for kubectl compatibility; values are always overwritten"
    )
    audit.add_argument("state", choices=("on", "off"), help="turn audit mode on or off")
    examples = "  cilia endpoint delete shop/web\n  cilia delete ep -n shop -l app=web\n"
    delete = command(subcommands, "delete", with_session(delete_endpoints), "disconnect endpoints", examples)
    add_names(delete, NAME_HELP)
    add_namespace(delete)
    add_selector(delete)
    delete.set_defaults(node=None)


def _add_create(subcommands: Parsers) -> None:
    create = command(
        subcommands,
        "create",
        with_session(create_endpoint),
        "create an endpoint by connecting a network namespace on a node",
        "  cilia endpoint create --node node1 shop/web --netns /run/netns/web -l app=web\n"
        "  cilia endpoint create --node node1 shop/web --container web -l app=web,tier=front\n"
        "  cilia endpoint create --node node1 db --netns /run/netns/db --address 10.244.1.9\n"
        "  cilia endpoint create --node node1 db --netns /run/netns/db -l cilia.io/pool=blue\n",
    )
    add_node(create, "node that hosts the network namespace")
    create.add_argument("name", metavar="NAME", help="namespace/name, or a name in the -n namespace")
    netns = create.add_mutually_exclusive_group(required=True)
    netns.add_argument("--netns", metavar="PATH", help="path of the network namespace")
    netns.add_argument("--pid", type=parse_count, help="use the network namespace of this process")
    netns.add_argument(
        "--container", metavar="NAME", help="use this Docker or Podman container, whose network must be 'none'"
    )
    add_namespace(create)
    _add_labels(create, parse_labels)
    summary = "request this IP address; at most one per family"
    add_repeatable(create, "--address", dest="addresses", metavar="ADDRESS", help=summary)
    summary = "workload to show for this endpoint in flows, such as Deployment/web (default: guessed from the name)"
    create.add_argument("--owner", default="", metavar="KIND/NAME", help=summary)
    add_output(create, LocalEndpoint, "name")


def _add_labels(parser: argparse.ArgumentParser, read: Callable[[str], object]) -> None:
    for options, whose in ((("-l", "--label"), "the endpoint"), (("--namespace-label",), "its namespace")):
        summary = f"labels of {whose}: key=value,...; repeatable"
        parser.add_argument(*options, action="extend", default=[], type=read, metavar="LABELS", help=summary)


async def create_endpoint(arguments: argparse.Namespace, session: Session) -> None:
    """Connect a network namespace."""
    namespace, _, name = qualify(arguments, arguments.name).rpartition("/")
    if arguments.container:
        netns = (await find_container(arguments.container)).netns()
    else:
        netns = arguments.netns or f"/proc/{arguments.pid}/ns/net"
    for other in await session.endpoints(namespace=namespace, prefix=name):
        if (other.namespace, other.name) == (namespace, name) and other.node != arguments.node:
            raise ExistsOnOtherNode(other)
    labels = (dict(arguments.label), dict(arguments.namespace_label))
    request = CreateEndpoint(
        namespace, name, netns, *labels, addresses=tuple(arguments.addresses), owner=arguments.owner
    )
    created = await session.call_named_node(arguments.node, agent.AGENT_ENDPOINT_CREATE, request)
    print_endpoint(arguments.output, created)


async def relabel_endpoint(arguments: argparse.Namespace, session: Session) -> None:
    """Change an endpoint's labels."""
    labels = {key: value for some in (arguments.label, *arguments.more) for key, value in some}
    if not (labels or arguments.namespace_label or arguments.replace):
        raise BadInput("endpoint relabel", "specify key=value to set a label, or key- to remove one")
    node, reference = await session.find_endpoint(qualify(arguments, arguments.name))
    request = LabelEndpoint(reference, labels, dict(arguments.namespace_label), arguments.replace)
    print_endpoint(arguments.output, await session.call_node(node, agent.AGENT_ENDPOINT_LABEL, request))


async def audit_endpoint(arguments: argparse.Namespace, session: Session) -> None:
    """Turn an endpoint's audit mode on or off."""
    node, reference = await session.find_endpoint(qualify(arguments, arguments.name))
    request = AuditEndpoint(reference, arguments.state == "on")
    print_endpoint(arguments.output, await session.call_node(node, agent.AGENT_ENDPOINT_AUDIT, request))


async def delete_endpoints(arguments: argparse.Namespace, session: Session) -> None:
    """Disconnect endpoints. If any name is unknown, no endpoint is disconnected."""
    found: Sequence[Endpoint]
    if arguments.selector.terms:
        found = await select_endpoints(arguments, session)
    else:
        found = [await session.endpoint(qualify(arguments, name)) for name in arguments.names]
    if not found:
        raise BadInput("endpoint delete", f"no endpoint was named, or matched by -l in namespace {arguments.namespace}")
    for each in found:
        await session.call_node(each.node, agent.AGENT_ENDPOINT_DELETE, EndpointReference(id=each.id))
        inform(f"endpoint {each.namespace}/{each.name} deleted")


async def _join(arguments: argparse.Namespace, session: Session) -> None:
    await join_containers(session, only_named=arguments.only_named)
