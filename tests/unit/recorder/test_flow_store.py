"""Tests that recorded flows are written to etcd in chunks, compacted, and read back completely."""

from base64 import b64encode
from contextlib import suppress
from itertools import count
from random import Random

import msgspec
import pytest

from cilia.contracts.flows import RecordedFlow, RecordedPeer
from cilia.contracts.keys import Keys, RecordSummary
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import Unavailable
from services.recorder.flow_store import CHUNK_FLOWS, SPARE_CHUNKS, FlowStore
from services.recorder.flow_table import FlowTable, key_of
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.recorder.test_flow_table import seen

KEYS = Keys("test")


def store(etcd: FakeEtcd, start: int = 1000) -> FlowStore:
    return FlowStore(etcd, KEYS, clock_ns=count(start).__next__)


def pieces(etcd: FakeEtcd) -> list[str]:
    return [key for key in etcd.keys(KEYS.flows) if key != KEYS.flow_summary]


async def loaded(etcd: FakeEtcd, limit: int = 100_000) -> FlowTable:
    return await store(etcd, 10_000_000).load(limit)


@in_fake_time
async def test_empty_flow_store_uses_current_time_as_recording_start() -> None:
    table = await store(FakeEtcd()).load(100)
    assert (table.since_ns, table.rows, table.evicted) == (1000, {}, 0)


@in_fake_time
async def test_recorded_flows_and_summary_round_trip_through_etcd() -> None:
    etcd, table = FakeEtcd(), FlowTable(100, since_ns=7)
    table.evicted = 3
    for port in range(5):
        table.add(seen(port))
    await store(etcd).write(table, counts=False)
    assert table.new == set()
    again = await loaded(etcd)
    assert (again.rows, again.since_ns, again.evicted) == (table.rows, 7, 3)
    assert msgspec.json.decode(etcd.value(KEYS.flow_summary) or b"") == {"since_ns": 7, "evicted": 3}


@in_fake_time
async def test_flow_store_reloads_latest_flushed_flow_counts() -> None:
    etcd, table, some = FakeEtcd(), FlowTable(100, since_ns=7), store(FakeEtcd())
    some = store(etcd)
    table.add(seen(80, count=1))
    await some.write(table, counts=False)
    table.add(seen(80, count=5))
    await some.write(table, counts=False)
    assert (len(pieces(etcd)), len(table.grown)) == (1, 1)
    await some.write(table, counts=True)
    assert (len(pieces(etcd)), len(table.grown)) == (2, 0)
    assert [flow.count for flow in (await loaded(etcd)).rows.values()] == [6]


@in_fake_time
async def test_flow_count_increased_during_etcd_write_is_saved_by_next_write() -> None:
    etcd, table = FakeEtcd(), FlowTable(100, since_ns=7)
    some = store(etcd)
    table.add(seen(80, count=1))
    etcd.before_txn = [lambda: table.add(seen(80, count=5))]
    await some.write(table, counts=False)
    etcd.before_txn = [lambda: table.add(seen(80, count=10))]
    await some.write(table, counts=True)
    await some.write(table, counts=True)
    assert [flow.count for flow in (await loaded(etcd)).rows.values()] == [16]
    assert (table.new, table.grown) == (set(), set())


@in_fake_time
async def test_flows_stored_by_new_leader_override_older_ones_despite_its_slow_clock() -> None:
    etcd, table = FakeEtcd(), FlowTable(100, since_ns=7)
    table.add(seen(80, count=1))
    await store(etcd, 1_000_000).write(table, counts=True)
    behind = store(etcd, 5)
    table = await behind.load(100)
    for _ in range(3):
        table.add(seen(80, count=1))
        await behind.write(table, counts=True)
    assert [flow.count for flow in (await loaded(etcd)).rows.values()] == [4]


@in_fake_time
async def test_unchanged_recorded_flows_cause_no_etcd_write() -> None:
    etcd, table = FakeEtcd(), FlowTable(100, since_ns=7)
    some = store(etcd)
    table.add(seen(80))
    await some.write(table, counts=True)
    at = etcd.revision
    for counts in (False, True):
        await some.write(table, counts=counts)
    assert etcd.revision == at


