"""Tests that the agent subscribes to peers' addresses while needed, and before it activates their
policy.
"""

import asyncio
from collections.abc import Iterable, Mapping

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.tables import PodAddresses, PodKey
from services.agent.core.ipcache.peers import UNUSED_SECONDS, PeerAddresses
from tests.fakes.clock import in_fake_time
from tests.unit.agent.loops import running
from tests.unit.agent.tables import MirroredTable, turns

WEB, DB, A = Identity(300), Identity(301), NodeName("a")
POD = PodKey(DB, A, EndpointId(1))


class Entries:
    """The ipcache, which only remembers."""

    def __init__(self) -> None:
        self.pods: dict[PodKey, PodAddresses] = {}

    async def write_new_prefixes(self, history: int) -> None: ...

    async def wait_addresses(self, addresses: Iterable[str], identity: Identity) -> None: ...

    async def wait_nodes(self, revision: int) -> None: ...

    async def put_pods(self, upserts: Mapping[PodKey, PodAddresses]) -> None:
        self.pods.update(upserts)

    def remove_pods(self, keys: Iterable[PodKey], has_left) -> None:
        for key in filter(has_left, keys):
            self.pods.pop(key, None)


class Setting:
    def __init__(self) -> None:
        self.table: MirroredTable[PodKey, PodAddresses] = MirroredTable(every=False)
        self.entries = Entries()
        self.told = 0
        self.peers = PeerAddresses(self.table.subscriber, self.entries, self.tell)
        self.loops = (self.peers.watch, self.peers.forget_departed, self.peers.forget_unused)

    def tell(self) -> None:
        self.told += 1

    def rows(self, *keys: PodKey, removes: Iterable[PodKey] = (), sequence: int = 1) -> None:
        rows = {key: PodAddresses(f"10.2.0.{key.id}") for key in keys}
        self.table.commit(rows, removes, shard=str(DB), sequence=sequence)


@in_fake_time
async def test_policy_peers_are_ready_once_their_ips_are_in_ipcache() -> None:
    setting = Setting()
    async with running(*setting.loops):
        setting.peers.set_pending(WEB, {DB})
        assert setting.table.interest == {str(DB)}
        await turns()
        assert not setting.peers.are_programmed(WEB)
        setting.rows(POD)
        await turns()
        assert setting.peers.are_programmed(WEB)
        assert setting.told == 1
        assert POD in setting.entries.pods


@in_fake_time
async def test_policy_without_peers_does_not_wait_for_ipcache() -> None:
    assert Setting().peers.are_programmed(WEB)


@in_fake_time
async def test_agent_unsubscribes_from_ips_of_unneeded_identities_after_delay() -> None:
    setting = Setting()
    async with running(*setting.loops):
        setting.peers.set_pending(WEB, {DB})
        setting.rows(POD)
        await turns()
        setting.peers.mark_enforced(WEB)
        setting.peers.forget(WEB)
        await asyncio.sleep(UNUSED_SECONDS / 2)
        assert setting.table.interest == {str(DB)}
        await asyncio.sleep(UNUSED_SECONDS)
        assert setting.table.interest == set()
        setting.peers.set_pending(WEB, {DB})
        assert not setting.peers.are_programmed(WEB)
        assert setting.table.interest == set(), "the former rows are still about to go"
        setting.rows(removes=[POD])
        await turns()
        assert setting.table.interest == {str(DB)}
        setting.rows(POD, sequence=2)
        await turns()
        assert setting.peers.are_programmed(WEB)


@in_fake_time
async def test_removed_pod_ipcache_entry_lingers_briefly() -> None:
    setting = Setting()
    async with running(*setting.loops):
        setting.peers.set_pending(WEB, {DB})
        setting.rows(POD)
        await turns()
        setting.rows(removes=[POD], sequence=2)
        await turns()
        assert POD in setting.entries.pods
        await asyncio.sleep(2)
        assert POD not in setting.entries.pods


@in_fake_time
async def test_briefly_removed_pod_keeps_its_ipcache_entry() -> None:
    setting = Setting()
    async with running(*setting.loops):
        setting.peers.set_pending(WEB, {DB})
        setting.rows(POD)
        setting.rows(removes=[POD], sequence=2)
        await turns()
        setting.rows(POD, sequence=3)
        await asyncio.sleep(3)
        assert POD in setting.entries.pods
