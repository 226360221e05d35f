"""The client against a real etcd."""

import asyncio
import os
import signal
from contextlib import aclosing
from pathlib import Path

import pytest

from cilia.runtime.concurrency.deadline import DeadlineExceeded, use_deadline
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import (
    Compacted,
    Etcd,
    EtcdConfig,
    LeaseNotFound,
    Txn,
    TxnResult,
    absent,
    absent_prefix,
    connect_kvstore,
    created_at,
    delete,
    get,
    present,
    put,
    unchanged,
    value_is,
)
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.schema import message
from laboratory.programs.servers import Server, free_port, start_etcd
from laboratory.wait import wait_until
from tests.fakes.etcd import FakeEtcd


async def test_etcd_get_returns_written_value(etcd: Etcd) -> None:
    revision = await etcd.put("a/1", b"\x00one")
    record = await etcd.get("a/1")
    assert record is not None
    assert (record.value, record.mod_revision, record.lease) == (b"\x00one", revision, 0)
    assert await etcd.get("a/2") is None


async def test_paged_etcd_range_over_4_mb_is_read_at_one_revision(etcd: Etcd) -> None:
    wanted = {f"r/{number:05}": bytes(2_000) for number in range(3_000)}
    last = await etcd.put_many(wanted.items())
    await etcd.put("s/other", b"")
    records, revision = await etcd.range("r/", page=700)
    assert {record.key: record.value for record in records} == wanted
    assert revision == last + 1
    await etcd.put("r/late", b"")
    named, _ = await etcd.range("r/", revision=revision, keys_only=True)
    assert [(record.key, record.value) for record in named] == [(key, b"") for key in sorted(wanted)]
    records, _ = await etcd.range("r/", revision=revision)
    assert len(records) == len(wanted)


async def test_etcd_child_key_names_are_listed_without_full_scan(etcd: Etcd) -> None:
    fake = FakeEtcd()
    for name in ("n1", "n1-a", "n10", "n2", "n1.b"):
        for number in range(3):
            await etcd.put(f"c/{name}/{number}", b"")
            fake.set(f"c/{name}/{number}", b"")
    await etcd.put("d/n3/1", b"")
    assert await etcd.children("c/") == await fake.children("c/") == ["n1-a", "n1.b", "n1", "n10", "n2"]
    assert await etcd.children("c/", {"n1", "n1-a", "n15"}) == ["n1.b", "n10", "n2"]
    assert await etcd.children("e/") == []


async def test_etcd_transaction_runs_exactly_one_branch_atomically(etcd: Etcd) -> None:
    first = await etcd.txn(Txn((absent("t"),), (put("t", b"1"), put("u", b"1"))))
    assert first.succeeded
    second = await etcd.txn(Txn((absent("t"),), (put("u", b"2"),), (get("t"),)))
    assert not second.succeeded
    assert second.value("t") == b"1"
    assert (await etcd.txn(Txn((value_is("t", b"1"), unchanged("u", first.revision)), (delete("t"),)))).succeeded
    assert await etcd.get("t") is None


async def test_etcd_transaction_can_require_that_prefix_has_no_keys(etcd: Etcd) -> None:
    assert (await etcd.txn(Txn((absent_prefix("refs/1/"),), (put("x", b""),)))).succeeded
    await etcd.put("refs/1/a", b"")
    assert not (await etcd.txn(Txn((absent_prefix("refs/1/"),), (put("x", b""),)))).succeeded


async def test_concurrent_etcd_transactions_on_one_key_have_one_winner(etcd: Etcd) -> None:
    attempts = [etcd.txn(Txn((absent("won"),), (put("won", str(number).encode()),))) for number in range(50)]
    results = await asyncio.gather(*attempts)
    assert sum(result.succeeded for result in results) == 1


