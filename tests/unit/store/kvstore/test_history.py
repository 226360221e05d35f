"""Tests that the client detects an etcd restore immediately, and that its revisions keep
increasing.
"""

import shutil
from contextlib import aclosing
from pathlib import Path

import pytest

from cilia.contracts.ids import history_of
from cilia.store.kvstore import (
    Etcd,
    Restored,
    Txn,
    absent,
    connect_kvstore,
    created_at,
    delete,
    get,
    put,
    unchanged,
    unchanged_prefix,
)
from cilia.store.kvstore.config import EtcdConfig
from laboratory.programs.servers import Server


async def test_client_rejects_calls_after_detecting_etcd_restore(server: Server, tmp_path: Path) -> None:
    async with connect_kvstore(EtcdConfig(endpoints=(server.address,))) as etcd:
        await etcd.put("a", b"1")
        server.kill()
        shutil.copytree(tmp_path / "etcd", tmp_path / "backup")
        server.start()
        for _ in range(3):
            known = await etcd.put("b", b"1")
        server.kill()
        shutil.rmtree(tmp_path / "etcd")
        shutil.copytree(tmp_path / "backup", tmp_path / "etcd")
        server.start()
        with pytest.raises(Restored):
            await etcd.get("a")
        with pytest.raises(Restored):
            await etcd.put("c", b"1")
        etcd.begin_history(1)
        assert await etcd.get("c") is None, "it was not sent"
        assert await etcd.put("c", b"1") > known


async def test_etcd_revisions_after_restore_are_consistent_across_calls(etcd: Etcd) -> None:
    before = await etcd.put("h/1", b"x")
    etcd.begin_history(2)
    written = await etcd.put("h/1", b"y")
    assert history_of(written) == 2
    record = await etcd.get("h/1")
    assert record is not None
    assert (record.mod_revision, history_of(record.create_revision)) == (written, 2)
    records, revision = await etcd.range("h/", revision=written)
    assert (records, revision) == ([record], written)
    holds = (unchanged("h/1", written), created_at("h/1", record.create_revision), unchanged_prefix("h/", written))
    assert (await etcd.txn(Txn((*holds, absent("h/2")), (), (get("h/1"),)))).succeeded
    for of_before in (unchanged("h/1", before), created_at("h/1", before), unchanged_prefix("h/", before)):
        assert not (await etcd.txn(Txn((of_before,), ()))).succeeded
    removed = (await etcd.txn(Txn((), (delete("h/1"), put("h/2", b""))))).revision
    async with aclosing(etcd.watch("h/", written + 1)) as batches:
        batch = await anext(batches)
    assert {(event.key, event.revision) for event in batch.events} == {("h/1", removed), ("h/2", removed)}
