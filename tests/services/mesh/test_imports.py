"""Tests mesh imports between real etcds while the remote one is partitioned, replaced and
restored.
"""

import asyncio
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from cilia.contracts.mesh import Reach
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.faults.link import Link, linked
from laboratory.programs.servers import Server, start_etcd
from laboratory.programs.services import Harness
from services.mesh.imports import dial, follower
from tests.unit.mesh.imports.exports import SMALL, backend, endpoint, gone, identity, keys_of, membership, node
from tests.unit.mesh.imports.rig import KEYS, Export, Home, open_home

LARGE = ("--max-txn-ops=1024", "--max-request-bytes=12000000")


@dataclass
class Pair:
    """Our cluster, and b, which is ready with the rows of SMALL."""

    home: Home
    export: Export
    server: Server
    link: Link
    directory: Path

    @property
    def lists(self) -> float:
        """Times that b's export was read whole."""
        return self.home.metric("lists_total")

    async def stop_pulse(self) -> None:
        """Have no further pulse written."""
        async with self.home.beating:
            self.home.pulsing.clear()

    async def cut(self) -> None:
        """End the follower's connection, and let no other through."""
        failures = self.home.metric("failures_total")
        self.link.cut()
        self.link.hang_up()
        await self.home.until(lambda: self.home.metric("failures_total") > failures)

    async def copy_data(self, backup: Path) -> None:
        """Copy the remote etcd's data, for which it is away."""
        await asyncio.to_thread(self.server.kill)
        shutil.copytree(self.directory / "etcd", backup)
        await self._start()

    async def _start(self) -> None:
        await asyncio.to_thread(self.server.start)
        await self.export.etcd.status()  # unlike a write it is tried again on a broken connection

    async def replace_data(self, data: Path | None) -> None:
        """Start the remote etcd on other data, or on none; its exporter is another."""
        await asyncio.to_thread(self.server.kill)
        shutil.rmtree(self.directory / "etcd")
        if data is not None:
            shutil.move(data, self.directory / "etcd")
        await self._start()
        self.export.etcd.begin_history(0)
        self.export = Export(self.export.etcd)

    async def advance(self, revision: int) -> int:
        """Write elsewhere until the remote etcd is beyond a revision."""
        while (reached := await self.export.etcd.put("elsewhere", b"")) <= revision:
            pass
        return reached

    async def mend_without_pulse(self) -> None:
        """Let the follower list, and see that nothing comes of it by itself."""
        before, lists = self.home.rows(), self.lists
        self.link.mend()
        await self.home.until(lambda: self.lists > lists)
        await asyncio.sleep(0.3)
        assert self.home.rows() == before


