"""``cilia gateway explain``: shows what a gateway and network policy do with a request."""

import argparse
from collections.abc import Iterator

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_namespace, add_output, add_repeatable, command
from cilia.cli.commands.output import say
from cilia.cli.commands.session import with_session
from cilia.client.explanations import describe_explanation
from cilia.client.flows.descriptions import with_port
from cilia.client.gateways.explanation import ExplainedBackend, ExplainedUrl, explain_url
from cilia.client.gateways.state import Gateways
from cilia.client.gateways.urls import read_url
from cilia.client.session import Session
from cilia.contracts.explanations import PeerSelector
from cilia.contracts.names import display_key
from cilia.model.policy.explain.request_input import read_header


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "explain",
        run,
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


def run(arguments: argparse.Namespace) -> int:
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
            say("\n".join(_describe(explained)))
        return int(arguments.expect == ("denied" if explained.allowed else "allowed"))

    return with_session(ask)(arguments)


def _describe(explained: ExplainedUrl) -> Iterator[str]:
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
            yield "  note: the client may not connect to this backend directly, but no rule denies it explicitly"
    for mirror in explained.mirrors:
        verdict = "allowed" if mirror.policy and mirror.policy.allowed else "network policy denies the copy"
        yield f"mirror {mirror.service}:{mirror.port}: {mirror.problem or verdict}"
        yield from _describe_denial(mirror)
    yield from (f"not used: {key}: {reason}" for key, reason in explained.other_routes.items())
    yield from (f"note: {each}" for each in explained.notes)


def _describe_denial(backend: ExplainedBackend) -> Iterator[str]:
    for path in backend.denied_by.rules if backend.denied_by else ():
        yield f"  denied to the client by {display_key(path.policy)} {path.rule}"
