"""Periodically checks the cluster for problems, and stores warnings for ``cilia status``.

Only the leader of the operator component does this.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial

import msgspec

from cilia.bus import Bus
from cilia.contracts.ipam import IPAM_USAGE
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import KINDS, kinds_of
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import KvstoreMember
from cilia.contracts.tables import Node, PolicyObject, Pool
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Compacted, Compare, Etcd, KvstoreRefused, Txn, delete, put
from services.operator.cache import OperatorCache
from services.operator.certificates import Certificates
from services.operator.config import Config
from services.operator.findings import (
    Found,
    Kind,
    block_warnings,
    certificate_warnings,
    changes,
    compaction_warnings,
    policy_warnings,
    pool_warnings,
    redundancy_warnings,
)

log = logging.getLogger(__name__)


class CompactionMonitor:
    """Observes etcd's oldest revision. A check costs two reads of one key, more after a compaction.

    Cilia does not compact etcd itself. A compaction discards the history of every key, also of
    other programs that share the etcd, and newer versions allow it only to root. etcd does not
    report its compaction settings either, so the operator observes whether the oldest readable
    revision advances. That works for every compaction mode, and for an external compactor such as
    kube-apiserver.

    Args:
        key: A key that the operator may read. It does not have to exist.
        clock: Monotonic time in seconds.
    """

    def __init__(self, etcd: Etcd, key: str, clock: Callable[[], float]) -> None:
        self._etcd = etcd
        self._key = key
        self._clock = clock
        self._oldest = 0
        self._has_compacted = False
        self._newest = 0
        """Newest revision at the first check, or at the check that found the last compaction."""
        self._growing_since: float | None = None
        """Time of the first check that found a write after ``_newest``."""

    async def is_overdue(self, max_seconds: float) -> bool | None:
        """Return true if no compaction has followed a write for longer than ``max_seconds``.

        An idle etcd is never overdue, because it may have nothing to compact.

        Returns:
            None until this process has seen a compaction or the timeout.

        Raises:
            Unavailable: etcd does not respond.
        """
        _, newest = await self._etcd.range(self._key, keys_only=True)
        if not self._oldest or not await self._is_readable(self._oldest):
            oldest = await self._find_oldest(newest)
            self._has_compacted = self._oldest > 0
            self._oldest, self._newest, self._growing_since = oldest, newest, None
        if self._growing_since is None and newest > self._newest:
            self._growing_since = self._clock()
        if self._growing_since is not None and self._clock() - self._growing_since > max_seconds:
            return True
        return False if self._has_compacted else None

    async def _find_oldest(self, newest: int) -> int:
        """Return the oldest readable revision, by bisection."""
        compacted, readable = self._oldest, newest
        while readable - compacted > 1:
            middle = (compacted + readable) // 2
            if await self._is_readable(middle):
                readable = middle
            else:
                compacted = middle
        return readable

    async def _is_readable(self, revision: int) -> bool:
        try:
            await self._etcd.range(self._key, revision=revision, keys_only=True)
        except Compacted:
            return False
        return True


class RowChecks:
    """The rows that were checked last, and their findings.

    The checks run in a thread, and their results are cached.
    """

    def __init__(self) -> None:
        self._pools: dict[str, Pool] = {}
        self._nodes: dict[str, Node] = {}
        self._policies: dict[str, PolicyObject] = {}
        self._of_blocks: Found = {}
        self._of_policies: Found = {}

    async def check_blocks(self, cache: OperatorCache) -> Found:
        """Return the findings about address blocks."""
        if (cache.pools, cache.nodes) != (self._pools, self._nodes):
            pools, nodes = dict(cache.pools), dict(cache.nodes)
            self._of_blocks = await asyncio.to_thread(block_warnings, pools, nodes.values())
            self._pools, self._nodes = pools, nodes
        return self._of_blocks

    async def check_policies(self, cache: OperatorCache) -> Found:
        """Return the findings about policies. Only new and changed policies are parsed."""
        known = kinds_of("policy")
        rows = cache.policies | {key: row for key, row in cache.objects.items() if row.kind in known}
        if rows != self._policies:
            changed = {key: row for key, row in rows.items() if self._policies.get(key) != row}
            kept = {key: text for key, text in self._of_policies.items() if key in rows and key not in changed}
            self._of_policies = {**kept, **await asyncio.to_thread(policy_warnings, changed)}
            self._policies = rows
        unknown = {row.kind for row in cache.objects.values()} - KINDS.keys()
        text = "is a kind of a later release; its stored objects have no effect until you upgrade again"
        return {**self._of_policies, **dict.fromkeys(sorted(unknown), text)}


@dataclass(frozen=True, slots=True)
class ClusterChecker:
    """Runs the operator's checks. Only the leader runs it.

    Attributes:
        leader_fence: The etcd condition that this replica is the leader. It keeps a stalled leader
            from writing after another replica has taken over.
        members: The members of etcd at the latest check; empty unless this replica leads.
    """

    bus: Bus
    etcd: Etcd
    keys: Keys
    cache: OperatorCache
    certificates: Certificates
    config: Config
    leader_fence: Compare
    wall_ns: Callable[[], int] = time.time_ns
    compaction: CompactionMonitor | None = None
    members: list[KvstoreMember] = field(default_factory=list, init=False)
    _rows: RowChecks = field(default_factory=RowChecks, init=False)

    async def run(self) -> None:
        """Run the checks periodically, until cancelled."""
        try:
            while True:
                try:
                    await self.check_once()
                except Unavailable as error:  # the next round finds the same again
                    log.warning("failed to store the operator's warnings, will retry: %s", error)
                await asyncio.sleep(self.config.round_seconds)
        finally:
            self.members.clear()

    async def check_once(self) -> None:
        """Run all checks once, and store the changed findings.

        Raises:
            Unavailable: etcd does not respond. Some findings may have been written.
        """
        checks: Mapping[Kind, Callable[[], Awaitable[Found | None]]] = {
            Kind.POOL: self._check_pools,
            Kind.BLOCK: partial(self._rows.check_blocks, self.cache),
            Kind.POLICY: partial(self._rows.check_policies, self.cache),
            Kind.CERTIFICATE: self._check_certificates,
            Kind.COMPACTION: self._check_compaction,
            Kind.REDUNDANCY: self._check_members,
        }
        found: dict[Kind, Found] = {}
        for kind, check in checks.items():
            try:
                if (texts := await check()) is not None:
                    found[kind] = texts
            except (KvstoreRefused, Refused, Unavailable) as error:
                log.info("failed to run the %s check, keeping its previous warnings: %s", kind, error)
        for name, finding in list(changes(found, self.cache.findings, self.wall_ns())):
            key = self.keys.finding(name)
            act = delete(key) if finding is None else put(key, msgspec.json.encode(finding))
            if (await self.etcd.txn(Txn((self.leader_fence,), (act,)))).succeeded:
                log.warning("%s: %s", name, finding.text if finding else "resolved")

    async def _check_pools(self) -> Found:
        usages = await self.bus.call(IPAM_USAGE, Empty(), timeout=3.0)
        return pool_warnings(usages.pools, self.config.pool_share)

    async def _check_certificates(self) -> Found:
        ends = await self.certificates.poll_expiries(
            [name for name, row in self.cache.nodes.items() if not row.runs_cilium]
        )
        now = datetime.fromtimestamp(self.wall_ns() / 1e9, UTC)
        return certificate_warnings(ends, now, self.config.certificate_days, self.certificates.overdue)

    async def _check_members(self) -> Found:
        """Only the manager on Kubernetes knows that each node is a machine of its own."""
        self.members[:] = await self.etcd.members(self.config.etcd)
        nodes = sum(not row.runs_cilium for row in self.cache.nodes.values()) if self.config.etcd.servers_file else 0
        return redundancy_warnings(len(self.members), nodes)

    async def _check_compaction(self) -> Found | None:
        """Return None while the result is unknown, so that a previous leader's finding remains."""
        hours = self.config.compaction_hours
        is_overdue = await self.compaction.is_overdue(hours * 3600) if self.compaction else None
        if is_overdue is None:
            return None
        return compaction_warnings(hours) if is_overdue else {}
