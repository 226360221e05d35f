"""Stores the cluster's WireGuard encryption state in etcd.

One record, the *plan*, contains both the current state and the desired state.

When encryption is enabled or keys are rotated, each node must publish a new public key before other
nodes can use it. This module also finds the nodes that have not published their new key yet.
"""

import logging
import secrets
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from cilia.contracts.encryption import Plan, Straggler
from cilia.contracts.keys import Keys
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Compare, Etcd, Txn, absent, absent_prefix, put, unchanged
from services.ipam.cache import read_node
from services.ipam.encryption.cache import read_plan
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.steps import Stamp, at_target

log = logging.getLogger(__name__)


class UnreadablePlan(Unavailable):
    """The stored plan cannot be decoded. Nodes keep the plan that they have."""

    def __init__(self, key: str, revision: int) -> None:
        advice = "replace it with 'cilia encrypt enable' or 'cilia encrypt disable'"
        super().__init__("the cluster's encryption state", f"etcd key {key} is unreadable; {advice}")
        self.revision = revision


class PublishedKeys(NamedTuple):
    """The value for ``Plan.revisions``, and the nodes that lack a key."""

    revisions: tuple[tuple[str, int], ...]
    missing: list[Straggler]


def new_plan_version() -> Stamp:
    """Return a random version, because a counter would repeat after a restore of etcd."""
    return Stamp(secrets.randbits(52) + 1, time.time_ns())  # JSON tools keep 53 bits of a number


@dataclass(frozen=True, slots=True)
class PlanStore:
    """The stored plan. Every method raises Unavailable if etcd does not respond."""

    etcd: Etcd
    keys: Keys
    stamp: Callable[[], Stamp] = new_plan_version

    async def read(self) -> tuple[Plan, int]:
        """Return the current plan and the revision that wrote it, which is 0 if none is stored.

        Raises:
            UnreadablePlan: The value is corrupt.
        """
        record = await self.etcd.get(self.keys.encryption)
        if record is None:
            return Plan(), 0
        try:
            return read_plan(record.value), record.mod_revision
        except ValueError as error:
            raise UnreadablePlan(record.key, record.mod_revision) from error

    async def write(self, plan: Plan, revision: int, *conditions: Compare) -> bool:
        """Replace the plan of ``revision``. Return False if it changed or a condition failed."""
        key = self.keys.encryption
        is_current = unchanged(key, revision) if revision else absent(key)
        return (await self.etcd.txn(Txn((is_current, *conditions), (put(key, msgspec.json.encode(plan)),)))).succeeded

    async def settle_if_empty(self, plan: Plan, revision: int) -> Plan | None:
        """Store and return the plan at its target, provided that the cluster has no nodes."""
        settled = at_target(plan, self.stamp())
        return settled if await self.write(settled, revision, absent_prefix(self.keys.nodes)) else None

    async def initialise(self, settings: Settings) -> None:
        """Apply the settings to a cluster without nodes, so that its first node starts strict."""
        if settings.phase is None:
            return
        try:
            plan, revision = await self.read()
        except UnreadablePlan as error:
            log.warning("failed to apply the configured encryption mode: %s", error)
            return
        wanted = settings.apply(plan, self.stamp())
        if wanted.step.phase is not wanted.target.phase:
            await self.settle_if_empty(wanted, revision)

    async def read_keys(self, plan: Plan, remotes: Iterable[str]) -> PublishedKeys:
        """Check that the local nodes and those of ``remotes`` have a key in the newest slot."""
        slot, skipped = plan.step.slots[-1], set(plan.skipped)
        revisions, missing = dict[str, int](), dict[str, str]()
        for cluster in ("", *remotes):
            records, _ = await self.etcd.range(f"{self.keys.remote_nodes}{cluster}/" if cluster else self.keys.nodes)
            for record in records:
                try:
                    node = read_node(record.value)
                except ValueError:  # no agent receives an unreadable row, and 'cilia status' reports it
                    continue
                revisions[cluster] = max(revisions.get(cluster, 0), record.mod_revision)
                if node.name not in skipped and all(key.slot != slot for key in node.wireguard):
                    missing[node.name] = "it has not published its new WireGuard key"
        return PublishedKeys(tuple(revisions.items()), [Straggler(*each) for each in missing.items()])
