"""Prints the merged flows or agent events of all nodes, with warnings about missing data."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import TypeVar

from cilia.cli.commands.output import inform, warn
from cilia.cli.commands.session import try_lookup
from cilia.client.formatting import format_time
from cilia.client.session import Session
from cilia.contracts.ids import NodeName
from cilia.contracts.names import is_label
from cilia.contracts.tables import Node
from cilia.flows.relay.agents import ClusterAgents
from cilia.flows.relay.live import in_background
from cilia.flows.relay.notifications import Caveat, HistoryLimit, LiveStart, Loss, NodeChange, NodeState, Notification
from cilia.flows.relay.query import FlowQuery
from cilia.runtime.errors import Unavailable, Unknown
from cilia.runtime.text.lists import join_few

T = TypeVar("T")


async def find_agents(session: Session, query: FlowQuery) -> ClusterAgents:
    """Return the agents that a query addresses.

    The node list is read only for past flows, so that following live flows works without ipam.

    Raises:
        Unknown: The query names a node that does not exist.
    """
    if named := query.wanted.nodes:
        await session.require_nodes(named)
    if impossible := [name for name in named if not is_label(name)]:
        raise Unknown("node", impossible[0])
    stale = await try_lookup("stale nodes", session.stale_nodes()) or {}
    needs_all = query.includes_past and not named
    nodes = await session.agents() if needs_all else {name: Node(name, "") for name in named or stale}
    return ClusterAgents(session.bus, lambda: nodes, lambda: stale)


async def print_stream(
    session: Session,
    agents: ClusterAgents,
    items: AsyncGenerator[list[T] | Notification, None],
    noun: str,
    show: Callable[[T], None],
) -> int:
    """Print a stream of flows or events, and return their number.

    Raises:
        Unavailable: The stream was empty, and no node responded.
    """
    is_live, missing, count = False, set[NodeName](), 0
    watching = session.watch_bus("fetching any missed flows") if noun == "flows" else session.watch_bus()
    async with aclosing(items), in_background(watching):
        async for item in items:
            match item:
                case list():
                    count += len(item)
                    for each in item:
                        show(each)
                case LiveStart():
                    is_live = True
                    session.reporter.listening()
                case NodeChange(nodes=nodes) if not is_live:
                    missing.update(nodes)
                    warn(f"no response from {join_few(nodes)}: their {noun} are missing")
                case _ if session.bus.connected or not isinstance(item, NodeChange):
                    _print_notification(item, noun)
    if missing and not count and missing >= agents.nodes().keys():
        raise Unavailable(join_few(missing), f"no agent returned its {noun}")
    return count


def _print_notification(notification: Notification, noun: str) -> None:
    match notification:
        case Loss(node, cause, count):
            inform(f"{node}: {count} {cause}")
        case Caveat(text):
            warn(text)
        case HistoryLimit(since_ns, nodes):
            warn(f"{noun} of {join_few(nodes)} are available only since {format_time(since_ns)}")
        case NodeChange(NodeState.UNAVAILABLE, nodes):
            warn(f"no {noun} from {join_few(nodes)}: the agent is not responding")
        case NodeChange(NodeState.BUSY, nodes):
            warn(f"no {noun} from {join_few(nodes)} yet: too many clients are already watching the agent")