@in_fake_time
async def test_flow_store_splits_many_flows_across_etcd_values() -> None:
    etcd, table = FakeEtcd(), FlowTable(100_000, since_ns=7)
    run_sync(table.restore([seen(port) for port in range(CHUNK_FLOWS + 10)]))
    table.new.update(table.rows)
    await store(etcd).write(table, counts=False)
    assert len(pieces(etcd)) == 2
    assert (await loaded(etcd)).rows == table.rows


@in_fake_time
async def test_flow_store_compacts_its_etcd_values_when_there_are_too_many() -> None:
    etcd, table = FakeEtcd(), FlowTable(100_000, since_ns=7)
    some = store(etcd)
    for port in range(3 * SPARE_CHUNKS):
        table.add(seen(port))
        await some.write(table, counts=False)
        assert len(pieces(etcd)) <= SPARE_CHUNKS + 1
    assert (await loaded(etcd)).rows == table.rows


@in_fake_time
async def test_recorded_flows_stay_pending_after_failed_etcd_write() -> None:
    etcd, table = FakeEtcd(), FlowTable(100, since_ns=7)
    table.add(seen(80))
    table.add(seen(80, count=4))
    etcd.failures = [Unavailable("etcd", "gone")]
    with pytest.raises(Unavailable):
        await store(etcd).write(table, counts=True)
    assert table.new == table.grown == {key_of(seen(80))}


@in_fake_time
async def test_interrupted_flow_store_compaction_loses_no_flows() -> None:
    for failing in range(4):
        etcd, table = FakeEtcd(), FlowTable(100_000, since_ns=7)
        some = store(etcd)
        for port in range(SPARE_CHUNKS):
            table.add(seen(port))
            await some.write(table, counts=False)
        table.add(seen(60_000))
        etcd.failures = [None] * failing + [Unavailable("etcd", "gone")]
        with suppress(Unavailable):
            await some.write(table, counts=False)
        etcd.failures = []
        await some.write(table, counts=False)
        for port in range(100, 100 + 2 * SPARE_CHUNKS):
            table.add(seen(port))
            await some.write(table, counts=False)
        assert (await loaded(etcd)).rows == table.rows
        assert len(pieces(etcd)) <= SPARE_CHUNKS + 3


@in_fake_time
async def test_flow_store_loaded_with_smaller_capacity_evicts_oldest_flows() -> None:
    etcd, table = FakeEtcd(), FlowTable(1000, since_ns=7)
    for port in range(100):
        table.add(seen(port, last_ns=1000 + port))
    await store(etcd).write(table, counts=False)
    small = await loaded(etcd, 50)
    assert len(small.rows) <= 50
    assert small.evicted == 100 - len(small.rows)
    assert max(flow.port for flow in small.rows.values()) == 99


@in_fake_time
async def test_flow_store_ignores_unrelated_etcd_keys() -> None:
    etcd = FakeEtcd()
    etcd.set(KEYS.flows + "book", b"{}")
    etcd.set(KEYS.flow_summary, msgspec.json.encode(RecordSummary(5)))
    table = await loaded(etcd)
    assert (table.rows, table.since_ns) == ({}, 5)


def test_recorded_flow_key_ignores_count_and_time() -> None:
    flow: RecordedFlow = seen(80)
    assert key_of(flow) == key_of(seen(80, count=9, last_ns=99))
    assert key_of(flow) != key_of(seen(81))


@in_fake_time
async def test_flow_store_skips_corrupt_etcd_value() -> None:
    etcd, table = FakeEtcd(), FlowTable(100, since_ns=7)
    for port in range(2):
        table.add(seen(port))
        await store(etcd, 1000 + 100 * port).write(table, counts=False)
    etcd.set(pieces(etcd)[0], b"no piece")
    etcd.set(KEYS.flow_summary, b"[")
    assert [flow.port for flow in (await loaded(etcd)).rows.values()] == [1]


@in_fake_time
async def test_stored_flows_with_long_labels_fit_etcd_size_limit() -> None:
    etcd, table, random = FakeEtcd(), FlowTable(CHUNK_FLOWS, since_ns=7), Random(1)
    for port in range(CHUNK_FLOWS):
        source = RecordedPeer((f"k8s:a={b64encode(random.randbytes(1000)).decode()}",))
        table.add(msgspec.structs.replace(seen(port), source=source))
    await store(etcd).write(table, counts=False)
    assert (await loaded(etcd)).rows == table.rows
