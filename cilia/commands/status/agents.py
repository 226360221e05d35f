"""Status checks of the agents: a summary, and details for each agent with a problem. No I/O."""

from collections.abc import Iterator

from cilia.commands.output import count, format_age, name_some
from cilia.commands.status.report import Check, Level
from cilia.commands.status.survey import Survey
from cilia.contracts.agent import AgentState, AgentStatus, LoopName, LoopStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Staleness
from cilia.errors import Failure, Refused


def check_agents(survey: Survey, now_ns: int) -> Iterator[Check]:
    """Yield the checks; errors stand before warnings."""
    answers = {node: each for node, each in survey.agents.items() if isinstance(each, AgentStatus)}
    unready = [node for node in survey.agents if node not in answers or answers[node].state is not AgentState.READY]
    ready = f"{len(survey.agents) - len(unready)} of {len(survey.agents)} ready"
    if survey.nodes is None:
        yield Check("agents", Level.ERROR, f"{ready}, and ipam doesn't tell whether there are more")
    elif not survey.agents:
        yield Check("agents", Level.ERROR, "no node has joined")
    elif unready:
        yield Check("agents", Level.ERROR, f"{ready}, not {name_some(unready)}")
    else:
        yield Check("agents", Level.OK, ready)
    for node in unready:
        yield Check(node, Level.ERROR, _ailment(node, survey.agents[node], survey.stale.get(node), now_ns))
    if len({each.settings for each in answers.values()} - {""}) > 1:
        yield Check("agents", Level.WARNING, "nodes differ in their settings: 'cilia config diff' says in which")
    for node, answer in answers.items():
        if node in survey.stale:
            yield Check(node, Level.WARNING, describe_staleness(node, survey.stale[node], now_ns))
        yield from (Check(node, Level.WARNING, remark) for remark in _remarks(answer))


def _ailment(node: NodeName, answer: AgentStatus | Failure, staleness: Staleness | None, now_ns: int) -> str:
    if isinstance(answer, AgentStatus):
        return f"{answer.state}: {answer.ailment or 'its tables are not complete'}"
    if isinstance(answer, Refused):
        return answer.problem.message
    if staleness is not None:
        return describe_staleness(node, staleness, now_ns)
    return "its agent doesn't answer; what it has stays in force"


def describe_staleness(name: NodeName, staleness: Staleness, now_ns: int) -> str:
    """Return what it means that a node is stale, and what ends it."""
    silent = format_age((now_ns - staleness.since_ns) / 1e9)
    after = format_age(staleness.dead_after_seconds)
    end = f"it is declared dead after {after} of silence" if staleness.dead_after_seconds else "it is never removed"
    return (
        f"{name} is stale: its agent is silent for {silent}. What it has stays in force; {end}, "
        f"unless it is heard; 'cilia node delete {name}' removes it at once"
    )


def _remarks(agent: AgentStatus) -> Iterator[str]:
    for loop in agent.loops:
        yield from _remarks_on(loop)
    if agent.endpoints_ready < agent.endpoints:
        yield f"{count(agent.endpoints - agent.endpoints_ready, 'endpoint')} not ready"
    if agent.endpoints_audited:
        yield f"{count(agent.endpoints_audited, 'endpoint')} under audit: nothing is denied there"
    if agent.health and agent.health.endpoint_error:
        yield agent.health.endpoint_error
    yield from (f"defence off: {defence}" for defence in agent.defences_off)
    yield from (f"not protected: {each}, a network of somebody else's" for each in agent.unprotected_containers)


def _remarks_on(loop: LoopStatus) -> Iterator[str]:
    match loop.name:
        case LoopName.DRIFT if loop.failures:
            yield f"drift: {count(loop.failures, 'foreign change')} in its kernel, repaired; the last: {loop.last_error}"
        case LoopName.FLOWS if loop.failures:
            yield f"{loop.failures} events were not shown: {loop.last_error}"
        case LoopName.FLOW_QUOTA if loop.pending:
            yield f"{loop.last_error}: has its share of flows, and new ones only as others end"
        case LoopName.SOCKET_HOOKS | LoopName.SOCKETS | LoopName.XDP | LoopName.POD_LABELS if loop.last_error:
            yield loop.last_error
        case LoopName.RECORDS:
            if loop.last_error:
                yield loop.last_error
            if loop.failures:
                yield f"{loop.failures} damaged files of endpoints' records are set aside; the log names them"
