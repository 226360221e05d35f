"""``cilia fqdn``: lists the DNS names that pods have looked up, with their addresses."""

import argparse
import re
import time
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.arguments import (
    Parsers,
    add_group,
    add_output,
    add_repeatable,
    add_scope,
    command,
    parse_count,
    qualify,
)
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.client.verdicts.dns_cache import read_records
from cilia.contracts.fqdn import FqdnRecord, ListFqdns
from cilia.runtime.errors import BadInput

_PATTERN: Final = re.compile(r"[-_a-zA-Z0-9.*]{1,255}")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = command(
        add_group(commands, "fqdn"),
        "list",
        with_session(show_records),
        "list the DNS names that pods have looked up, and their addresses",
        "  cilia fqdn list --pod shop/web\n  cilia fqdn list -p '**.example.com' --expired\n"
        "  cilia fqdn cache list --node node1 -o json\n",
    )
    parser.add_argument("-e", "--pod", "--endpoint", metavar="NAME", help="only this pod: namespace/name, or node/id")
    add_repeatable(parser, "--node", metavar="NAME", help="only this node; may be repeated")
    add_scope(parser)
    parser.add_argument(
        "-p",
        "--pattern",
        "--matchpattern",
        help="only DNS names that match this pattern, in the syntax of a toFQDNs matchPattern",
    )
    parser.add_argument("--expired", action="store_true", help="include expired addresses")
    parser.add_argument(
        "--limit", type=parse_count, default=10_000, help="maximum number of addresses to show (default %(default)s)"
    )
    add_output(parser, list[FqdnRecord], "name")


async def show_records(arguments: argparse.Namespace, session: Session) -> int:
    """Print the records. The exit code is 3 if an agent does not respond."""
    if arguments.pattern is not None and not _PATTERN.fullmatch(arguments.pattern):
        raise BadInput(f"--pattern {arguments.pattern!r}", "is not a DNS name, or a pattern such as '*.example.com'")
    request = ListFqdns(arguments.namespace or "", pattern=arguments.pattern or "", expired=arguments.expired)
    if nodes := sorted(set(arguments.node)):
        await session.require_nodes(nodes)
    if arguments.pod:
        node, reference = await session.find_endpoint(qualify(arguments, arguments.pod))
        if nodes and node not in nodes:
            raise BadInput(f"--pod {arguments.pod!r}", f"runs on {node}, which --node excludes")
        nodes, request = [node], replace(request, namespace="", endpoint=reference.id)
    nodes = nodes or list(await session.agents())
    records, failed = await read_records(session, [(node, request) for node in nodes], limit=arguments.limit)
    shown = sorted(records, key=lambda each: (each.pod, each.name, each.address))[: arguments.limit]
    columns = ("name", "address", "pod", "node", "ttl", "expires", "for policy")
    empty = "no names" if arguments.expired else "no names; --expired includes expired addresses"
    arguments.output.listing(shown, columns, map(_format_row, shown), empty=empty, extra=("ttl", "node"))
    if len(records) > len(shown):
        inform(f"showing only {len(shown):,} addresses; add a filter or raise --limit to see others")
    return 3 if failed else 0


def _format_row(record: FqdnRecord) -> tuple[str, ...]:
    age = format_age(abs(record.expires_ns / 1e9 - time.time()))
    expires = f"{age} ago" if record.is_expired else "in use" if record.is_in_use else f"in {age}"
    counts = "yes" if record.counts_for_policy else "no: expired" if record.is_expired else "no: no DNS rule"
    return record.name, record.address, record.pod, record.node, f"{record.ttl_seconds}s", expires, counts
