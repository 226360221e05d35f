"""``cilia policy generate``: generates least-privilege policies from recorded flows."""

import argparse
import asyncio
import re
from collections.abc import Collection
from dataclasses import replace
from ipaddress import ip_network

from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, command, parse_count
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.recorded import RecordedInput, add_flow_options, with_recorded
from cilia.cli.commands.session import open_session
from cilia.client.formatting import count
from cilia.client.hosts import inspect_hosts
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import BadLabel, parse_labels
from cilia.model.policy.explain.packet import Packet, read_port
from cilia.model.policy.observed.flows import with_names
from cilia.model.policy.observed.host_proposal import NodeFilter, generate_for_nodes
from cilia.model.policy.observed.lookups import DnsRules
from cilia.model.policy.observed.proof import Proof, Proposal, generate
from cilia.model.policy.observed.proposal import WorkloadFilter, can_express
from cilia.runtime.errors import BadInput
from cilia.runtime.text.lists import join_few
from cilia.runtime.text.yaml_writer import write_yaml


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands,
        "generate",
        with_recorded(run),
        "generate policies that allow only the flows recorded as allowed",
        "  cilia policy generate --from-flows --namespace shop > shop.yaml\n"
        "  cilia policy generate --from-flows --workload shop/db --since 7d\n"
        "  cilia policy generate --from-flows --node node1 --trust 192.0.2.0/24 --public 443/TCP\n"
        "  # without a cluster:\n  cilia policy generate --from-flows --labels app=web --flows flows.json\n\n"
        "exit codes: 0 success, 1 a recorded flow is denied or extra traffic is allowed, 2 invalid input\n",
    )
    parser.add_argument(
        "--from-flows", action="store_true", required=True, help="generate the policies from recorded flows"
    )
    parser.add_argument("-n", "--namespace", default="", help="only for the workloads of this namespace")
    parser.add_argument(
        "--workload", default="", metavar="NAMESPACE/NAME", help="generate policies only for this workload"
    )
    parser.add_argument(
        "-l", "--labels", default="", metavar="KEY=VALUE,...", help="only for workloads with these labels"
    )
    parser.add_argument(
        "--most-addresses",
        type=parse_count,
        default=16,
        help=(
            "maximum number of external prefixes in a rule; "
            "a rule that needs more allows the entity 'world' instead (default %(default)s)"
        ),
    )
    parser.add_argument(
        "--dns",
        choices=[*map(str, DnsRules)],
        default=DnsRules.RECORDED.value,
        help="which DNS queries the generated rules allow; 'none' generates no DNS rule and no toFQDNs "
        "(default %(default)s)",
    )
    parser.add_argument(
        "--http",
        choices=("recorded", "none"),
        default="recorded",
        help="'recorded' allows only the recorded HTTP requests and TLS server names; "
        "'none' generates port rules only (default %(default)s)",
    )
    add_node_options(parser)
    add_flow_options(parser, policies=False)
    add_output(parser, Proposal)


def run(arguments: argparse.Namespace, recorded: RecordedInput) -> int:
    """Generate policies, verify them against the recorded flows, and print both."""
    try:
        labels = parse_labels(filter(None, arguments.labels.split(",")))
    except BadLabel as error:
        raise BadInput("--labels", str(error)) from error
    wanted = WorkloadFilter(arguments.namespace, arguments.workload, labels)
    if arguments.http == "none":
        recorded = replace(recorded, flows=[flow for flow in recorded.flows if not flow.request])
    proposal = generate_host_policy(arguments, recorded) or generate(
        recorded.observed,
        wanted,
        max_prefixes=arguments.most_addresses,
        home=recorded.options.home,
        dns=DnsRules(arguments.dns),
    )
    if not proposal.policies:
        raise BadInput("policy generate", "no allowed flow was recorded for a matching workload")
    if arguments.output.is_data and arguments.output.form != "yaml":  # -o yaml prints only the policies
        arguments.output.data(proposal)
    else:
        print(write_yaml(*proposal.policies), end="")
    _print_proof(proposal.proof)
    for each in proposal.notes:
        inform(each)
    if any("toFQDNs" in rule for policy in proposal.policies for rule in policy["spec"]["egress"]):
        inform(
            "apply these policies in audit mode first. "
            "Their toFQDNs rules allow only addresses from DNS lookups that a DNS rule has inspected. "
            "A pod that had no DNS rule before loses its connections until it repeats its lookups"
        )
    return int(not proposal.proof.is_exact)


def _print_proof(proof: Proof) -> None:
    inform(
        f"verified by the policy engine: the policies still allow {count(proof.kept, 'recorded flow')} "
        f"(ingress and egress count separately), and deny {count(proof.refused, 'other tested flow')}"
    )
    for title, flows in (("NOT KEPT", proof.lost), ("OPENED", proof.opened)):
        for flow in flows:
            destination = with_names(flow.destination, flow.destination_names, flow.query, flow.request)
            inform(f"{title}: {flow.source} -> {destination} {flow.port} ({flow.side})")
    if proof.opened_count > len(proof.opened):
        inform(f"and {proof.opened_count - len(proof.opened)} more flows that the policies would also allow")


# The options of ``cilia policy generate`` that generate a host policy.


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
