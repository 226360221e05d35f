"""Reads the state of all agents' flow buffers, for Hubble's status calls and the web page."""

from cilia.bus.rpc.fanout import Fanout, query_nodes
from cilia.contracts.flow_events import AGENT_FLOW_STATUS, FlowStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.summaries import SMALL_CLUSTER_NODES
from cilia.flows.relay.agents import REPLY_SECONDS, Agents, call_all
from cilia.runtime.errors import Failure


async def read_statuses(agents: Agents) -> dict[NodeName, FlowStatus | None]:
    """Return each node's status, or None if it is unavailable.

    In a large cluster the statuses come from heartbeats, and list no namespaces.
    """
    if len(agents.nodes()) <= SMALL_CLUSTER_NODES:
        return await call_all(agents, AGENT_FLOW_STATUS, Empty())
    responses = await query_nodes(agents.bus, agents.nodes(), call=AGENT_FLOW_STATUS, timeout=REPLY_SECONDS)
    return {node: each if isinstance(each, FlowStatus) else None for node, each in responses.outcomes.items()}


async def read_namespaces(agents: Agents) -> list[str]:
    """Return the namespaces in the last hour's flows. A large cluster's stale nodes are skipped."""
    found = set[str]()

    def add(_: NodeName, status: FlowStatus | Failure | None) -> None:
        if isinstance(status, FlowStatus):
            found.update(status.namespaces)

    if len(agents.nodes()) <= SMALL_CLUSTER_NODES:
        for node, status in (await read_statuses(agents)).items():
            add(node, status)
    else:
        live = agents.nodes().keys() - agents.silent()
        await Fanout(agents.bus, AGENT_FLOW_STATUS, Empty()).stream(live, REPLY_SECONDS, add)
    return sorted(found)
