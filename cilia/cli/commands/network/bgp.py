"""``cilia bgp``: shows BGP sessions and advertised routes, and runs a node's speaker."""

import argparse
import time
from ipaddress import get_mixed_type_key, ip_network
from pathlib import Path

from cilia.cli.commands.arguments import Parsers, add_group, add_output, add_repeatable, command
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_age
from cilia.client.session import Session
from cilia.contracts import bgp
from cilia.contracts.bgp import ESTABLISHED, BgpPeer, BgpPeers, BgpRoute, BgpRoutes, ListBgpRoutes
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.kernel.bird.speaker import DEFAULT_DIRECTORY, exec_bird
from cilia.runtime.errors import BadInput


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    group = add_group(commands, "bgp")
    peers = command(
        group, "peers", with_session(show_peers), "list the BGP sessions of the nodes", "  cilia bgp peers\n"
    )
    example = "  cilia bgp routes --node node1 --peer 192.0.2.1\n"
    routes = command(group, "routes", with_session(show_routes), "list the routes that the nodes advertise", example)
    for parser, result in ((peers, list[BgpPeer]), (routes, list[BgpRoute])):
        add_repeatable(parser, "--node", help="only this node; may be repeated")
        parser.add_argument("--peer", default="", help="only the peer with this name or address")
        add_output(parser, result)
    summary = "run this node's BGP speaker (BIRD 2) in the foreground"
    speaker = command(group, "speaker", lambda given: exec_bird(given.directory), summary, "  cilia bgp speaker\n")
    speaker.add_argument(
        "--directory",
        type=Path,
        default=DEFAULT_DIRECTORY,
        help=f"the directory 'bgp' in the agent's state directory (default: {DEFAULT_DIRECTORY})",
    )


async def show_peers(arguments: argparse.Namespace, session: Session) -> int:
    """Print the sessions. The exit code is 3 if an agent does not respond."""
    peers, code = await _read_peers(arguments, session)
    if arguments.output.is_data:
        arguments.output.data(peers)
        return code
    columns = ("node", "peer", "address", "local as", "peer as", "state", "since", "routes", "bfd")
    arguments.output.table(columns, [*map(_peer_row, peers)], empty="no BGP peers", extra=("local as", "peer as"))
    for each in peers:
        if each.error:
            inform(f"{each.node}: {each.name}: {each.error}")
    return code


async def show_routes(arguments: argparse.Namespace, session: Session) -> int:
    """Print the routes of the established sessions."""
    peers, code = await _read_peers(arguments, session)
    routes: list[BgpRoute] = []
    for peer in peers:
        if peer.state == ESTABLISHED:
            routes += await _read_routes(session, peer)
        else:
            inform(f"{peer.node}: the session with {peer.name} is {peer.state}; see 'cilia bgp peers'")
    columns = ("node", "peer", "prefix", "communities", "local pref")
    arguments.output.listing(routes, columns, map(_route_row, routes), empty="no advertised routes")
    return code


async def _read_peers(arguments: argparse.Namespace, session: Session) -> tuple[list[BgpPeer], int]:
    await session.require_nodes(arguments.node)
    nodes = arguments.node or list(await session.agents())
    peers, code = list[BgpPeer](), 0
    for node, response in (await session.call_nodes(nodes, bgp.AGENT_BGP_PEERS, Empty(), 10.0)).items():
        if isinstance(response, BgpPeers):
            peers += (each for each in response.peers if arguments.peer in ("", each.name, each.address))
        else:
            inform(f"failed to get the BGP sessions of {node}: {response}")
            code = 3
    if arguments.peer and not peers and not code:
        raise BadInput(f"--peer {arguments.peer!r}", "no peer has this name or address; 'cilia bgp peers' lists all")
    return peers, code


async def _read_routes(session: Session, peer: BgpPeer) -> list[BgpRoute]:
    routes, page = list[BgpRoute](), BgpRoutes(has_more=True)
    while page.has_more:
        request = ListBgpRoutes(peer.instance, peer.name, routes[-1].prefix if routes else "")
        page = await session.call_node(NodeName(peer.node), bgp.AGENT_BGP_ROUTES, request)
        routes += page.routes
    return sorted(routes, key=lambda each: get_mixed_type_key(ip_network(each.prefix)))


def _peer_row(peer: BgpPeer) -> tuple[object, ...]:
    since = format_age(max(0, time.time() - peer.since_ns / 1e9)) if peer.since_ns else "-"
    ends = peer.node, peer.name, peer.address or "-", peer.local_asn, peer.peer_asn or "any"
    return *ends, peer.state, since, peer.advertised, peer.bfd or "-"


def _route_row(route: BgpRoute) -> tuple[object, ...]:
    preference = "-" if route.local_preference is None else route.local_preference
    return route.node, route.peer, route.prefix, ",".join(route.communities) or "-", preference
