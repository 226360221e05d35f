"""The status of an agent that has probed some other nodes."""

from cilia.contracts.agent import AgentState, AgentStatus
from cilia.contracts.node_health import NodeHealth, PeerHealth, Reachability


def probing_agent(name, *, unreachable=(), impaired=()):
    cells = (
        *(PeerHealth(each, Reachability.UNREACHABLE) for each in unreachable),
        *(PeerHealth(each, Reachability.IMPAIRED, round_trip_ms=0.1) for each in impaired),
    )
    return AgentStatus(name, AgentState.READY, "", 1, 1.0, "", (), 0, 0, 0, True, health=NodeHealth(1.0, {}, cells))
