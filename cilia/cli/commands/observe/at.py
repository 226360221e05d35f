"""``cilia at TIME``: shows the endpoints, identities, policies and verdicts of a past time."""

import argparse
import time
from typing import Final, TypeVar

from cilia.cli.commands.arguments import Parsers, add_names, add_output, add_scope, add_selector, command, parse_since
from cilia.cli.commands.clusters import add_clusters
from cilia.cli.commands.grammar import COMMANDS
from cilia.cli.commands.network.identity import IdentityView, print_identities
from cilia.cli.commands.policy.changes import as_yaml
from cilia.cli.commands.policy.explain import add_flow_options, add_report_options, flow_request, print_explanation
from cilia.cli.commands.policy.names import NAME_HELP, find_named
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_time
from cilia.client.session import Session
from cilia.contracts import timeline
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.ids import Identity
from cilia.contracts.mesh import cluster_of
from cilia.contracts.names import in_cluster
from cilia.contracts.tables import policy_name, policy_object_key
from cilia.contracts.timeline import ExplainAt, ListAt, Page, PastEndpoint, PastPolicy
from cilia.runtime.errors import BadInput, Unavailable, Unknown

T = TypeVar("T")

REPLY_SECONDS: Final = 60.0
"""Timeout for hubble, which loads the cluster's entire past state to compute a verdict."""


def add_parser(commands: Parsers) -> None:
    """Add the command. Its subcommands follow the time argument."""
    summary = COMMANDS["at"].summary
    parser = commands.add_parser("at", help=summary, description=f"{summary.capitalize()}.")
    parser.add_argument(
        "time", type=_parse_time, metavar="TIME", help="an age such as 2h, a time such as 2026-01-31T12:00, or now"
    )
    group = parser.add_subparsers(title="subcommands", dest="verb", required=True, metavar="SUBCOMMAND")

    examples = "  cilia at 2h policy\n  cilia at 2h policy shop/web | cilia policy diff -f -\n"
    summary = "list the policies at that time, or print the named ones as YAML"
    policy = command(group, "policy", with_session(show_policies), summary, examples)
    add_names(policy, NAME_HELP)
    examples = "  cilia at 2026-01-31T12:00 identities -l app=web\n"
    identities = command(
        group, "identities", with_session(show_identities), "list the identities at that time", examples
    )
    identities.set_defaults(is_get=False)
    examples = "  cilia at 30m endpoints -n shop\n"
    endpoints = command(group, "endpoints", with_session(show_endpoints), "list the endpoints at that time", examples)
    for verb, result in ((policy, list[PastPolicy]), (identities, list[IdentityView]), (endpoints, list[PastEndpoint])):
        add_scope(verb)
        add_output(verb, result, "name")
    add_selector(identities)
    add_selector(endpoints)
    add_clusters(endpoints)

    examples = "  cilia at 2h verdict --from shop/web --to shop/db --port 5432\n"
    verdict = command(
        group, "verdict", with_session(show_verdict), "explain why a flow was allowed or denied at that time", examples
    )
    add_flow_options(verdict)
    add_report_options(verdict)


def _parse_time(text: str) -> int:
    return time.time_ns() if text == "now" else parse_since(text)


async def show_policies(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of policies, or the named policies as YAML."""
    listed = await _fetch_pages(session, timeline.HUBBLE_POLICIES_AT, arguments.time)
    known = {policy_object_key(each.kind, each.namespace, each.name): each for each in listed}
    keys = [_find_policy(arguments, known, name) for name in arguments.names] or [
        key for key in sorted(known, key=policy_name) if arguments.namespace in (None, known[key].namespace)
    ]
    if arguments.output.is_data:
        arguments.output.data([known[key] for key in keys])
    elif arguments.names and arguments.output.form == "table":
        print("---\n".join(as_yaml(known[key].document) for key in keys), end="")
    else:
        rows = [_policy_row(key, known[key]) for key in keys]
        arguments.output.table(("policy", "kind", "author", "applied"), rows, empty="no policies", extra=("author",))


def _find_policy(arguments: argparse.Namespace, known: dict[str, PastPolicy], name: str) -> str:
    try:
        return find_named(arguments, known, name)
    except Unknown as error:
        raise BadInput(name, f"there was no such policy at {format_time(arguments.time)}") from error


def _policy_row(key: str, policy: PastPolicy) -> tuple[str, ...]:
    return policy_name(key), policy.kind, policy.author or "-", format_time(policy.applied_ns)


async def show_identities(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of allocated identities."""
    labels = await _fetch_labels(session, arguments.time)
    print_identities(arguments, [IdentityView(number, labels[number], reserved=False) for number in sorted(labels)])


async def show_endpoints(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of endpoints."""
    labels = await _fetch_labels(session, arguments.time) if arguments.selector.terms else {}
    listed = await _fetch_pages(session, timeline.HUBBLE_ENDPOINTS_AT, arguments.time)
    found = [
        each
        for each in sorted(listed, key=lambda each: (cluster_of(each.node), each.namespace, each.name))
        if arguments.clusters.has(cluster_of(each.node), session.cluster)
        if arguments.namespace in (None, each.namespace) and arguments.selector.selects(labels.get(each.identity, ()))
    ]
    names = (in_cluster(cluster_of(pod.node), f"{pod.namespace}/{pod.name}") for pod in found)
    rows = (
        (name, pod.ipv4 or "-", pod.ipv6 or "-", pod.identity, pod.node) for name, pod in zip(names, found, strict=True)
    )
    columns = ("endpoint", "ipv4", "ipv6", "identity", "node")
    arguments.output.listing(found, columns, rows, empty="no endpoints", extra=("ipv6",))


async def show_verdict(arguments: argparse.Namespace, session: Session) -> int:
    """Print the explanation of a flow."""
    request = ExplainAt(arguments.time, flow_request(arguments))
    return print_explanation(arguments, await _request(session, timeline.HUBBLE_VERDICT_AT, request))


async def _fetch_labels(session: Session, time_ns: int) -> dict[Identity, tuple[str, ...]]:
    return {each.identity: each.labels for each in await _fetch_pages(session, timeline.HUBBLE_IDENTITIES_AT, time_ns)}


async def _fetch_pages(session: Session, call: Call[ListAt, Page[T]], time_ns: int) -> list[T]:
    pages = [await _request(session, call, ListAt(time_ns))]
    while pages[-1].next:
        pages.append(await _request(session, call, ListAt(time_ns, pages[-1].next)))
    return [item for page in pages for item in page.items]


async def _request(session: Session, call: Call[Q, R], request: Q) -> R:
    try:
        return await session.call(call, request, timeout=REPLY_SECONDS)
    except Unavailable as error:
        raise Unavailable(
            error.who,
            f"{error.reason}; past state is available only if the hubble component runs with --history-directory",
        ) from error
