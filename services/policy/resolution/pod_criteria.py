"""Relates policies to the pods whose identities still lack a label or network that they test."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.inspection import Condition, PolicyState, Spread
from cilia.contracts.pod_criteria import PodCriterion, Relabelling
from cilia.contracts.tables import PolicyObject
from cilia.model.label_filter import LabelFilter, shared_label_filter
from cilia.model.policy.engine.pod_criteria import pod_criteria_of
from cilia.model.policy.engine.service_peers import with_peers
from cilia.model.policy.stored.policies import may_name_services
from cilia.runtime.errors import Unavailable
from cilia.store.replica.relabelling import MIN_READ_SECONDS, Pending, read_relabelling, relabel_pods, select_pending
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.informer import PolicyInformer

SHORT_TEXT: Final = 4096
"""Maximum length of the documents that are read inline, because waking a thread takes longer."""


async def _find_criteria(rules: LabelFilter, rows: Mapping[str, PolicyObject]) -> dict[str, set[PodCriterion]]:
    def find() -> dict[str, set[PodCriterion]]:
        return {key: rules.criteria_of(row) for key, row in rows.items()}

    return find() if sum(len(row.document) for row in rows.values()) <= SHORT_TEXT else await asyncio.to_thread(find)


async def prepare_pods(bus: Bus, informer: PolicyInformer, desired: DesiredPolicies) -> None:
    """Give pods the identities that a change needs. In a recovery, they already have them.

    Raises:
        Refused, Unavailable: The change must not be stored yet.
    """
    rows = {key: row for key, row in desired.items() if row}
    if rows and not informer.mirror.barrier.is_recovering:
        rules = shared_label_filter((await read_relabelling(informer.etcd, informer.keys)).rules)
        criteria = set[PodCriterion]().union(*(await _find_criteria(rules, rows)).values())
        await relabel_pods(bus, informer.etcd, informer.keys, criteria)


class PendingPolicies:
    """Finds the stored policies that some pods' identities do not match correctly yet."""

    def __init__(self, informer: PolicyInformer) -> None:
        self._informer, self._record = informer, Relabelling()

    async def read_pending(self, keys: Iterable[str] | None) -> Pending:
        """Return the criteria of some policies (None: all) that pods lack, or raise Unavailable."""
        self._record = record = await read_relabelling(self._informer.etcd, self._informer.keys)
        if keys is None:
            return record.pending
        return {text: pods for some in (await self._by_policy(record, keys)).values() for text, pods in some.items()}

    async def find_nodes(self, keys: Iterable[str]) -> dict[str, set[NodeName]]:
        """Return some nodes with such pods for each policy. It works while etcd is down."""
        with suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(MIN_READ_SECONDS):
                await self.read_pending(None)
        found = await self._by_policy(self._record, keys)
        return {key: {node for pods in some.values() for node in pods.nodes} for key, some in found.items() if some}

    async def add_late_nodes(self, states: dict[str, PolicyState], spreads: dict[str, Spread]) -> None:
        """Report the policies with such pods as pending."""
        for key, nodes in (await self.find_nodes(states)).items():
            state = states[key]
            holding = {*state.conditions, Condition.PENDING} - {Condition.IDLE}  # those pods may be its subjects
            conditions = tuple(each for each in Condition if each in holding)
            states[key] = replace(state, conditions=conditions, stragglers=tuple(sorted({*state.stragglers, *nodes})))
            if spread := spreads.get(key):
                late = max(spread.late, len(states[key].stragglers))
                spreads[key] = replace(spread, nodes=max(spread.nodes, late), late=late)

    async def _by_policy(self, record: Relabelling, keys: Iterable[str]) -> dict[str, Pending]:
        if not record.pending:
            return {}
        informer = self._informer
        rows = {key: informer.stored[key].row for key in keys if key in informer.stored}
        rules = shared_label_filter(record.rules)
        criteria = await _find_criteria(rules, rows)

        def add_services() -> None:
            engine = informer.resolver.current()
            for key in (key for key, row in rows.items() if may_name_services(row)):
                criteria[key] |= rules.select_criteria(pod_criteria_of(with_peers(engine.policy(key), engine.services)))

        await informer.turns.run(add_services)
        return {key: select_pending(record, each) for key, each in criteria.items()}
