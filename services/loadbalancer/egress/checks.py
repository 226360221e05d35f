"""Asks agents about egress gateway policies: for the conditions, and for a client's ``--wait``.

For the conditions, the leader asks only the gateways. It stores a policy's result in etcd when that
changes, so that all replicas publish the same conditions. It is idle without policies.
"""

import asyncio
import time
from collections.abc import Collection, Iterable
from functools import partial
from typing import Final

from msgspec.json import encode

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import collect_responses
from cilia.contracts.egress import AGENT_EGRESS, AskEgress, EgressPolicy, EgressStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import ServicesInForce
from cilia.contracts.names import display_key
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.concurrency.time_slice import TimeSlice, run_sliced
from services.loadbalancer.egress.conditions import (
    AGENT_DISABLED,
    describe_disabled,
    describe_unserved,
    find_overlaps,
    find_rivals,
    has_faults,
    policy_conditions,
)
from services.loadbalancer.egress.derivation import KEY_PREFIX, EgressTables, PolicyReport, egress_spec
from services.loadbalancer.feature import Feature, FeatureWait
from services.loadbalancer.state.pods import labels_of

ROUND_SECONDS, POLL_SECONDS = 3.0, 0.25
RESPONSE_SECONDS: Final = 2.0
SECONDS_PER_GATEWAY: Final = 0.005
"""Delay after a round for each node of each group, which limits the leader's load."""
GRACE_SECONDS: Final = 3.0
"""Time for which a new version of a policy stays pending while a gateway lacks it."""
SECONDS_PER_IDENTITY: Final = 0.005
"""Delay between two searches for overlaps among unchanged policies, for each identity."""


async def _ask_gateways(bus: Bus, policies: Iterable[EgressPolicy], request: AskEgress) -> dict[str, EgressStatus]:
    nodes = {node.name for policy in policies for group in policy.groups for node in group.nodes}
    return await collect_responses(Fanout(bus, AGENT_EGRESS, request), nodes, RESPONSE_SECONDS)


class EgressChecks:
    """Keeps the policies' reports up to date."""

    def __init__(self, feature: Feature[EgressTables]) -> None:
        self._feature, self._informer = feature, feature.informer
        self._rows: dict[str, EgressPolicy] = {}
        self._pending_since: dict[str, float] = {}
        self._overlaps: dict[str, str] = {}
        self._search_at = 0.0

    async def run(self) -> None:
        """Run rounds until cancelled."""
        informer = self._informer
        await informer.ready.wait()
        while True:
            await informer.progressed.wait_until(
                lambda: bool(self._feature.tables.rows or self._feature.tables.reports)
            )
            if not (informer.barrier.is_recovering or await self._check()):
                await asyncio.sleep(ROUND_SECONDS)
            gateways = sum(len(group.nodes) for policy in self._rows.values() for group in policy.groups)
            await asyncio.sleep(POLL_SECONDS + gateways * SECONDS_PER_GATEWAY)
            if not (self._pending_since or informer.barrier.is_recovering):
                changed = informer.progressed.wait_until(lambda: self._feature.tables.rows != self._rows)
                await finishes_within(ROUND_SECONDS, changed)

    async def _check(self) -> bool:
        """Update the reports. Return False if etcd has failed."""
        informer = self._informer
        async with informer.turn:
            tables, request = self._feature.tables, AskEgress(self._feature.last_change)
            is_due = tables.rows != self._rows or time.monotonic() >= self._search_at
            self._rows, digests, matching = dict(tables.rows), dict(tables.digests), dict(tables.matching)
            rivals = find_rivals([*self._rows.values()]) if is_due else []
            identities = informer.cache.pods.list_used_terms() if rivals else []
        if is_due:
            self._overlaps = await run_sliced(find_overlaps(rivals, map(labels_of, identities), matching))
            self._search_at = time.monotonic() + len(identities) * SECONDS_PER_IDENTITY
        responses = await _ask_gateways(informer.bus, self._rows.values(), request)
        disabled, now, time_slice = describe_disabled(tables.disabled_nodes), time.monotonic(), TimeSlice()
        since, self._pending_since, writes = self._pending_since, {}, dict[str, bytes | None]()
        for name, policy in self._rows.items():
            spec = egress_spec(informer.cache.catalog.objects.get(KEY_PREFIX + name))
            overlap = self._overlaps.get(name, "")
            remarks = spec.warnings if spec else ()
            conditions = policy_conditions(policy, responses, disabled=disabled, overlap=overlap, remarks=remarks)
            old, new = tables.reports.get(name), PolicyReport(digests[name], conditions)
            is_starting = (not old or old.digest != new.digest) and has_faults(policy, responses)
            if is_starting and now - since.get(name, now) < GRACE_SECONDS:
                self._pending_since[name] = since.get(name, now)
            elif new != old:
                writes[tables.reports_prefix + name] = encode(new)
            await time_slice.maybe_yield()
        writes |= dict.fromkeys(tables.reports_prefix + name for name in tables.reports if name not in tables.rows)
        return await informer.store_records("the state of the egress gateway policies", writes)


class EgressWait(FeatureWait):
    """A client's wait until all nodes have programmed some policies, and gateways serve them."""

    def __init__(self, feature: Feature[EgressTables], keys: Collection[str]) -> None:
        super().__init__([key for key in keys if key.startswith(KEY_PREFIX)])
        self._feature, self._informer = feature, feature.informer

    def describe_progress(self) -> tuple[Iterable[NodeName], tuple[str, ...]]:
        for node in self.poll.late.keys() & self._feature.tables.disabled_nodes:
            self.poll.late[node] = AGENT_DISABLED
        return super().describe_progress()

    async def run(self, done: dict[str, ServicesInForce]) -> None:
        if not self.owned:
            return
        informer = self._informer
        async with informer.turn:
            # A deletion does not concern the nodes that have never enforced the policy.
            exempt = () if self._policies() else self._feature.tables.disabled_nodes
            nodes = [NodeName(each) for each in informer.cache.topology.sites if each not in exempt]
            request = AskEgress(self._feature.last_change)
        fanout, unconnected = Fanout(informer.bus, AGENT_EGRESS, request), set[NodeName]()
        groups = [{group.id for group in policy.groups} for policy in self._policies()]

        def find_obstacle(node: NodeName, response: EgressStatus) -> str:
            if response.obstacles:
                return response.obstacles[0]
            done[node] = ServicesInForce(True, endpoints=response.endpoints, realised_ns=time.time_ns())
            working = {group for group, each in response.used.items() if each.gateway}
            if all(some & working for some in groups if not some.isdisjoint(response.used)):
                return ""
            if node in unconnected:
                del done[node]
                return "no gateway responds to its probes"
            unconnected.add(node)  # asked again once a gateway serves the policy
            return ""

        await self.poll.run(fanout, nodes, find_obstacle)
        await self.poll.wait_until_clear(partial(self._find_unserved, request))
        await self.poll.run(fanout, unconnected, find_obstacle)

    def _policies(self) -> list[EgressPolicy]:
        rows, names = self._feature.tables.rows, (key.removeprefix(KEY_PREFIX) for key in self.owned)
        return [rows[name] for name in names if name in rows]

    async def _find_unserved(self, request: AskEgress) -> list[str]:
        async with self._informer.turn:
            policies = self._policies()
        responses = await _ask_gateways(self._informer.bus, policies, request)
        found = ((each.name, describe_unserved(each, responses)) for each in policies)
        return [f"{display_key(KEY_PREFIX + name)}: {text}" for name, text in found if text]
