"""Merges the events of all agents into one stream: buffered events first, then live ones."""

from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import AsyncExitStack
from heapq import merge
from typing import Final

from cilia.contracts.agent_events import AGENT_EVENTS, AgentEvent, AgentEvents, RecallEvents
from cilia.contracts.ids import NodeName
from cilia.flows.relay.agents import Agents, call_all
from cilia.flows.relay.notifications import (
    HistoryLimit,
    LiveStart,
    Loss,
    LossCause,
    NodeChange,
    NodeState,
    Notification,
)
from cilia.flows.relay.past import CHUNK_SIZE
from cilia.flows.relay.query import FlowQuery

MAX_PAST_EVENTS: Final = 100_000
"""Maximum number of past events to request, summed over all nodes."""


async def agent_events(agents: Agents, query: FlowQuery) -> AsyncGenerator[list[AgentEvent] | Notification, None]:
    """Yield agent events, oldest first. Only the node filter of ``query.wanted`` applies.

    Raises:
        Unavailable: NATS is unreachable when the query starts.
    """
    nodes = query.wanted.nodes
    async with AsyncExitStack() as stack:
        coming = await stack.enter_async_context(agents.events()) if query.follow else None
        limit = MAX_PAST_EVENTS // max(1, len(nodes or agents.nodes()))
        last = min(limit, query.number) if query.is_backwards and not query.until_ns else limit
        request = RecallEvents(last, query.since_ns)
        responses = await call_all(agents, AGENT_EVENTS, request, nodes) if query.includes_past else {}
        for item in _past_events(responses, query, limit):
            yield item
        if coming is None:
            return
        yield LiveStart()
        known = {event for response in responses.values() if response for event in response.events}
        while True:
            batch = await coming.get()
            if nodes and batch.node not in nodes:
                continue
            if batch.lost:
                yield Loss(batch.node, LossCause.LOST, batch.lost)
            told = max((at for at, event in enumerate(batch.events, 1) if event in known), default=0)
            yield [event for event in batch.events[told:] if event.node == batch.node and query.spans(event.time_ns)]


def _past_events(
    responses: Mapping[NodeName, AgentEvents | None], query: FlowQuery, limit: int
) -> Iterator[list[AgentEvent] | Notification]:
    told = {node: response.events for node, response in responses.items() if response}
    if silent := tuple(node for node in responses if node not in told):
        yield NodeChange(NodeState.UNAVAILABLE, silent)
    if cut := {node: events[0].time_ns for node, events in told.items() if len(events) == limit != query.number}:
        yield HistoryLimit(max(cut.values()), tuple(cut), 0)
    own = (
        [each for each in events if each.node == node and query.spans(each.time_ns)] for node, events in told.items()
    )
    events = [*merge(*own, key=lambda event: event.time_ns)]
    events = events[-query.number :] if query.is_backwards else events[: query.number or None]
    yield from (events[at : at + CHUNK_SIZE] for at in range(0, len(events), CHUNK_SIZE))
