"""Looks up the names that flows show: a remote pod's name by its address, and a policy's name by
the numeric ID (cookie) in a flow event.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.identity_service import IDENTITY_LOCATE, LocatePods, PodsChanged, PodsLocated
from cilia.contracts.ids import Identity
from cilia.contracts.inspection import POLICY_ISOLATION, FindIsolation
from cilia.contracts.mesh import endpoint_name
from cilia.contracts.policies import POLICY_NAMES, NamePolicies
from services.agent.base.address import ip_text, ip_to_int
from services.agent.core.node.lookup_cache import LookupCache
from services.agent.core.node.remote_pods import RemotePods

log = logging.getLogger(__name__)

REQUEST_TIMEOUT_SECONDS = 1.0


class Subject(NamedTuple):
    """Cache key for one direction of an identity. A new policy sequence forces a new lookup."""

    identity: Identity
    egress: bool
    sequence: int


class NameDirectory:
    """Caches of recently requested pod and policy names."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.pods = RemotePods(self._locate_pods)
        self.policies: LookupCache[int, str] = LookupCache("names of policies", self._fetch_policy_names)
        self.isolating: LookupCache[Subject, tuple[str, ...]] = LookupCache(
            "the policies that cause a default deny", self._fetch_isolating_policies
        )

    async def run(self) -> None:
        """Apply the announcements of changed pods until cancelled."""
        self._bus.on_reconnect(self.pods.mark_all_stale)
        await self._bus.wait_connected()
        async with self._bus.subscribed(self._bus.subjects.pod_changes(), self._on_changes):
            await asyncio.Event().wait()

    async def _on_changes(self, message: Msg) -> None:
        try:
            changes = msgspec.json.decode(message.data, type=PodsChanged)
            self.pods.invalidate(map(ip_to_int, changes.addresses))
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            log.warning("invalid message on %s, refreshing all pod names: %s", message.subject, error)
            changes = PodsChanged((), everything=True)
        if changes.everything:
            self.pods.mark_all_stale()

    async def pods_at(self, addresses: Sequence[str]) -> set[str]:
        """Return ``[cluster/]namespace/name`` of the pods at these addresses, bypassing the
        cache.
        """
        found = await self._locate_pods([*map(ip_to_int, addresses)])
        return set(map(endpoint_name, found.endpoints))

    async def _locate_pods(self, addresses: Sequence[int]) -> PodsLocated:
        request = LocatePods(tuple(map(ip_text, addresses)))
        return await self._bus.call(IDENTITY_LOCATE, request, timeout=REQUEST_TIMEOUT_SECONDS)

    async def _fetch_isolating_policies(self, sides: Sequence[Subject]) -> Mapping[Subject, tuple[str, ...]]:
        request = FindIsolation(tuple({side.identity for side in sides}))
        response = await self._bus.call(POLICY_ISOLATION, request, timeout=REQUEST_TIMEOUT_SECONDS)
        found = ((side, (response.egress if side.egress else response.ingress).get(side.identity)) for side in sides)
        return {side: isolation.policies if isolation else () for side, isolation in found}

    async def _fetch_policy_names(self, cookies: Sequence[int]) -> Mapping[int, str]:
        response = await self._bus.call(POLICY_NAMES, NamePolicies(tuple(cookies)), timeout=REQUEST_TIMEOUT_SECONDS)
        return dict(response.names)
