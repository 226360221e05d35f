"""Converts the merged flows of all nodes, and notices of losses, into Hubble's GetFlows stream."""

import time
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Container, Sequence
from typing import Final

from cilia.contracts.flow_events import Flow
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import FlowEvent, Origin
from cilia.flows.hubble.notifications import encode_notification
from cilia.flows.hubble.requests import EventSelection
from cilia.flows.hubble.schema import Proto
from cilia.flows.hubble.transport import Prefixed
from cilia.flows.relay.notifications import Item, LiveStart, Loss, LossCause, NodeChange, NodeState
from cilia.flows.relay.past import CHUNK_SIZE
from cilia.flows.relay.query import FlowQuery
from cilia.runtime.concurrency.time_slice import TimeSlice

FLOWS_PER_STEP: Final = 64
"""Flows that are encoded without a pause. A flow without cached parts takes up to a millisecond."""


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
