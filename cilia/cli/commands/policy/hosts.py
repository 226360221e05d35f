"""``cilia policy hosts`` and ``confirm``: show the nodes' host firewalls, and end a probation."""

import argparse
import time

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, command
from cilia.cli.commands.output import inform, say
from cilia.cli.commands.session import with_session
from cilia.client.hosts import FirewallOff, inspect_hosts, list_hosts
from cilia.client.session import Session
from cilia.contracts.host_policy import POLICY_CONFIRM, ConfirmHosts, Host, HostFirewall, HostsConfirmed, HostState
from cilia.contracts.protocols import protocol_name
from cilia.contracts.tables import policy_name
from cilia.runtime.text.lists import join_few


class HostView(Struct, frozen=True):
    """A node's host firewall. Only a node that the command line names has ``firewall``."""

    host: Host
    firewall: HostFirewall | None = None


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    summary = "show the state of the host firewall on each node"
    examples = "  cilia policy hosts\n  cilia policy hosts node1\n"
    hosts = command(subcommands, "hosts", with_session(show_hosts), summary, examples)
    summary = "show only this node, with its guarded flows and open connections"
    hosts.add_argument("nodes", nargs="*", default=[], metavar="NODE", help=summary)
    add_output(hosts, list[HostView], "name")
    summary = "keep the host rules that are on probation, or retry those that were rolled back"
    examples = "  cilia policy confirm\n  cilia policy confirm --node node1\n"
    confirm = command(subcommands, "confirm", with_session(confirm_hosts), summary, examples)
    add_repeatable(confirm, "--node", metavar="NAME", help="only for this node; repeatable")
    add_output(confirm, HostsConfirmed)


async def show_hosts(arguments: argparse.Namespace, session: Session) -> None:
    """Print the state of each node, and the details of the named nodes."""
    if arguments.nodes:
        await session.require_nodes(arguments.nodes)
    if (hosts := await list_hosts(session, arguments.nodes)) is None:
        raise FirewallOff("policy hosts")
    firewalls = await inspect_hosts(session, arguments.nodes) if arguments.nodes else {}
    rows = ((each.node, each.state, join_few(map(policy_name, each.policies)), _describe_state(each)) for each in hosts)
    output, views = arguments.output, [HostView(each, firewalls.get(each.node)) for each in hosts]
    output.listing(views, ("node", "state", "policies", "details"), rows, empty="no nodes")
    if not output.is_data and output.form != "name":
        for node, firewall in sorted(firewalls.items()):
            _print_details(node, firewall)


def _describe_state(host: Host) -> str:
    parts = [host.reason]
    if host.state is HostState.PROBATION:
        parts.insert(0, f"{max(host.deadline_ns - time.time_ns(), 0) / 1e9:.0f} s left")
    elif host.enforced != host.wanted:
        parts.append("the previous rules apply" if host.enforced else "the node is open")
    return "; ".join(filter(None, parts))


def _print_details(node: str, firewall: HostFirewall) -> None:
    peers: dict[str, list[str]] = {}
    for guard in firewall.guards:
        protocol = protocol_name(guard.protocol) if guard.protocol else "all traffic"
        port = protocol if guard.port is None else f"{guard.port}/{protocol}"
        peers.setdefault(f"{guard.name}: {port} {'to' if guard.egress else 'from'}", []).append(guard.peer)
    say(f"\nguarded flows of {node}:")
    for text, some in peers.items():
        say(f"  {text} {', '.join(some)}")
    say(f"open connections of {node}:")
    for each in firewall.connections:
        number, way = (each.remote_port, "to") if each.egress else (each.local_port, "from")
        say(f"  {number}/{protocol_name(each.protocol)} {way} {each.remote_address}")


async def confirm_hosts(arguments: argparse.Namespace, session: Session) -> None:
    """Confirm the versions on probation, and start a new probation where one has failed."""
    if arguments.node:
        await session.require_nodes(arguments.node)
    done = await session.change(POLICY_CONFIRM, ConfirmHosts(tuple(arguments.node), session.person))
    if arguments.output.is_data:
        arguments.output.data(done)
    else:
        for action, nodes in (("confirmed", done.confirmed), ("retried", done.retried)):
            for node in nodes:
                say(f"{action:10}{node}")
    if done.retried:
        inform("a retry starts a new probation; check that you can log in, then run this command again")
    elif not done.confirmed:
        inform("no node is waiting for a confirmation")
