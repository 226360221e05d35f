"""Tests that endpoints and address blocks without a node are reported, and removed after a long
delay.
"""

from collections.abc import Sequence

import msgspec
import pytest

from cilia.contracts.ids import EndpointId, Incarnation, NodeName
from cilia.contracts.keys import Block, Keys
from cilia.contracts.tables import Staleness
from cilia.runtime.errors import Refused
from services.ipam.orphans import ROUNDS, OrphanCollector
from tests.fakes.clock import in_fake_time
from tests.unit.ipam.test_grants import BLOCKS, N1, N2, Replica, cluster, request

KEYS = Keys("test")
DEAD_SECONDS = 7200.0
LEFT = [KEYS.endpoint(N2, EndpointId(7)), KEYS.block("default", BLOCKS[0])]


class Setting:
    """Node n1 with an endpoint, and what is left of n2, which there isn't."""

    def __init__(self, dead_seconds: float = DEAD_SECONDS) -> None:
        self.replica = Replica(cluster())
        self.etcd = self.replica.etcd
        self.orphans = self.new_leader(dead_seconds)

    def new_leader(self, dead_seconds: float = DEAD_SECONDS) -> OrphanCollector:
        """Return the collector of a replica that was just elected."""
        return OrphanCollector(self.etcd, KEYS, self.replica.cache, self.replica.removal, dead_seconds)

    async def fill(self) -> Sequence[str]:
        """Return what isn't n2's."""
        self.etcd.set(LEFT[1], msgspec.json.encode(Block(BLOCKS[0], N2, "default", 5)))
        self.replica.catch_up()
        await self.replica.grants.register(request(N1))
        self.etcd.set(KEYS.endpoint(N1, EndpointId(7)), b"{}")
        others = sorted(self.etcd.records.keys() - LEFT)
        self.etcd.set(LEFT[0], b"{}")
        return others

    async def look(self, times: int = 1) -> None:
        for _ in range(times):
            self.replica.catch_up()
            await self.orphans.collect()
        self.replica.catch_up()


@in_fake_time
async def test_endpoints_and_pod_cidrs_without_node_are_removed_after_dead_node_timeout() -> None:
    setting = Setting()
    others = await setting.fill()
    await setting.look()
    told = msgspec.json.decode(setting.etcd.value(KEYS.stale_node(N2)) or b"", type=Staleness)
    assert told.dead_after_seconds == DEAD_SECONDS
    assert setting.etcd.keys() == sorted([*others, *LEFT, KEYS.stale_node(N2)])
    await setting.look(ROUNDS - 1)
    assert set(LEFT) <= set(setting.etcd.keys())
    await setting.look()
    assert setting.etcd.keys() == others


@in_fake_time
async def test_orphaned_ipam_state_is_kept_after_failover_or_without_dead_node_timeout() -> None:
    setting = Setting()
    await setting.fill()
    await setting.look(ROUNDS)
    setting.orphans = setting.new_leader()
    await setting.look(ROUNDS)
    setting.orphans = setting.new_leader(dead_seconds=0.0)
    await setting.look(3 * ROUNDS)
    assert set(LEFT) <= set(setting.etcd.keys())


@in_fake_time
async def test_node_registering_during_orphan_cleanup_keeps_its_etcd_keys() -> None:
    setting = Setting()
    await setting.fill()
    await setting.look(ROUNDS)
    await setting.replica.grants.register(request(N2, "192.0.2.2"))  # the cache has not heard of it
    everything = setting.etcd.keys()
    await setting.orphans.collect()
    assert setting.etcd.keys() == everything
    row = setting.etcd.value(KEYS.node(N2)) or b""
    setting.etcd.remove(KEYS.node(N2))
    setting.etcd.before_txn.append(lambda: setting.etcd.set(KEYS.node(N2), row))
    await setting.orphans.collect()
    assert setting.etcd.keys() == everything


@in_fake_time
async def test_node_removed_during_ipam_orphan_scan_is_not_marked_as_orphan(monkeypatch: pytest.MonkeyPatch) -> None:
    setting = Setting()
    await setting.fill()
    children = setting.etcd.children

    async def answer_late(prefix: str, known: set[str]) -> Sequence[str]:
        found = await children(prefix, known)
        await setting.replica.removal.remove(N1)
        setting.replica.catch_up()
        return found

    monkeypatch.setattr(setting.etcd, "children", answer_late)
    await setting.look()
    assert setting.etcd.value(KEYS.stale_node(N1)) is None


@in_fake_time
async def test_stale_node_marker_is_deleted_once_node_has_no_other_etcd_keys() -> None:
    setting = Setting()
    others = await setting.fill()
    await setting.look()
    for key in LEFT:
        setting.etcd.remove(key)
    await setting.look()
    assert setting.etcd.keys() == others


@in_fake_time
async def test_manual_ipam_cleanup_removes_orphaned_keys_but_not_those_of_live_nodes() -> None:
    setting = Setting()
    others = await setting.fill()
    setting.replica.catch_up()
    with pytest.raises(Refused, match="n1"):
        await setting.replica.removal.unregister(N1, Incarnation(0), only_stale=True)
    await setting.replica.removal.unregister(NodeName("n2"), Incarnation(0), only_stale=True)
    assert setting.etcd.keys() == others