@pytest.fixture
async def pair(stage: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    monkeypatch.setattr(follower, "MAX_BACKOFF_SECONDS", 0.1)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(stage.kvstore.delete_prefix, KEYS.root)
        server = stack.enter_context(start_etcd(tmp_path, LARGE))
        config = EtcdConfig(endpoints=(server.address,), max_txn_ops=1024, max_request_bytes=12_000_000)
        export = Export(await stack.enter_async_context(connect_kvstore(config)))
        link = await stack.enter_async_context(linked(server))
        home = await stack.enter_async_context(open_home(stage.kvstore))
        await export.claim()
        await export.write(*SMALL)
        home.pulsing.add(export)
        await home.connect(membership(), link.address)
        await home.has(keys_of(*SMALL))
        yield Pair(home, export, server, link, tmp_path)


async def test_clustermesh_import_relists_after_partition_only_if_etcd_compacted(pair: Pair) -> None:
    """Rows deleted during a partition are removed, even at the revision of the compaction.

    They are removed only after the exporter's next pulse, and no valid row is removed with them.
    """
    home, export = pair.home, pair.export
    await pair.cut()
    await export.write(endpoint(6), endpoint(7), endpoint(8))
    await export.write(gone(endpoint(5)))
    pair.link.mend()
    await home.has(keys_of(node(), identity(), backend(), endpoint(6), endpoint(7), endpoint(8)))
    assert pair.lists == 1

    await pair.stop_pulse()
    await pair.cut()
    await export.write(gone(endpoint(6)), gone(endpoint(7)), gone(backend()))
    await export.etcd.compact((await export.etcd.range("nothing"))[1])
    await export.write(endpoint(9))
    await export.pulse()  # it is in the list, and so proves nothing
    await pair.mend_without_pulse()
    home.pulsing.add(export)
    await home.has(keys_of(node(), identity(), endpoint(8), endpoint(9)))
    assert len(home.vanished) == 4


@pytest.mark.parametrize("is_ahead", [False, True], ids=["behind", "ahead"])
async def test_replaced_remote_etcd_is_detected_and_relisted(pair: Pair, is_ahead: bool) -> None:
    """A replaced etcd is detected even if it has the same cluster ID and is still being filled."""
    await pair.stop_pulse()
    revision = await pair.advance(30)
    await pair.export.write(endpoint(6))
    await pair.home.has(keys_of(*SMALL, endpoint(6)))
    await pair.cut()
    await pair.replace_data(None)
    await pair.export.claim()
    await pair.export.write(node(), endpoint(7))
    await pair.advance(revision + 5 if is_ahead else 0)
    await pair.mend_without_pulse()
    await pair.export.write(identity(), endpoint(6))
    pair.home.pulsing.add(pair.export)
    await pair.home.has(keys_of(node(), identity(), endpoint(6), endpoint(7)))
    assert sorted(pair.home.vanished) == ["backends/b/shop/web/10.2.1.5", "endpoints/b/n1/5"]


@pytest.mark.parametrize("way", ["plain", "overtaken", "bumped"])
async def test_restored_remote_etcd_is_relisted_without_applying_stale_data(pair: Pair, way: str) -> None:
    """A restore is detected whether revisions went back, overtook ours, or were bumped.

    Bumped revisions are also compacted. In the last two cases etcd keeps its cluster ID.
    """
    home, backup = pair.home, pair.directory / "backup"
    await pair.stop_pulse()
    await (asyncio.to_thread(_back_up, pair.server, backup) if way == "plain" else pair.copy_data(backup))
    await pair.advance(30)
    await pair.export.write(identity(0, "k8s:app=db;"), endpoint(6), gone(backend()))
    home.pulsing.add(pair.export)
    await home.has(keys_of(node(), identity(), endpoint(5), endpoint(6)))
    await pair.stop_pulse()
    revision = await pair.advance(0)
    await pair.cut()
    await pair.replace_data(backup)
    reached = await pair.advance(0 if way == "plain" else revision + 5)
    if way == "bumped":
        await pair.export.etcd.compact(reached)
    await pair.export.pulse()
    written = len(home.revisions)
    await pair.mend_without_pulse()
    for row in (endpoint(7), identity(0, "k8s:app=db;"), endpoint(6), gone(backend())):
        await pair.export.write(row)
    home.pulsing.add(pair.export)
    await home.has(keys_of(node(), identity(), endpoint(5), endpoint(6), endpoint(7)))
    assert [key for keys in home.revisions[written:] for key in keys if "standings" not in key] == ["endpoints/b/n1/7"]


def _back_up(server: Server, data: Path) -> None:
    snapshot, peer = data.with_suffix(".db"), "http://127.0.0.1:2380"
    member = "--name=one", f"--initial-cluster=one={peer}", f"--initial-advertise-peer-urls={peer}"
    for words in (
        ("save", snapshot, f"--endpoints={server.address}"),
        ("restore", snapshot, "--data-dir", data, *member),
    ):
        subprocess.run(["etcdctl", "snapshot", *words], check=True, capture_output=True)


async def test_remote_etcd_transaction_is_imported_atomically_or_in_order_if_too_large(pair: Pair) -> None:
    """A remote transaction is not applied in part, even if the watch breaks in the middle of it."""
    home = pair.home
    few = [*(endpoint(number, on=2, of=1) for number in range(2, 100)), identity(1), node(2)]
    await pair.export.write(*few)
    await home.has(keys_of(*SMALL, *few))
    assert [len(keys) for keys in home.revisions if "nodes/b/n2" in keys] == [len(few)]

    many = [*(endpoint(number, on=3, of=2) for number in range(1, 501)), identity(2), node(3)]
    await pair.stop_pulse()
    written = len(home.revisions)
    pair.link.cut_after(10_000)
    await pair.export.write(*many)
    await asyncio.sleep(0.1)
    await pair.cut()
    assert home.rows().keys() == keys_of(*SMALL, *few)
    pair.link.mend()
    await home.has(keys_of(*SMALL, *few, *many))
    kinds = [key.partition("/")[0] for keys in home.revisions[written:] for key in keys if "standings" not in key]
    assert kinds[:3] == ["identities", "nodes", "endpoints"]
    assert pair.lists == 1


async def test_clustermesh_import_rejects_huge_values_in_etcd_watch_and_list(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each value has 10 MB, and together they exceed the size limit of one response."""
    home = pair.home
    await pair.stop_pulse()
    for number in (7, 8):
        await pair.export.write((f"nodes/n{number}", b"x" * 10_000_000))
    await home.until(lambda: home.metric("refused_rows") == 2)
    monkeypatch.setattr(dial, "MAX_MESSAGE_BYTES", 15_000_000)
    await home.resign()
    await pair.export.write(endpoint(6))
    home.lead()
    home.pulsing.add(pair.export)
    await home.has(keys_of(*SMALL, endpoint(6)))
    assert home.metric("refused_rows") == 2


async def test_frozen_remote_cluster_does_not_block_other_imports(pair: Pair, stage: Harness) -> None:
    """More remote clusters hang than the limit on concurrent lists allows."""
    home = pair.home
    await pair.stop_pulse()
    pair.server.freeze()
    for name in "defghijklm":
        await home.connect(membership(name), pair.server.address)
    other = Export(stage.kvstore, "c")
    try:
        await other.claim()
        home.pulsing.add(other)
        await home.connect(membership("c"), stage.etcd.address)
        await home.reaches(Reach.READY, "c")
        assert home.rows().keys() == keys_of(*SMALL)
        assert not any(home.metric("lists_total", name) for name in "defghijklm")
    finally:
        await pair.stop_pulse()
        await stage.kvstore.delete_prefix(other.keys.root)
