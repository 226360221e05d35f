"""``cilia policy explain``: explains a flow's verdict, and suggests a policy that allows it."""

import argparse
import re

from cilia.cli.commands.arguments import Parsers, add_namespace, add_output, add_repeatable, command
from cilia.cli.commands.output import inform, say
from cilia.cli.commands.policy.verdicts import add_description, read_cluster
from cilia.cli.commands.session import with_session
from cilia.client.explanations import describe_explanation
from cilia.client.session import Session
from cilia.client.verdicts.frontends import explain_in_cluster
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.explain.hosts import explain_with_hosts
from cilia.model.policy.explain.request_input import read_header, read_request
from cilia.runtime.errors import BadInput, Failure

PEER_HELP = "a pod or workload as [cluster/]namespace/name, a node, an address, an entity such as world, or an identity"
_WITH_PORT = re.compile(r"(?:\[(?P<ipv6>[^\]]+)\]|(?P<name>[^:]+)):(?P<port>\d+(?:/\w+)?)")
"""A source or destination with its port, as ``cilia monitor`` prints it."""


class NoSuggestion(Failure):
    """No policy is suggested, because the flow is already allowed or no policy can allow it."""

    def __init__(self, explained: Explained) -> None:
        reason = (
            "the flow is already allowed" if explained.allowed else "no policy can allow it; omit --yaml to see why"
        )
        super().__init__(f"no policy is suggested for {explained.source} -> {explained.destination}: {reason}")


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "explain",
        run,
        "explain why a flow is allowed or denied, and what would allow it",
        "  cilia policy explain --from shop/web --to shop/db --port 5432/TCP\n"
        "  cilia policy explain 192.0.2.7 shop/web http/TCP --expect denied\n"
        "  cilia policy explain shop/web service/shop/db 5432\n"
        "  cilia policy explain shop/web shop/db 5432 --yaml | cilia policy apply -f -\n"
        "  cilia policy explain shop/web api.example.com 443\n"
        "  cilia policy explain shop/web kube-system/coredns --query api.example.com\n"
        "  cilia policy explain shop/web shop/api 80 --method POST --path /v1/orders\n"
        "  cilia policy explain shop/web 192.0.2.7 443 --server-name api.example.com\n"
        "  cilia policy explain west/shop/web shop/db 5432  # from the cluster west\n"
        "  cilia policy explain --from-labels app=web --from-namespace lab --to shop/db --port 5432/TCP\n"
        "  # without a cluster:\n  cilia policy explain -f cluster.yaml --from host --to shop/db --port 8/ICMP\n",
    )
    add_flow_options(parser)
    add_report_options(parser)
    add_description(parser, required=False)


def add_report_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of :func:`print_explanation`."""
    parser.add_argument(
        "--expect", choices=("allowed", "denied"), help="exit with code 1 unless the flow has this verdict"
    )
    parser.add_argument("--yaml", action="store_true", help="print only the minimal policies that would allow the flow")
    add_output(parser, Explained)


def add_flow_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments from which :func:`flow_request` builds a flow."""
    parser.add_argument(
        "words",
        nargs="*",
        default=[],
        metavar="FROM TO PORT",
        help="source, destination and port, as an alternative to --from, --to and --port",
    )
    for side in ("from", "to"):
        peer = parser.add_mutually_exclusive_group()
        peer.add_argument(f"--{side}", metavar="NAME", help=PEER_HELP if side == "from" else f"a DNS name, {PEER_HELP}")
        peer.add_argument(f"--{side}-labels", metavar="KEY=VALUE,...", help="a hypothetical pod with these labels")
        parser.add_argument(
            f"--{side}-namespace", metavar="NAME", help=f"namespace for --{side}-labels (default: the value of -n)"
        )
    parser.add_argument("--port", help="destination port: 80/TCP, a named port such as http/TCP, or 8/ICMP")
    add_repeatable(
        parser, "--fqdn", metavar="NAME", help="DNS name by which the source looked up the destination; repeatable"
    )
    parser.add_argument(
        "--query",
        default="",
        metavar="NAME",
        help="explain a DNS query for this name; the destination is the DNS server (default port 53/UDP)",
    )
    parser.add_argument("--method", default="", help="method of an HTTP request (default GET)")
    parser.add_argument("--path", default="", help="path of an HTTP request, with its query (default /)")
    parser.add_argument("--host", default="", help="host of an HTTP request, with its port if the client sends one")
    add_repeatable(parser, "--header", metavar="NAME:VALUE", help="header of an HTTP request; repeatable")
    parser.add_argument("--server-name", default="", metavar="NAME", help="server name (SNI) of a TLS connection")
    add_namespace(parser)


