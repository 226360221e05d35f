"""Presents policies and their conditions to the clients that list and watch them."""

import asyncio
from typing import Any, Final

import msgspec

from cilia.bus import Bus
from cilia.contracts.inspection import InspectPolicies, PolicyState
from cilia.contracts.tables import PolicyObject, Table
from cilia.contracts.watches import WATCH_POLICIES, WATCH_POLICY_CONDITIONS, PolicyConditionsItem, PolicyItem
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.store.replica.watches.server import CPU_SHARE, REFRESH_SECONDS
from cilia.store.replica.watches.view import View
from cilia.table.publisher import TablePublisher
from cilia.table.reload import Reload
from services.policy.inspection.inspector import Inspector
from services.policy.resolution.informer import PolicyInformer

_STATES: Final = Table("states", "policy", str, PolicyState)
_DOCUMENT: Final = msgspec.json.Decoder(dict[str, Any])


def make_views(bus: Bus, informer: PolicyInformer, inspector: Inspector) -> tuple[View[Any, Any, Any], ...]:
    """Return the views of policies and of their conditions."""
    states = _States(bus, informer, inspector)
    return (
        View(WATCH_POLICIES, informer.policies, _describe_policy, row_fields=("namespace", "name")),
        View(WATCH_POLICY_CONDITIONS, states.table, _describe_state, refresh=states.refresh),
    )


class _States:
    """An unpublished table of the policies' states, which is computed only for open requests."""

    def __init__(self, bus: Bus, informer: PolicyInformer, inspector: Inspector) -> None:
        self.table = TablePublisher(bus, _STATES)
        self._informer, self._inspector = informer, inspector
        self._refreshing = asyncio.Lock()
        self._due = 0.0

    async def refresh(self) -> None:
        """Compute the states, unless another request has just done so."""
        clock, log = asyncio.get_running_loop().time, self.table.changelog
        async with self._refreshing:
            if (began := clock()) < self._due:
                return
            found = await self._inspector.states(InspectPolicies(tuple(self._informer.stored)))
            reload = Reload(_STATES)
            await run_sliced(reload.prepare(found.states, log.rows))
            self.table.reset(reload, log.sequence + 1, epoch=1)
            self._due = began + max(REFRESH_SECONDS, (clock() - began) / CPU_SHARE)


def _describe_policy(key: str, row: PolicyObject) -> PolicyItem:
    try:
        document = _DOCUMENT.decode(row.document)
    except (msgspec.DecodeError, RecursionError):
        document = {}
    return PolicyItem(key, row.kind, row.namespace, row.name, document, row.author, row.owner)


def _describe_state(key: str, state: PolicyState) -> PolicyConditionsItem:
    kind, namespace, name = (*key.split("/", 2), "", "")[:3]  # an unreadable policy may have any key
    return PolicyConditionsItem(key, kind, namespace, name, state.conditions, state.selects, state.stragglers)
