"""The leader's loop that checks whether the nodes announce the addresses of Services.

The result is one etcd key, which is written when it changes, so that all replicas derive the same
conditions. The loop is idle while no address is to be announced.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Final

from msgspec.json import encode

from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import collect_responses
from cilia.contracts.announcements import AGENT_ANNOUNCED, Announced, CheckAnnounced, Condition
from cilia.runtime.concurrency.notify import finishes_within
from services.loadbalancer.advertising.conditions import CONFIRMED, PENDING, conflict_condition, unannounced_condition
from services.loadbalancer.advertising.derivation import AnnouncementTables
from services.loadbalancer.feature import Feature

log = logging.getLogger(__name__)

ROUND_SECONDS, PENDING_ROUND_SECONDS = 5.0, 1.0
RESPONSE_SECONDS: Final = 2.0
SECONDS_PER_REQUEST, SECONDS_PER_ADDRESS = 0.002, 0.000_01
"""Delay after a round. It limits the load while an address makes every round ask all nodes."""
GRACE_SECONDS: Final = 12.0
"""Time for an election, a BGP handshake or an agent's restart, before the status warns."""
SECOND_STAGE_NODES: Final = 32
PAGE_ADDRESSES: Final = 1024
NO_CANDIDATE: Final = (
    "no node is eligible; check the interfaces of the L2 policy, drained nodes, and that a Service with "
    "externalTrafficPolicy Local has a ready backend on a selected node"
)
Ask = Callable[[Sequence[str], Sequence[str]], Awaitable[Mapping[str, Announced | None]]]
"""Asks nodes about addresses. None stands for a node that does not respond."""


class PoolChecks:
    """Keeps the key ``announced`` up to date."""

    def __init__(self, feature: Feature[AnnouncementTables]) -> None:
        self._feature, self._informer = feature, feature.informer
        self._delay_seconds = 0.0

    async def run(self) -> None:
        """Run rounds until cancelled."""
        informer, reports = self._informer, AnnouncementReports(self.ask)
        await informer.ready.wait()
        while True:
            await informer.progressed.wait_until(self._has_work)
            await informer.barrier.wait_for()
            async with informer.turn:
                tables = self._feature.tables
                pools = {pool: set[str]().union(*each.values()) for pool, each in tables.expected.groups.items()}
                nodes = tables.list_announcers()
            self._delay_seconds = 0.0
            found = await reports.check(pools, nodes, asyncio.get_running_loop().time())
            if found != tables.reported:
                await informer.store_records("which pools the nodes announce", {tables.reported_key: encode(found)})
            interval = PENDING_ROUND_SECONDS if PENDING in found.values() or not found else ROUND_SECONDS
            await self._wait_for_round(interval, pools.keys())

    async def _wait_for_round(self, seconds: float, checked: Set[str]) -> None:
        """End early if other pools are to be announced, so that no pool gets an outdated result."""
        informer = self._informer
        await asyncio.sleep(self._delay_seconds)
        changed = informer.progressed.wait_until(lambda: self._feature.tables.expected.groups.keys() != checked)
        await finishes_within(max(seconds - self._delay_seconds, 0), changed)

    def _has_work(self) -> bool:
        tables = self._feature.tables
        return bool(tables.expected.groups or tables.reported)

    async def ask(self, nodes: Sequence[str], addresses: Sequence[str]) -> dict[str, Announced | None]:
        """Ask agents which of some addresses they announce."""
        self._delay_seconds += len(nodes) * (SECONDS_PER_REQUEST + len(addresses) * SECONDS_PER_ADDRESS)
        fanout = Fanout(self._informer.bus, AGENT_ANNOUNCED, CheckAnnounced(tuple(addresses)))
        return {**dict.fromkeys(nodes), **await collect_responses(fanout, nodes, RESPONSE_SECONDS)}


@dataclass
class _Round:
    """The responses of one round, by address."""

    announcers: dict[str, str] = field(default_factory=dict)
    holders: dict[str, set[str]] = field(default_factory=dict)
    causes: dict[str, str] = field(default_factory=dict)
    silent: set[str] = field(default_factory=set)

    def add(self, node: str, report: Announced | None) -> None:
        if report is None:
            self.silent.add(node)
            return
        for address in report.addresses:
            self.announcers.setdefault(address, node)
        for address in report.on_link:
            self.holders.setdefault(address, set()).add(node)
        for problem, addresses in report.problems.items():
            cause = f"on {node}, {problem}"
            for address in addresses:  # the minimum keeps the text the same in each round
                self.causes[address] = min(cause, self.causes.get(address, cause))

    def is_announced(self, address: str) -> bool:
        return address in self.announcers and len(self.holders.get(address, ())) <= 1

    def describe(self, failing: Set[str]) -> Condition:
        if not (missing := failing - self.announcers.keys()):
            return conflict_condition(min(failing), self.holders[min(failing)])
        unknown = f"the agent of {min(self.silent)} does not respond" if self.silent else NO_CANDIDATE
        cause = self.causes.get(min(missing), unknown)
        return unannounced_condition([each for each in missing if self.causes.get(each, unknown) == cause], cause)


class AnnouncementReports:
    """Derives each pool's condition from the nodes' responses, round by round.

    One announcing node proves an address. A round therefore begins with the nodes that proved the
    addresses last time, and asks further nodes only about the rest. Its cost in a healthy cluster
    does not grow with the number of nodes.
    """

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        self._announcers: set[str] = set()
        self._failing_since: dict[str, float] = {}
        self._rounds = 0

    async def check(self, pools: Mapping[str, Set[str]], nodes: Sequence[str], now: float) -> dict[str, Condition]:
        """Run a round for the addresses of each pool, and return the pools' conditions."""
        addresses = sorted(set[str]().union(*pools.values()))
        found = await self._collect(addresses, nodes)
        self._announcers = set(found.announcers.values()).union(*found.holders.values())
        failing = {each: self._failing_since.get(each, now) for each in addresses if not found.is_announced(each)}
        self._failing_since = failing
        overdue = {each for each, since in failing.items() if now - since >= GRACE_SECONDS}
        return {
            pool: found.describe(own & overdue) if own & overdue else CONFIRMED if own.isdisjoint(failing) else PENDING
            for pool, own in pools.items()
        }

    async def _collect(self, addresses: Sequence[str], nodes: Sequence[str]) -> _Round:
        first = [each for each in nodes if each in self._announcers]
        if others := [each for each in nodes if each not in self._announcers]:
            first.append(others.pop(self._rounds % len(others)))  # it may hold an address too
        self._rounds += 1
        found = _Round()
        for stage in filter(None, (first, others[:SECOND_STAGE_NODES], others[SECOND_STAGE_NODES:])):
            addresses = [each for each in addresses if each not in found.announcers]
            for at in range(0, len(addresses), PAGE_ADDRESSES):
                for node, report in (await self._ask(stage, addresses[at : at + PAGE_ADDRESSES])).items():
                    found.add(node, report)
        return found
