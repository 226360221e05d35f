"""Sends a request to many agents or replicas at once, so that hung ones share one timeout."""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Generic

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.payload import with_patience
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.summaries import IPAM_SUMMARIES, SMALL_CLUSTER_NODES, ListSummaries, SummarizedCall
from cilia.runtime.concurrency.deadline import seconds_left
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Failure, NoResponders, Refused, Unavailable

log = logging.getLogger(__name__)

NEXT_REPLY_SECONDS: Final = 0.5
"""Time to wait for the next replica's response when the number of replicas is unknown."""
LATE_REPLY_SECONDS: Final = 0.02
"""Time to wait for further responses after all expected replicas have responded."""
OVERDUE_SECONDS: Final = 0.3
"""Timeout for an agent that missed a heartbeat. It is still queried, as it may know the cause."""


@dataclass(frozen=True)
class Fanout(Generic[Q, R]):
    """One request for many agents. An agent that fails yields its error in place of a response."""

    bus: Bus
    call: Call[Q, R]
    request: Q
    has_short_slices: bool = False
    """Yield to the event loop more often, because many such requests may run at once."""

    async def gather(self, nodes: Iterable[NodeName], timeout: float) -> dict[NodeName, R | Failure]:
        """Return the outcome for each node, in the order of ``nodes``."""
        names, outcomes = dict.fromkeys(nodes), dict[NodeName, R | Failure]()
        await self.stream(names, timeout, outcomes.__setitem__)
        return {node: outcomes[node] for node in names}

    async def stream(
        self, nodes: Collection[NodeName], timeout: float, report: Callable[[NodeName, R | Failure], None]
    ) -> None:
        """Call ``report`` once for each node, as soon as its outcome is known."""

        async def ask_one(node: NodeName) -> None:
            try:
                report(node, await self.bus.call_node(node, self.call, self.request, timeout=timeout))
            except (Refused, Unavailable) as error:
                report(node, error)

        if len(nodes) <= SMALL_CLUSTER_NODES:
            await asyncio.gather(*map(ask_one, nodes))
            return
        pending, failure = set(nodes), None
        try:
            await self._scatter(pending, min(timeout, seconds_left()), report)
        except (Refused, Unavailable) as error:
            failure = error
        time_slice = TimeSlice(is_short=self.has_short_slices)
        while pending:
            node = pending.pop()
            report(node, failure or Unavailable(node, f"no answer to {self.call.name!r} within {timeout:g} s"))
            await time_slice.maybe_yield()

    async def _scatter(
        self, pending: set[NodeName], timeout: float, report: Callable[[NodeName, R | Failure], None]
    ) -> None:
        """Ask all nodes with one subscription and one timer; remove those that respond.

        The reply subject identifies the sender, because an agent may publish only to inboxes that
        name its node (:func:`cilia.contracts.permissions.answers_of`).
        """
        bus, done, time_slice = self.bus, asyncio.Event(), TimeSlice(is_short=self.has_short_slices)

        async def deliver(message: Msg) -> None:
            if (node := NodeName(message.subject.split(".")[-2])) in pending:
                pending.remove(node)
                report(node, self._decode(node, message.data))
            if not pending:
                done.set()
            await time_slice.maybe_yield()

        if not bus.connected:
            raise Unavailable("bus", "the connection to NATS is down")
        prefix, _, token = bus.new_inbox().rpartition(".")
        nodes, payload, headers = sorted(pending), msgspec.json.encode(self.request), with_patience(timeout)
        subscription = await bus.subscribe(f"{prefix}.*.{token}", deliver)
        try:
            async with bus.refusals.heeded(bus.subjects.node(nodes[0], self.call.name)):
                for node in nodes:
                    subject = bus.subjects.node(node, self.call.name)
                    await bus.publish(subject, payload, headers=headers, reply=f"{prefix}.{node}.{token}")
                    if node == nodes[0]:  # a call that is not permitted fails here, only once
                        await bus.flush(timeout)
                    await time_slice.maybe_yield()
                await finishes_within(timeout, done.wait())
        finally:
            await bus.unsubscribe(subscription)

    def _decode(self, node: NodeName, payload: bytes) -> R | Failure:
        if not payload:  # the server's notice that the subject has no subscriber
            return NoResponders(node, self.call.name)
        try:
            return self.bus.read_reply(payload, self.request, self.call.reply, service=node, call=self.call.name)
        except (Refused, Unavailable) as error:
            return error


@dataclass(frozen=True)
class NodeResponses(Generic[R]):
    """The response or error of each node. ``summarized`` counts those taken from heartbeats."""

    outcomes: dict[NodeName, R | Failure]
    summarized: int = 0


async def query_nodes(bus: Bus, nodes: Iterable[NodeName], *, call: Call[Empty, R], timeout: float) -> NodeResponses[R]:
    """Return the nodes' summaries by name, and ask the agents that have no current summary.

    All agents are asked if ipam is down, or if the caller may not read summaries.
    """
    names, found, overdue = set(nodes), dict[NodeName, R | Failure](), set[NodeName]()
    decode = msgspec.json.Decoder(call.reply).decode
    request: ListSummaries | None = ListSummaries(SummarizedCall(call.name))
    while request is not None:
        try:
            page = await bus.call(IPAM_SUMMARIES, request, timeout=timeout)
        except (Refused, Unavailable) as error:
            log.info(
                "failed to get the nodes' status from the ipam component, will query each agent instead: %s", error
            )
            break
        overdue |= names.intersection(page.overdue)
        for node in names.intersection(page.summaries):
            try:
                found[node] = decode(page.summaries[node])
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                log.info(
                    "failed to decode the status summary of node %s, will query its agent instead: %s", node, error
                )
        request = ListSummaries(request.call, page.next) if page.next else None
    fanout, summarized = Fanout(bus, call, Empty()), len(found)
    await asyncio.gather(
        fanout.stream(overdue, OVERDUE_SECONDS, found.__setitem__),
        fanout.stream(names - overdue - found.keys(), timeout, found.__setitem__),
    )
    return NodeResponses({node: found[node] for node in sorted(names)}, summarized)


async def call_replicas(
    bus: Bus,
    call: Call[Q, R],
    message: Q,
    *,
    are_all: Callable[[Sequence[R]], bool] | None = None,
    timeout: float,
) -> list[R]:
    """Send a request to all replicas of a component, and return their responses.

    Args:
        are_all: Returns True if no response is missing. Without it, the call ends when no
            further response has arrived for :data:`NEXT_REPLY_SECONDS`.

    Raises:
        Refused: A replica refuses the request.
        Unavailable: No replica responds.
    """
    responses: asyncio.Queue[bytes] = asyncio.Queue()

    async def deliver(message: Msg) -> None:
        responses.put_nowait(message.data)

    def next_timeout() -> float:
        if not found:
            return timeout
        return NEXT_REPLY_SECONDS if are_all is None else LATE_REPLY_SECONDS if are_all(found) else timeout / 2

    subject, inbox, found = bus.subjects.request(call.component, call.name), bus.new_inbox(), list[R]()
    subscription = await bus.subscribe(inbox, deliver)
    try:
        await bus.publish(subject, msgspec.json.encode(message), reply=inbox)
        while True:
            async with asyncio.timeout(next_timeout()):
                response = await responses.get()
            if not response:
                raise NoResponders(call.component, call.name)
            found.append(bus.read_reply(response, message, call.reply, service=call.component, call=call.name))
    except TimeoutError:
        if not found:
            raise Unavailable(call.component, f"no answer to {call.name!r} within {timeout:g} s") from None
    finally:
        await bus.unsubscribe(subscription)
    return found
