"""Answers queries for past flows and policies from the data of all hubble replicas.

Each replica records its own history, but NATS can deliver a query to any replica. The replicas
therefore announce which periods they have recorded, on NATS subjects that only they may use. A
query for flows merges the results of all replicas. A query for past policies or endpoints is
forwarded to the replica that recorded the requested time.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls, serve_alone
from cilia.contracts.flow_events import HUBBLE_FLOWS, RecalledFlows, RecallFlows
from cilia.contracts.messages import Message, ProblemCode
from cilia.contracts.timeline import Coverage, ExplainAt, ListAt
from cilia.runtime.concurrency.deadline import seconds_left
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.hubble.history.database import FOREVER
from services.hubble.history.flows.pages import merge_pages

log = logging.getLogger(__name__)

ANNOUNCE_SECONDS: Final = 1.0
ALONE_SECONDS: Final = 5.0
"""Announcement interval while no other replica is known. A new replica triggers an announcement."""
VALID_SECONDS: Final = 10.0
"""Time for which an announcement is valid."""
REPLY_SECONDS: Final = 30.0


class Replicas:
    """Tracks the other replicas, and forwards history requests to them.

    Args:
        own: Handlers that read this replica's databases.
        survey: Returns the time ranges in those databases, under the given replica name.
    """

    def __init__(self, bus: Bus, own: Calls, survey: Callable[[str], Awaitable[Coverage]]) -> None:
        self._bus, self._own, self._survey = bus, own, survey
        self._name = secrets.token_hex(8)
        self._received: dict[str, tuple[float, Coverage]] = {}
        self._joined = Wakeup()

    @property
    def loops(self) -> Mapping[str, Loop]:
        """Loops for the supervisor."""
        passed = {f"{self._name}-{call}": typed for call, typed in self._own.items()}
        return {
            "history-passed": partial(serve_alone, self._bus, "history", passed),
            "history-announce": self._announce,
        }

    @property
    def calls(self) -> Calls:
        """The calls that clients make, answered from the files of all replicas."""
        return {call: (kind, partial(self._handle_query, call)) for call, (kind, _) in self._own.items()}

    async def _announce(self) -> None:
        subject = self._bus.subjects.request("history", "coverage")
        async with self._bus.subscribed(subject, self._on_announcement):
            while True:
                with suppress(Unavailable):
                    await self._bus.publish(subject, msgspec.json.encode(await self._survey(self._name)))
                await self._joined.wait(ANNOUNCE_SECONDS if self._valid().keys() - {self._name} else ALONE_SECONDS)

    async def _on_announcement(self, message: Msg) -> None:
        with suppress(msgspec.DecodeError):
            coverage, valid = msgspec.json.decode(message.data, type=Coverage), self._valid()
            if coverage.replica not in (self._name, *valid):
                log.info("found another replica that records history; queries will include its data")
                self._joined.set()
            self._received = valid | {coverage.replica: (time.monotonic() + VALID_SECONDS, coverage)}

    def _valid(self) -> dict[str, tuple[float, Coverage]]:
        return {name: received for name, received in self._received.items() if received[0] > time.monotonic()}

    async def _handle_query(self, call: str, request: Message) -> Any:
        if isinstance(request, RecallFlows):
            return await self._merge_flows(request)
        for name in replicas_covering_more(self._name, (coverage for _, coverage in self._valid().values()), request):
            subject = self._bus.subjects.request("history", f"{name}-{call}")
            try:
                return await self._bus.request(subject, request, dict, timeout=min(seconds_left() / 2, REPLY_SECONDS))
            except (Refused, Unavailable) as error:
                if isinstance(error, Refused) and error.problem.code is not ProblemCode.UNAVAILABLE:
                    raise
                log.debug(
                    "failed to query a hubble replica that has more history, so another replica answers: %s", error
                )
        return await self._own[call][1](request)

    async def _merge_flows(self, request: RecallFlows) -> RecalledFlows:
        """Return a page with the flows of all replicas that respond."""
        others = [coverage for name, (_, coverage) in self._valid().items() if name != self._name]
        timeout = min(seconds_left() / 2, REPLY_SECONDS)
        requested = (self._query_replica(coverage, request, timeout) for coverage in others)
        own = asyncio.wait_for(self._own[HUBBLE_FLOWS.name][1](request), timeout if others else None)
        results = await asyncio.gather(own, *requested, return_exceptions=True)
        errors = [each for each in results if isinstance(each, BaseException)]
        for error in errors:
            if not isinstance(error, Refused | Unavailable | TimeoutError):
                raise error
            log.debug("failed to read the flow history of a replica: %r", error)
        if pages := [each for each in results if isinstance(each, RecalledFlows)]:
            return merge_pages(request, pages)
        raise (
            Unavailable("history", "no hubble replica responded in time")
            if isinstance(errors[0], TimeoutError)
            else errors[0]
        )

    async def _query_replica(self, coverage: Coverage, request: RecallFlows, timeout: float) -> RecalledFlows:
        subject = self._bus.subjects.request("history", f"{coverage.replica}-{HUBBLE_FLOWS.name}")
        try:
            return await self._bus.request(subject, request, RecalledFlows, timeout=timeout)
        except Unavailable:
            self._received.pop(coverage.replica, None)  # Later pages skip it until it announces itself again.
            raise


def replicas_covering_more(replica: str, coverages: Iterable[Coverage], request: Message) -> list[str]:
    """Return the replicas that cover more of a request's time range than ``replica``, best
    first.
    """
    covered = {each.replica: _covered_ns(each, request) for each in coverages}
    return sorted(
        (name for name in covered if covered[name] > covered.get(replica, 0)), key=lambda name: -covered[name]
    )


def _covered_ns(coverage: Coverage, request: Message) -> int:
    since, until = (request.time_ns, request.time_ns) if isinstance(request, ListAt | ExplainAt) else (0, FOREVER)
    return sum(max(min(until, each.until_ns) - max(since, each.since_ns) + 1, 0) for each in coverage.spans)
