"""The options of ``cilia policy generate`` that generate a host policy."""

import argparse
import asyncio
import re
from collections.abc import Collection
from dataclasses import replace
from ipaddress import ip_network

from cilia.cli.commands.arguments import add_repeatable
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.recorded import RecordedInput
from cilia.cli.commands.session import open_session
from cilia.client.formatting import join_few
from cilia.client.hosts import inspect_hosts
from cilia.contracts.ids import NodeName
from cilia.model.policy.explain.packet import Packet, read_port
from cilia.model.policy.observed.host_proposal import NodeFilter, generate_for_nodes
from cilia.model.policy.observed.lookups import DnsRules
from cilia.model.policy.observed.proof import Proposal
from cilia.model.policy.observed.proposal import can_express
from cilia.runtime.errors import BadInput


def add_node_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select nodes, and their clients on the internet."""
    add_repeatable(parser, "--node", metavar="NAME", help="generate one host policy for these nodes; repeatable")
    summary = "generate one host policy for the nodes with these labels"
    parser.add_argument("--node-labels", default="", metavar="KEY=VALUE,...", help=summary)
    summary = "in a host policy, allow this network on the ports that it has used; repeatable"
    add_repeatable(parser, "--trust", metavar="CIDR", help=summary)
    summary = "in a host policy, open this port, such as 443/TCP, to the world; repeatable"
    add_repeatable(parser, "--public", metavar="PORT", help=summary)


def generate_host_policy(arguments: argparse.Namespace, recorded: RecordedInput) -> Proposal | None:
    """Return the host policy that the command line asks for; None if it selects no nodes."""
    if not (arguments.node or arguments.node_labels):
        if arguments.trust or arguments.public:
            raise BadInput("--trust" if arguments.trust else "--public", "needs --node or --node-labels")
        return None
    wanted = _read_filter(arguments)
    nodes = wanted.find_nodes(recorded.flows)
    if (missing := sorted(wanted.nodes - nodes.keys())) or not nodes:
        raise BadInput(
            f"--node {join_few(missing)}" if missing else f"--node-labels {arguments.node_labels}",
            "no flow of such a node is recorded; apply a host policy in audit mode first (docs/guides/host-firewall.md)",
        )
    listening = None if arguments.flows else asyncio.run(_fetch_listening(arguments, nodes))
    if listening is None:
        inform("the nodes' open ports are not all known, so an attempt to reach a closed port can become a rule")
    name = re.sub(r"[^a-z0-9]+", "-", f"host-{arguments.node_labels or '-'.join(sorted(nodes))}".lower())
    return generate_for_nodes(
        recorded.flows,
        replace(wanted, listening=listening),
        name=name[:200].strip("-"),
        max_prefixes=arguments.most_addresses,
        home=recorded.options.home,
        dns=DnsRules(arguments.dns),
    )


def _read_filter(arguments: argparse.Namespace) -> NodeFilter:
    options = ("node", "node_labels", "namespace", "workload", "labels")
    first, *others = (f"--{each.replace('_', '-')}" for each in options if getattr(arguments, each))
    if others:
        raise BadInput(first, f"cannot be combined with {others[0]}")
    labels = [each.partition("=") for each in arguments.node_labels.split(",")] if arguments.node_labels else []
    if not all(key and equals for key, equals, _ in labels):
        raise BadInput(f"--node-labels {arguments.node_labels}", "must have the form KEY=VALUE,...")
    try:
        trusted = tuple(map(ip_network, arguments.trust))
    except ValueError as error:
        raise BadInput("--trust", str(error)) from error
    return NodeFilter(
        nodes=frozenset(arguments.node),
        node_labels=frozenset((key, value) for key, _, value in labels),
        trusted=trusted,
        public=tuple(map(_read_public, arguments.public)),
    )


def _read_public(text: str) -> Packet:
    port, protocol = read_port(text)
    if not port.isdecimal() or not can_express(packet := Packet(protocol, int(port))):
        raise BadInput(f"--public {text}", "must be one port or ICMP type, such as 443/TCP or 8/ICMP")
    return packet


async def _fetch_listening(arguments: argparse.Namespace, nodes: Collection[str]) -> set[tuple[int, int]] | None:
    """Return the nodes' listening ports; None if some are unknown. A frontend has no socket."""
    async with open_session(arguments) as session:
        firewalls = (await inspect_hosts(session, sorted(map(NodeName, nodes)))).values()
    if len(firewalls) < len(nodes) or any(each.covers_frontends or not each.is_enabled for each in firewalls):
        return None
    return {port for each in firewalls for port in each.listening}
