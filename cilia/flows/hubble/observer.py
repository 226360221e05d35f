"""Implements Hubble's gRPC service ``observer.Observer`` on :mod:`cilia.flows.relay`."""

import asyncio
import logging
import time
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Container, Sequence
from contextlib import aclosing
from operator import attrgetter
from typing import Any, Final

from cilia import __version__
from cilia.bus import Bus
from cilia.contracts.agent_events import AgentEvent, AgentEventKind
from cilia.contracts.flow_events import Flow, FlowStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.policy_edits import MAX_EDITS, POLICY_EDITS, ListEdits, PolicyEdit
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import FlowEvent, Origin
from cilia.flows.hubble.masks import read_mask
from cilia.flows.hubble.notifications import encode_event, encode_notification
from cilia.flows.hubble.requests import EventSelection, read_query, read_time_range
from cilia.flows.hubble.schema import Proto, message_class
from cilia.flows.hubble.transport import Method, Prefixed, Replies
from cilia.flows.relay.events import agent_events
from cilia.flows.relay.node_statuses import read_namespaces, read_statuses
from cilia.flows.relay.notifications import Item, LiveStart, Loss, LossCause, NodeChange, NodeState
from cilia.flows.relay.past import CHUNK_SIZE
from cilia.flows.relay.query import FlowQuery
from cilia.flows.relay.relay import Relay
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused, Unavailable

MAX_LISTED_NODES: Final = 10
"""Maximum number of unavailable nodes that ServerStatus lists by name."""
FLOWS_PER_STEP: Final = 64
"""Flows that are encoded without a pause. A flow without cached parts takes up to a millisecond."""
log = logging.getLogger(__name__)

TIMEOUT_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 10.0


class Observer:
    """Handles the requests of Hubble's clients.

    Args:
        is_secure: The connections to the nodes use TLS.
    """

    def __init__(self, relay: Relay, cluster: str, *, is_secure: bool) -> None:
        self._relay = relay
        self._agents = relay.agents
        self._cluster = cluster
        self._is_secure = is_secure

    def methods(self) -> dict[str, Method]:
        """Return the handlers by gRPC method name."""
        return {
            "GetFlows": self._get_flows,
            "GetAgentEvents": self._agent_events,
            "GetDebugEvents": self._debug_events,
            "GetNodes": self._get_nodes,
            "GetNamespaces": self._get_namespaces,
            "ServerStatus": self._get_status,
        }

    async def _get_flows(self, request: Proto) -> Replies:
        mask = read_mask(request.field_mask.paths or request.experimental.field_mask.paths)
        selection = EventSelection(request.whitelist, request.blacklist, FlowEncoder(self._cluster, self._labels_of))
        query = read_query(request, self._agents.nodes(), selection)
        stream = FlowStream(self._cluster, selection, FlowEncoder(self._cluster, self._labels_of, mask))
        async with aclosing(self._relay.flows(query)) as items, aclosing(stream.responses(query, items)) as responses:
            async for some in responses:
                yield some

    def _labels_of(self, node: NodeName) -> tuple[str, ...]:
        return row.labels if (row := self._agents.nodes().get(node)) else ()

    async def _agent_events(self, request: Proto) -> Replies:
        policies = PolicyEdits(self._agents.bus)
        async with aclosing(agent_events(self._agents, read_time_range(request))) as items:
            async for item in items:
                responses: list[Proto] = []
                for event in item if isinstance(item, list) else ():
                    edits = await policies.edits_for(event) or (None,)
                    responses += (encode_event(event, self._cluster, edit) for edit in edits)
                    if len(responses) >= CHUNK_SIZE:
                        yield responses
                        responses = []
                yield responses

    async def _debug_events(self, request: Proto) -> Replies:
        """Yield no events, like Cilium when datapath debugging is off."""
        follows = read_time_range(request).follow
        yield []
        if follows:
            await asyncio.Event().wait()

    async def _get_nodes(self, _: Proto) -> Replies:
        rows = {**self._agents.nodes()}
        nodes = [
            {"name": f"{self._cluster}/{name}", "address": rows[name].ipv4, "tls": {"enabled": self._is_secure}}
            | (
                {"state": "NODE_CONNECTED", **_status_fields([status], status.version)}
                if status
                else {"state": "NODE_UNAVAILABLE"}
            )
            for name, status in (await read_statuses(self._agents)).items()
        ]
        yield [message_class("observer.GetNodesResponse")(nodes=nodes)]

    async def _get_namespaces(self, _: Proto) -> Replies:
        names = await read_namespaces(self._agents)
        namespaces = [{"cluster": self._cluster, "namespace": name} for name in names]
        yield [message_class("observer.GetNamespacesResponse")(namespaces=namespaces)]

    async def _get_status(self, _: Proto) -> Replies:
        responses = await read_statuses(self._agents)
        present = [status for status in responses.values() if status]
        away = [f"{self._cluster}/{name}" for name, status in responses.items() if not status]
        status = message_class("observer.ServerStatusResponse")(
            **_status_fields(present, __version__),
            num_connected_nodes={"value": len(present)},
            num_unavailable_nodes={"value": len(away)},
            unavailable_nodes=away[:MAX_LISTED_NODES],
            flows_rate=sum(status.per_second for status in present),
        )
        yield [status]


