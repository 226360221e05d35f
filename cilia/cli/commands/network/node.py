"""``cilia node``: lists, drains and deletes the nodes of the cluster."""

import argparse
import time
from typing import Final

from msgspec.structs import asdict

from cilia.cli.commands.arguments import Parsers, add_group, add_listing, add_selector, command, one_or_all
from cilia.cli.commands.network.node_check import add_subcommand as add_check
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.formatting import count, format_age, join_addresses
from cilia.client.session import Session
from cilia.contracts.bgp import AGENT_BGP_PEERS, BgpPeers
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import IPAM_DRAIN, IPAM_UNREGISTER, DrainNode, UnregisterNode
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Node, Staleness

AGENT_SECONDS: Final = 2.0


class NodeView(Node, frozen=True):
    """A row of ``cilia node list``."""

    stale_since_ns: int = 0


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    group = add_group(commands, "node")
    for parser in add_listing(group, with_session(show_nodes), NodeView, "list nodes", "  cilia node list -l zone=a\n"):
        add_selector(parser)
    delete = command(
        group,
        "delete",
        with_session(remove),
        "permanently remove a node, with its address blocks and endpoints",
        "  cilia node delete node3\n",
    )
    delete.add_argument("name", metavar="NODE", help="name of a node whose agent no longer sends heartbeats")
    delete.add_argument(
        "--force", action="store_true", help="also remove a node whose agent is running; the agent then registers again"
    )
    for verb, summary in (
        ("drain", "stop a node from accepting new pods; existing pods keep running"),
        ("undrain", "let a node accept new pods again"),
    ):
        parser = command(group, verb, with_session(drain), summary, f"  cilia node {verb} node3\n")
        parser.add_argument("name", metavar="NODE", help="name of the node")
        parser.set_defaults(draining=verb == "drain")
    add_check(group)


async def show_nodes(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of nodes, with the state of their heartbeats."""
    nodes, stale = await session.nodes(), await session.stale_nodes()
    if arguments.names:
        await session.require_nodes(arguments.names)
        nodes = [node for node in nodes if node.name in arguments.names]
    nodes = [node for node in nodes if arguments.selector.selects(node.labels)]
    since = {name: staleness.since_ns for name, staleness in stale.items()}
    views = [NodeView(**asdict(node), stale_since_ns=since.get(node.name, 0)) for node in nodes]
    rows = (
        (
            node.name,
            ("none, runs Cilium" if node.runs_cilium else describe_state(stale.get(node.name), time.time_ns()))
            + (", drained" if node.draining else "")
            + (", cordoned" if node.is_cordoned else "")
            + (", absent" if node.is_absent else ""),
            join_addresses(node.ipv4, node.ipv6),
            ",".join(node.pod_cidrs),
            ",".join(node.labels) or "-",
        )
        for node in nodes
    )
    columns = ("node", "heartbeat", "address", "pod cidrs", "labels")
    arguments.output.listing(one_or_all(arguments, views), columns, rows, empty="no nodes", extra=("labels",))


def describe_state(staleness: Staleness | None, now_ns: int) -> str:
    """Return ``ok``, or for how long the node has been stale."""
    return "ok" if staleness is None else f"stale for {format_age((now_ns - staleness.since_ns) / 1e9)}"


async def remove(arguments: argparse.Namespace, session: Session) -> None:
    """Remove a node."""
    request = UnregisterNode(NodeName(arguments.name), only_stale=not arguments.force)
    await session.call(IPAM_UNREGISTER, request)
    inform(f"node {arguments.name} removed")


async def drain(arguments: argparse.Namespace, session: Session) -> None:
    """Stop a node from accepting new pods, or let it accept them again."""
    name, draining = NodeName(arguments.name), arguments.draining
    await session.call(IPAM_DRAIN, DrainNode(name, draining))
    if not draining:
        inform(f"node {name} accepts new pods")
        return
    left = len(await session.endpoints(node=name))
    rest = (
        f"it still has {count(left, 'pod')}"
        if left
        else "it has no pods left; to remove it, run cilia-agent-teardown on the node"
    )
    inform(f"node {name} accepts no new pods; {rest}")
    response = (await session.call_nodes([name], AGENT_BGP_PEERS, Empty(), AGENT_SECONDS)).get(name)
    if isinstance(response, BgpPeers) and any(each.advertised for each in response.peers):
        inform(
            f"node {name} still advertises BGP routes; before you stop it, wait 15 s and run 'cilia status', "
            "which warns if no other node can take over its Services"
        )