def _http_request(arguments: argparse.Namespace) -> HttpRequest | None:
    headers = tuple(map(read_header, arguments.header))
    request = HttpRequest(arguments.method, arguments.path, arguments.host, headers, arguments.server_name)
    return read_request(request, IpProtocol.TCP, arguments.query)


def flow_request(arguments: argparse.Namespace) -> ExplainFlow:
    """Return the flow that the command line describes.

    The source and the destination may have any form that other commands print.

    Raises:
        BadInput: The source, destination or port is missing, or there is an extra argument.
    """
    values, words = vars(arguments), iter(arguments.words)

    def end(side: str) -> tuple[PeerSelector, str]:
        labels = tuple(filter(None, (values[f"{side}_labels"] or "").split(",")))
        name = "" if labels else values[side] or next(words, "")
        if not name and not labels:
            raise BadInput(f"--{side}", f"is missing: specify {PEER_HELP}")
        name, port = name.removeprefix("reserved:").removeprefix("identity "), ""
        if found := _WITH_PORT.fullmatch(name):
            name, port = found["ipv6"] or found["name"], found["port"]
        return PeerSelector(name, labels, values[f"{side}_namespace"] or arguments.namespace), port

    (source, _), (destination, its_port) = end("from"), end("to")
    port = arguments.port or next(words, its_port) or ("53/UDP" if arguments.query else "")
    if arguments.query and "/" not in port:
        port += "/UDP"
    if not port:
        raise BadInput("--port", "is missing: specify a port such as 80/TCP or 8/ICMP")
    if surplus := next(words, ""):
        raise BadInput(surplus, "unexpected argument: a flow has only a source, a destination and a port")
    return ExplainFlow(
        source, destination, port, names=tuple(arguments.fqdn), query=arguments.query, request=_http_request(arguments)
    )


def run(arguments: argparse.Namespace) -> int:
    """Explain a flow in the cluster that ``-f`` describes, or else in the running cluster."""
    request = flow_request(arguments)
    if arguments.file:
        cluster = read_cluster(arguments)
        return print_explanation(arguments, explain_with_hosts(cluster.engine, request, cluster, cluster.firewalls))
    if arguments.policies:
        raise BadInput("--policies", "requires a file that describes the cluster; specify one with -f")

    async def ask(arguments: argparse.Namespace, session: Session) -> int:
        return print_explanation(arguments, await explain_in_cluster(session, request))

    return with_session(ask)(arguments)


def print_explanation(arguments: argparse.Namespace, explained: Explained) -> int:
    """Print an explanation; returns the exit code."""
    if arguments.yaml:
        suggestions = [side.suggestion for side in (explained.egress, explained.ingress) if not side.allowed]
        if not suggestions or not all(suggestions):
            raise NoSuggestion(explained)
        print("---\n".join(suggestions), end="")
        for each in explained.egress.notes:
            inform(each)
    elif arguments.output.is_data:
        arguments.output.data(explained)
    else:
        say("\n".join(describe_explanation(explained)))
    return int(arguments.expect == ("denied" if explained.allowed else "allowed"))