def _status_fields(statuses: Sequence[FlowStatus], version: str) -> dict[str, Any]:
    return {
        "version": f"cilia v{version}",
        "num_flows": sum(status.ring.kept for status in statuses),
        "max_flows": sum(status.ring.capacity for status in statuses),
        "seen_flows": sum(status.ring.seen for status in statuses),
        "uptime_ns": max((status.uptime_ns for status in statuses), default=0),
    }


class FlowStream:
    """The responses to one request."""

    def __init__(self, cluster: str, selection: EventSelection, encoder: FlowEncoder) -> None:
        self._cluster = cluster
        self._selection = selection
        self._encoder = encoder
        self._slice = TimeSlice()

    async def responses(self, query: FlowQuery, items: AsyncIterator[Item]) -> AsyncGenerator[Sequence[Proto], None]:
        """Yield batches of responses for the flows and notices of a query."""
        if query.is_backwards:
            for item in await self._latest_events(items, query.number):
                yield await self._encode(item)
        remaining = query.number if query.number and query.oldest_first else None
        async for item in items:
            if not isinstance(item, list):
                yield await self._encode(item)
                continue
            events = item
            if remaining is not None:
                events = (await self._select_events(item))[:remaining]
                remaining -= len(events)
            for at in range(0, len(events), CHUNK_SIZE):
                yield await self._encode(events[at : at + CHUNK_SIZE])

    async def _latest_events(self, items: AsyncIterator[Item], number: int) -> list[Item]:
        """Return the last ``number`` past events. The relay's own limit counts flows, not
        events.
        """
        events, notifications = deque[Flow](maxlen=number), list[Item]()
        async for item in items:
            if isinstance(item, list):
                events += await self._select_events(item)
            else:
                notifications.append(item)
            if isinstance(item, LiveStart):
                break
        kept = [*events]
        return [*(kept[at : at + CHUNK_SIZE] for at in range(0, len(kept), CHUNK_SIZE)), *notifications]

    async def _select_events(self, flows: Sequence[Flow]) -> list[Flow]:
        events = list[Flow]()
        for flow in flows:
            events += self._selection.events(flow)
            await self._slice.maybe_yield()
        return events

    async def _encode(self, item: Item) -> list[Proto]:
        """Return the responses for an item. A flow that cannot be encoded is reported as lost."""
        if not isinstance(item, list):
            notification = NodeChange(NodeState.CONNECTED, item.nodes) if isinstance(item, LiveStart) else item
            return [encode_notification(notification, self._cluster, time.time_ns())]
        origins: list[Container[Origin]] = [tuple(Origin)] * len(item)
        for at, flow in enumerate(() if self._selection.is_exact else item):
            if type(flow) is not FlowEvent:
                origins[at] = self._selection.origins_of_sent(flow)
                if self._slice.is_due:
                    await self._slice.maybe_yield()
        responses, invalid = list[Proto](), list[Flow]()
        for at in range(0, len(item), FLOWS_PER_STEP):
            step = slice(at, at + FLOWS_PER_STEP)
            packed, rejected = self._encoder.pack_all(zip(item[step], origins[step], strict=True))
            responses.append(Prefixed(packed))
            invalid += rejected
            await self._slice.maybe_yield()
        for node, count in Counter(flow.node for flow in invalid).items():
            responses += await self._encode(Loss(node, LossCause.LOST, count))
        return responses


class PolicyEdits:
    """A copy of the policy component's latest edits, for one stream of events.

    Hubble's agent events name policies, but the agent's ``policy-realised`` event has only revision
    numbers and identities. The changes are therefore fetched from the policy component while a
    client reads events. Each revision is fetched at most once, however many nodes report it.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._edits: list[PolicyEdit] = []
        self._revision = 0
        self._retry_at = 0.0

    async def edits_for(self, event: AgentEvent) -> list[PolicyEdit]:
        """Return the edits that took effect with an event; empty if they cannot be fetched."""
        if event.kind is not AgentEventKind.POLICY_REALISED:
            return []
        clock = asyncio.get_running_loop().time
        if event.number > self._revision and self._bus.connected and clock() >= self._retry_at:
            try:
                await self._fetch(event.number)
            except (Refused, Unavailable) as error:
                log.warning("failed to look up policy names for Hubble's agent events, will retry: %s", error)
                self._retry_at = clock() + RETRY_SECONDS
        span = event.previous_revision or event.number - 1, event.number
        start, end = (bisect_right(self._edits, each, key=attrgetter("revision")) for each in span)
        local = set(event.identities)
        return [
            each
            for each in self._edits[start:end]
            if not local or each.identities is None or local.intersection(each.identities)
        ]

    async def _fetch(self, revision: int) -> None:
        while True:
            after = (self._edits[-1].revision, self._edits[-1].key) if self._edits else (0, "")
            page = await self._bus.call(POLICY_EDITS, ListEdits(after, revision), timeout=TIMEOUT_SECONDS)
            self._edits = [*self._edits, *page.edits][-MAX_EDITS:]
            if not page.has_more:
                self._revision = page.revision
                return