async def test_etcd_transactions_with_write_skew_are_not_batched(etcd: Etcd) -> None:
    """Write skew: each creates what the other demands to be absent; one after the other, only one
    can succeed.
    """
    for number in range(20):
        left, right = f"l{number}", f"r{number}"
        results = await asyncio.gather(
            etcd.put(f"busy{number}", b""),
            etcd.txn(Txn((absent(right),), (put(left, b""),))),
            etcd.txn(Txn((absent(left),), (put(right, b""),))),
        )
        assert [result.succeeded for result in results[1:]] == [True, False]


async def test_etcd_transactions_sharing_key_are_batched_with_individual_results(etcd: Etcd) -> None:
    """Endpoints of one identity: each compares the identity and its node, and deletes one mark."""
    node = await etcd.put("node", b"")
    before = await etcd.put("identity", b"300")
    results = await asyncio.gather(*(use(etcd, f"use/{number}", node) for number in range(100)), use(etcd, "late", 1))
    assert [result.succeeded for result in results] == [True] * 100 + [False]
    assert len({result.revision for result in results[:100]}) <= 4
    assert len((await etcd.range("use/"))[0]) == 100
    assert results[-1].records[0].create_revision == node < before


async def use(etcd: Etcd, key: str, incarnation: int) -> TxnResult:
    conditions = (value_is("identity", b"300"), created_at("node", incarnation), present("node"))
    return await etcd.txn(Txn(conditions, (put(key, b""), delete("mark")), (get("node"),)))


async def test_error_in_etcd_batch_fails_only_offending_transaction(etcd: Etcd) -> None:
    outcomes = await asyncio.gather(
        *(etcd.put(f"k{number}", b"v", lease=12345 if number == 7 else 0) for number in range(20)),
        return_exceptions=True,
    )
    assert isinstance(outcomes[7], LeaseNotFound)
    assert all(isinstance(outcome, int) for number, outcome in enumerate(outcomes) if number != 7)


async def test_etcd_write_burst_over_transaction_limit_is_batched_into_few_requests(etcd: Etcd) -> None:
    """etcd charges nested transactions for their number and their longest list: 128 of one
    operation are too many.
    """
    for burst, operations in ((300, 1), (126, 3)):
        before = await etcd.put("before", b"")
        creations = []
        for number in range(burst):
            keys = [f"burst/{operations}/{number}/{part}" for part in range(operations)]
            creations.append(etcd.txn(Txn((absent(keys[0]),), [put(key, b"") for key in keys])))
        results = await asyncio.gather(*creations)
        assert all(result.succeeded for result in results)
        revisions = {result.revision for result in results}
        assert max(revisions) - before == len(revisions) <= burst / 60


async def test_large_values_are_batched_within_etcd_size_limit(etcd: Etcd) -> None:
    await etcd.put_many((f"large/{number}", bytes(20_000)) for number in range(300))
    await asyncio.gather(*(etcd.put(f"large/more/{number}", bytes(50_000)) for number in range(60)))
    records, _ = await etcd.range("large/")
    assert len(records) == 360


async def test_unrenewed_etcd_lease_expires_with_its_keys(etcd: Etcd) -> None:
    lease = await etcd.grant(1)
    await etcd.put("fleeting", b"", lease)
    async with asyncio.timeout(60), aclosing(etcd.watch("fleeting", 1)) as batches:
        async for batch in batches:
            if any(event.removed for event in batch.events):
                break
    with pytest.raises(LeaseNotFound):
        await etcd.put("fleeting", b"", lease)


async def test_revoking_etcd_lease_deletes_its_keys(etcd: Etcd) -> None:
    lease = await etcd.grant(60)
    await etcd.put("leased", b"", lease)
    assert await etcd.keep_alive(lease) == 60
    assert 0 < await etcd.time_to_live(lease) <= 60
    await etcd.revoke(lease)
    await etcd.revoke(lease)
    assert await etcd.get("leased") is None
    assert await etcd.time_to_live(lease) == -1
    with pytest.raises(LeaseNotFound):
        await etcd.keep_alive(lease)


