"""Status checks of the agents: a summary, and details for each agent with a problem. No I/O."""

from collections.abc import Iterator

from cilia.client.formatting import count, format_age
from cilia.client.status.report import Check, Level
from cilia.client.status.responses import StatusResponses
from cilia.contracts.agent import AgentState, AgentStatus, LoopName, LoopStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import find_unreachable
from cilia.contracts.tables import Staleness
from cilia.runtime.errors import Failure, Refused
from cilia.runtime.text.lists import join_few


def check_agents(survey: StatusResponses, now_ns: int) -> Iterator[Check]:
    """Yield the checks of the agents, with errors before warnings."""
    responses = {node: each for node, each in survey.agents.items() if isinstance(each, AgentStatus)}
    unready = [node for node in survey.agents if node not in responses or responses[node].state is not AgentState.READY]
    ready = f"{len(survey.agents) - len(unready)} of {len(survey.agents)} ready"
    if survey.nodes is None:
        yield Check(
            "agents",
            Level.ERROR,
            f"{ready}, but there may be more agents: failed to get the node list from the ipam component",
        )
    elif not survey.agents and not survey.nodes:
        yield Check("agents", Level.ERROR, "no node has joined the cluster")
    elif unready:
        yield Check("agents", Level.ERROR, f"{ready}, not ready: {join_few(unready)}")
    else:
        yield Check("agents", Level.OK, ready)
    if waiting := [name for name, row in (survey.nodes or {}).items() if row.runs_cilium]:
        text = f"Cilium enforces policy and serves Services on {join_few(sorted(waiting))}; see 'cilia migrate'"
        yield Check("migration", Level.OK, text)
    if survey.summarized:
        source = f"{count(survey.summarized, 'agent')} shown as of the latest heartbeat; --fresh queries every agent"
        yield Check("heartbeats", Level.OK, source)
    unreachable = find_unreachable(each.health for each in responses.values()) if survey.stale else ()
    stale = {
        node: describe_staleness(node, mark, now_ns, is_unreachable=node in unreachable)
        for node, mark in survey.stale.items()
    }
    for node in unready:
        yield Check(node, Level.ERROR, _describe_problem(survey.agents[node], stale.get(node, "")))
    if absent := [name for name, row in (survey.nodes or {}).items() if row.is_absent]:
        text = (
            f"the pods on {join_few(absent)} are unknown since etcd was rebuilt, so new pods and pods with changed "
            "policy cannot reach them; repair those agents, or delete the Nodes that are gone"
        )
        yield Check("agents", Level.WARNING, text)
    if len({each.settings for each in responses.values()} - {""}) > 1:
        yield Check("agents", Level.WARNING, "settings differ between nodes: see 'cilia config diff'")
    for node, response in responses.items():
        if node in stale:
            yield Check(node, Level.WARNING, stale[node])
        yield from (Check(node, Level.WARNING, remark) for remark in _agent_warnings(response))


def _describe_problem(response: AgentStatus | Failure, staleness: str) -> str:
    if isinstance(response, AgentStatus):
        return f"{response.state}: {response.ailment or 'its tables are not synced yet'}"
    if isinstance(response, Refused):
        return response.problem.message
    return staleness or "its agent is not responding; the data plane keeps its last state"


def describe_staleness(name: NodeName, staleness: Staleness, now_ns: int, *, is_unreachable: bool) -> str:
    """Describe for how long a node has been stale, the effect, and what to do."""
    silent = f"{name} is stale: no heartbeat for {format_age((now_ns - staleness.since_ns) / 1e9)}"
    if not is_unreachable:
        return f"{silent}. The data plane keeps its last state; check the node's agent"
    after = staleness.dead_after_seconds
    end = f"It is removed after {format_age(after)}" if after else "It is never removed automatically"
    return f"{silent}, and other nodes cannot reach it. {end}; 'cilia node delete {name}' removes it now"


def _agent_warnings(agent: AgentStatus) -> Iterator[str]:
    for loop in agent.loops:
        yield from _loop_warnings(loop)
    if agent.endpoints_ready < agent.endpoints:
        yield f"{count(agent.endpoints - agent.endpoints_ready, 'endpoint')} not ready"
    if agent.endpoints_audited:
        yield f"{count(agent.endpoints_audited, 'endpoint')} in audit mode: policy denials are not enforced"
    if agent.health and agent.health.endpoint_error:
        yield agent.health.endpoint_error
    yield from (f"protection disabled: {defence}" for defence in agent.defences_off)
    yield from (f"not protected: {each}, a network that Cilia does not manage" for each in agent.unprotected_containers)
    yield from (f"Docker: {problem}" for problem in agent.docker_problems)
    yield from agent.warnings


def _loop_warnings(loop: LoopStatus) -> Iterator[str]:
    match loop.name:
        case LoopName.DRIFT if loop.failures and not loop.is_quiet:
            yield (
                f"drift: repaired {count(loop.failures, 'external change')} to kernel state; the last: "
                f"{loop.last_error}"
            )
        case LoopName.FLOWS if loop.failures and not loop.is_quiet:
            yield f"{loop.failures} flow events were not shown: {loop.last_error}"
        case LoopName.FLOW_QUOTA if loop.pending:
            yield (
                f"{loop.last_error}: at the conntrack quota, so new connections replace half-open ones, or are "
                f"dropped; {count(loop.failures, 'packet')} dropped"
            )
        case LoopName.SOCKET_HOOKS | LoopName.SOCKETS | LoopName.XDP | LoopName.POD_LABELS if loop.last_error:
            yield loop.last_error
        case LoopName.RECORDS:
            if loop.last_error:
                yield loop.last_error
            if loop.failures and not loop.is_quiet:
                yield f"{loop.failures} damaged endpoint state files were set aside; see the agent's log"
