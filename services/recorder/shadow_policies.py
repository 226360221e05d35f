"""Evaluates flows against shadow policies, which report verdicts without being enforced.

It tracks the stored policies, and the Services in etcd that those policies refer to.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from cilia.contracts.flows import RecordedFlow, ShadowVerdict
from cilia.contracts.ids import NodeName
from cilia.contracts.inspection import ClusterNetworks
from cilia.contracts.keys import Keys
from cilia.contracts.node_labels import NodeLabels, selectable_labels
from cilia.contracts.service_parts import read_part, unreadable_part
from cilia.contracts.tables import Node, PolicyObject
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.service_index import ServiceIndex
from cilia.model.policy.language.parse import ParsedPolicy, enforcement_among
from cilia.model.policy.observed.shadow import ShadowEvaluator
from cilia.model.policy.stored.networks import read_networks, unreadable_networks
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.concurrency.time_slice import TimeSlice, collect, run_sliced
from cilia.store.kvstore import Changes, Etcd, Reset
from cilia.store.replica.unreadable import Unreadable
from cilia.table.subscriber import TableSubscriber

MANY_POLICIES: Final = 100
"""More policies than this are compiled in a thread."""
ReadLabels = Callable[[NodeName], Awaitable[dict[str, str]]]


async def read_node_labels(etcd: Etcd, keys: Keys, node: NodeName) -> dict[str, str]:
    """Return the labels that a ``nodeSelector`` matches; none if they are missing or unreadable."""
    row, labels = await etcd.get(keys.node(node)), await etcd.get(keys.node_labels + node)
    try:
        stored = msgspec.json.decode(labels.value, type=NodeLabels) if labels else None
        return (selectable_labels(msgspec.json.decode(row.value, type=Node), stored) if row else None) or {}
    except msgspec.DecodeError:
        return {}


class ShadowPolicies:
    """Keeps the compiled shadow policies up to date. The supervisor must run ``watch``."""

    def __init__(
        self,
        policies: TableSubscriber[str, PolicyObject],
        *,
        remember: int,
        cluster: str,
        read_labels: ReadLabels | None = None,
    ) -> None:
        self._read_labels = read_labels
        self._has_host_shadow = False
        self._options = Options(cluster=cluster)
        self._networks: dict[str, ClusterNetworks] = {}
        self._table = policies
        self._remember = remember
        self._policies: dict[str, ParsedPolicy] = {}
        self._services = ServiceIndex()
        self._unreadable = Unreadable()
        self._without_shadows = ShadowEvaluator({})
        """Built once, because even empty engines take over a millisecond."""
        self._shadows: asyncio.Future[ShadowEvaluator] | ShadowEvaluator | None = None
        """The compiled policies, or None if they must be recompiled."""

    @property
    def count(self) -> int:
        """The number of shadow policies."""
        return sum(each.policy.shadow for each in self._policies.values())

    async def add_node_labels(self, flows: Sequence[RecordedFlow]) -> Sequence[RecordedFlow]:
        """Return one report's flows with their node's labels, if a shadow policy needs them."""
        if not (self._has_host_shadow and self._read_labels) or not (
            node := max((each.node for each in flows), default="")
        ):
            return flows
        labels = tuple(sorted((await self._read_labels(NodeName(node))).items()))
        return [each.with_node_labels(labels) if each.node else each for each in flows]

    async def evaluate_flows(self, flows: Sequence[RecordedFlow]) -> tuple[ShadowVerdict, ...]:
        """Return the verdicts for the flows that a shadow policy affects.

        Raises:
            BadFlows: A flow's source or destination is invalid.
        """
        if self._shadows is None:
            if not self.count:
                self._shadows = self._without_shadows
            elif len(self._policies) <= MANY_POLICIES:
                self._shadows = self._prepare()()
            else:
                self._shadows = asyncio.get_running_loop().run_in_executor(None, self._prepare())
        shadows = self._shadows if isinstance(self._shadows, ShadowEvaluator) else await asyncio.shield(self._shadows)
        return tuple(filter(None, await run_sliced(collect(map(shadows.evaluate, flows))))) if shadows else ()

    async def watch(self) -> None:
        """Read policies as they change, until cancelled."""
        async for changes in self._table.changes():
            for change in changes:
                parsed = await run_sliced(collect(self._parse(*each) for each in change.upserts.items()))
                for key in change.removes:
                    self._policies.pop(key, None)
                    self._services.set_references(key, frozenset())
                self._policies.update(parsed)
                self._has_host_shadow = any(
                    each.policy.shadow and each.policy.host_specs for each in self._policies.values()
                )
                self._shadows = None

    async def apply_service_changes(self, step: Reset | Changes, prefix: str) -> None:
        """Apply etcd's changes to the Service objects under ``prefix``."""
        values, time_slice = dict[str, bytes | None](), TimeSlice()
        if isinstance(step, Reset):
            values = dict.fromkeys(self._services.parts)
            values.update(await run_sliced(collect((each.key, each.value) for each in step.below(prefix))))
        else:
            values = {each.key: None if each.removed else each.record.value for each in step.events}
        for key, value in values.items():
            if key.startswith(prefix):
                fallback = unreadable_part(key.removeprefix(prefix))
                part = None if value is None else self._unreadable.guard(key, partial(read_part, value), fallback)
                if self._services.affected_policies(key, part):
                    self._shadows = None
                self._services.put(key, part)
                await time_slice.maybe_yield()

    def apply_network_changes(self, step: Reset | Changes, keys: Keys) -> None:
        """Apply etcd's changes to the pools, and to the networks of remote clusters."""
        prefixes = keys.pools, keys.remotes
        values: dict[str, bytes | None]
        if isinstance(step, Reset):
            values = dict.fromkeys(self._networks) | {
                each.key: each.value for at in prefixes for each in step.below(at)
            }
        else:
            events = (each for each in step.events if each.key.startswith(prefixes))
            values = {each.key: None if each.removed else each.record.value for each in events}
        for key, value in values.items():
            self._networks.pop(key, None)
            if value is not None:
                read = partial(read_networks, keys, key, value)
                self._networks[key] = self._unreadable.guard(key, read, unreadable_networks(keys, key))
        if values:
            self._options, self._shadows = replace(self._options, networks=(*self._networks.values(),)), None

    def _prepare(self) -> Callable[[], ShadowEvaluator]:
        """Return a function that compiles a copy of the current state."""
        policies = {key: each.policy for key, each in self._policies.items()}
        options = enforcement_among(self._policies.values()).unaudited(self._options)
        named = self._services.find(each for policy in policies.values() for each in policy.services)
        parts = self._services.parts.items()
        services = {key: part for key, part in parts if part.service in named or part.is_unreadable}
        return partial(ShadowEvaluator, policies, options, remember=self._remember, services=services)

    def _parse(self, key: str, row: PolicyObject) -> tuple[str, ParsedPolicy]:
        parsed = load_policy(row)
        self._services.set_references(key, parsed.policy.services)
        return key, parsed