async def test_etcd_compaction_error_names_revision(etcd: Etcd) -> None:
    for _ in range(5):
        last = await etcd.put("c", b"")
    await etcd.compact(last)
    await etcd.compact(last)
    with pytest.raises(Compacted, match="revision 2"):
        await etcd.range("c", revision=2)
    with pytest.raises(Compacted, match=f"the oldest available revision is {last}"):
        await anext(etcd.watch("c", 2))


async def test_unreachable_etcd_is_named_in_timeout_error() -> None:
    port = free_port()
    config = EtcdConfig(endpoints=(f"127.0.0.1:{port}",), timeout_seconds=0.3)
    with pytest.raises(Unavailable, match=f"etcd at 127.0.0.1:{port} is unavailable: .*0.3 s .*refused"):
        async with connect_kvstore(config):
            pass


async def test_etcd_client_waits_for_server_that_starts_late(server: Server) -> None:
    server.kill()

    async def connect() -> int:
        config = EtcdConfig(endpoints=(server.address,), timeout_seconds=0.3)
        async with connect_kvstore(config, timeout_seconds=60) as etcd:
            return await etcd.put("a", b"")

    connecting = asyncio.create_task(connect())
    await asyncio.sleep(1)
    assert not connecting.done()
    await asyncio.to_thread(server.start)
    assert await connecting > 0


async def test_client_skips_dead_etcd_endpoint(server: Server) -> None:
    config = EtcdConfig(endpoints=(f"127.0.0.1:{free_port()}", server.address))
    async with connect_kvstore(config) as etcd:
        assert await etcd.put("a", b"") > 0


async def test_simultaneous_etcd_timeouts_do_not_fail_over_back_to_hung_endpoint(server, tmp_path):
    (tmp_path / "other").mkdir()
    with start_etcd(tmp_path / "other") as other:
        channel = Channel(EtcdConfig(endpoints=(server.address, other.address), timeout_seconds=2))

        def status():
            return channel.call("Maintenance/Status", message("StatusRequest")(), "StatusResponse", idempotent=True)

        first = await status()
        os.kill(server.pid, signal.SIGSTOP)
        try:
            await wait_until(lambda: is_stopped(server.pid))
            failures = await asyncio.gather(status(), status(), return_exceptions=True)
            assert [type(each) for each in failures] == [Unavailable] * 2
            assert (await status()).header.member_id != first.header.member_id
        finally:
            os.kill(server.pid, signal.SIGCONT)
            await channel.close()


async def test_commit_on_closed_etcd_client_fails_immediately(server: Server) -> None:
    async with connect_kvstore(EtcdConfig(endpoints=(server.address,))) as etcd:
        await etcd.put("a", b"")
    with pytest.raises(Unavailable, match="connection is closed"):
        await etcd.put("a", b"")


def is_stopped(pid: int) -> bool:
    """Tell whether all threads of a process have stopped."""
    states = (thread.joinpath("stat").read_text() for thread in Path(f"/proc/{pid}/task").iterdir())
    return all(state.rpartition(")")[2].split()[0] == "T" for state in states)


async def test_queued_write_is_dropped_after_deadline_when_etcd_hangs(server: Server) -> None:
    async with connect_kvstore(EtcdConfig(endpoints=(server.address,), timeout_seconds=30)) as etcd:
        os.kill(server.pid, signal.SIGSTOP)
        try:
            await wait_until(lambda: is_stopped(server.pid))
            sent = asyncio.create_task(etcd.put("sent", b""))
            await asyncio.sleep(0.1)
            with use_deadline(asyncio.get_running_loop().time() + 0.2):
                late = asyncio.create_task(etcd.put("late", b""))
            await asyncio.sleep(0.5)
        finally:
            os.kill(server.pid, signal.SIGCONT)
        with pytest.raises(DeadlineExceeded):
            await late
        await sent
        assert await etcd.get("late") is None
