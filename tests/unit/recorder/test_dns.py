"""Tests how the recorder stores and limits DNS names and queries."""

import msgspec
from msgspec.structs import replace

from cilia.contracts.flows import ListFlows, RecordedFlow, RecordedPeer
from cilia.model.dns.quota import MAX_ADDRESSES, MAX_NAMES
from cilia.runtime.concurrency.time_slice import run_sync
from services.recorder.flow_store import read_flows
from services.recorder.flow_table import PAGE_BYTES, FlowTable
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.recorder.test_flow_store import loaded, pieces, store
from tests.unit.recorder.test_flow_table import seen


def to_name(name: str, host: int = 1) -> RecordedFlow:
    return replace(seen(443), destination=RecordedPeer(("reserved:world",), address=f"2001:db8::{host}", names=(name,)))


def table_of(*flows: RecordedFlow) -> FlowTable:
    table = FlowTable(10_000, since_ns=0)
    for flow in flows:
        table.add(flow)
    return table


def test_recorded_addresses_per_dns_name_stay_bounded_after_failover() -> None:
    table = table_of()
    run_sync(table.restore(table_of(*(to_name("store.test", host) for host in range(3000))).rows.values()))
    table.add(to_name("store.test", 3000))
    assert (len(table.rows), sum(flow.count for flow in table.rows.values())) == (MAX_ADDRESSES + 1, 3001)


def test_flow_recorder_limits_number_of_dns_names_per_source() -> None:
    names = [f"n{number}.test" for number in range(2 * MAX_NAMES)]
    other = replace(seen(53), source=RecordedPeer(workload="lab/other"), query="new.test")
    table = table_of(*map(to_name, names), *(replace(seen(53), query=name) for name in names), other)
    assert len(table.rows) == 2 * (MAX_NAMES + 1) + 1
    assert {"*", "new.test"} <= {flow.query for flow in table.rows.values()}


def test_page_of_recorded_flows_with_long_dns_names_fits_one_nats_message() -> None:
    table = table_of(*(replace(to_name("n" * 900), port=port) for port in range(1000)))
    first = run_sync(table.page(ListFlows(limit=1000)))
    assert len(msgspec.json.encode(first)) <= PAGE_BYTES
    assert len({*first.flows, *run_sync(table.page(ListFlows(first.next, 1000))).flows}) == 1000


@in_fake_time
async def test_recorded_dns_queries_are_hidden_from_readers_of_older_releases() -> None:
    etcd, query = FakeEtcd(), replace(seen(53), query="a.test", is_nxdomain=True)
    await store(etcd).write(table_of(seen(53), query), counts=False)
    assert [read_flows(etcd.value(key)) for key in pieces(etcd) if not key.endswith("-dns")] == [(seen(53),)]
    table = await loaded(etcd)
    assert run_sync(table.page(ListFlows())).flows == (seen(53),)
    assert {*run_sync(table.page(ListFlows(with_queries=True))).flows} == {seen(53), query}
