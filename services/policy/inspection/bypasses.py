"""Warns of the routes that lead around egress denials (:mod:`cilia.policy.explain.bypasses`).

A route, a pod or another policy can open a bypass at any time, so the search is repeated. It reads
nothing unless the cluster has both a running gateway and an explicit egress denial.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, groupby, islice
from typing import Final

from cilia.bus import Bus
from cilia.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.contracts.ids import Revision
from cilia.contracts.names import display_key
from cilia.errors import Failure, Unavailable
from cilia.policy.engine.rules import Policy
from cilia.policy.explain.bypasses import BypassSearch, denies_egress
from services.policy.inspection.route_backends import RouteBackends
from services.policy.resolution.informer import PolicyInformer

APPLY_SECONDS: Final = 2.0
STATUS_SECONDS: Final = 0.8
SEARCH_SECONDS: Final = 30.0
INTERVAL_SECONDS: Final = 60.0
TURN_SECONDS: Final = 0.01
"""Time after which a search releases the engine."""
REST_FACTOR: Final = 20
"""After a search, the next one waits this many times the CPU time that it took in the engine."""
MAX_LISTED: Final = 20

Warnings = dict[str, tuple[str, ...]]


class BypassWarnings:
    """The warnings about applied policies, and the latest ones about all stored policies."""

    def __init__(self, bus: Bus, informer: PolicyInformer) -> None:
        self._bus, self._informer = bus, informer
        self._found: Warnings = {}
        self._problem = ""
        self._revision = Revision(0)
        self._begun = self._ended = 0
        self._busy_seconds = 0.0
        self._wakeup, self._searched = Wakeup(), Broadcast()

    async def check(self, policies: Sequence[Policy]) -> Warnings:
        """Return the warnings about the policies of a request, which need not be stored."""
        keys = [each.key for each in policies if not each.shadow and any(map(denies_egress, each.specs))]
        if not keys:
            return {}
        found, problem = await self._search(policies, APPLY_SECONDS)
        return {key: _first_few(found.get(key, ())) + ((problem,) if problem else ()) for key in keys}

    def of_policy(self, key: str) -> tuple[str, ...]:
        """Return the latest warnings about a stored policy, without waiting."""
        return _first_few(self._found[key]) if key in self._found and self._is_unchanged(key) else ()

    async def of_cluster(self) -> tuple[str, ...]:
        """Search again, and return all warnings. If that takes long, return the previous ones."""
        begun = self._begun
        self._wakeup.set()
        await finishes_within(STATUS_SECONDS, self._searched.wait_until(lambda: self._ended > begun))
        keys = filter(self._is_unchanged, self._found)
        texts = [f"{display_key(key)}: {text}" for key in keys for text in self._found[key]]
        return _first_few(texts) + ((self._problem,) if self._problem else ())

    async def run(self) -> None:
        """Search the stored policies regularly and on request, until cancelled."""
        await self._informer.ready.wait()
        while True:
            self._begun += 1
            self._busy_seconds, revision = 0.0, self._informer.ledger.newest
            self._found, self._problem = await self._search((), SEARCH_SECONDS)
            self._ended, self._revision = self._begun, revision
            self._searched.notify()
            await asyncio.sleep(REST_FACTOR * self._busy_seconds)
            await self._wakeup.wait(INTERVAL_SECONDS)

    def _is_unchanged(self, key: str) -> bool:
        stored = self._informer.stored.get(key)
        return stored is not None and stored.revision <= self._revision

    async def _search(self, proposed: Sequence[Policy], seconds: float) -> tuple[Warnings, str]:
        """Return the warnings by policy, and a further warning if they are incomplete."""
        informer = self._informer
        search = await informer.turns.run(
            lambda: BypassSearch(informer.resolver.current(), informer.nodes.counts, proposed)
        )
        if not search.denials:
            return {}, ""
        try:
            reason = "" if await finishes_within(seconds, self._complete(search)) else f"it took over {seconds:g} s"
        except Failure as error:
            reason = str(error)
        by_policy = groupby(sorted(search.found.values()), lambda each: each.policy)
        found = {key: tuple(each.describe() for each in group) for key, group in by_policy}
        return found, reason and f"failed to check all routes of gateways for a way around egress denials: {reason}"

    async def _complete(self, search: BypassSearch) -> None:
        backends = RouteBackends(self._informer, search)
        await backends.read(self._bus)
        steps = chain(backends.identify(), search.run(backends.paths))
        while await self._informer.turns.run(partial(self._take_turn, search, steps)):
            pass

    def _take_turn(self, search: BypassSearch, steps: Iterator[None]) -> bool:
        """Advance a search. Return True if it has more steps."""
        if search.engine is not self._informer.resolver.current():
            raise Unavailable("policy", "it is reloading its state")
        began = time.thread_time()
        has_more = any(time.thread_time() - began > TURN_SECONDS for _ in steps)
        self._busy_seconds += time.thread_time() - began
        return has_more


def _first_few(texts: Sequence[str]) -> tuple[str, ...]:
    more = [f"there are {len(texts) - MAX_LISTED} more bypasses through gateways"] if len(texts) > MAX_LISTED else []
    return *islice(texts, MAX_LISTED), *more
