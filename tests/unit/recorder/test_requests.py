"""Tests how the recorder stores the HTTP requests that agents summarise."""

import re

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import HttpDetails
from cilia.contracts.flows import ListFlows
from cilia.contracts.http_requests import RequestSummary
from cilia.kernel.datapath.clock import UnixClock
from cilia.model.http import quota
from cilia.runtime.concurrency.time_slice import run_sync
from services.agent.core.flows.export import FlowExport
from services.agent.core.flows.naming import event_to_flow
from services.recorder.flow_store import read_flows
from services.recorder.flow_table import to_recorded_flow
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.agent.core.flows.test_aggregation import distinct, take, told
from tests.unit.agent.core.flows.test_naming import NAMES, event
from tests.unit.recorder.test_dns import table_of
from tests.unit.recorder.test_flow_store import loaded, pieces, store
from tests.unit.recorder.test_flow_table import seen

FLOW = event_to_flow(event(), "node1", UnixClock(1000), NAMES)
BEFORE_LAST = quota.PATHS + quota.MAX_PATTERNS + quota.MAX_PREFIXES


def add(flows, **fields):
    flows.add_request(event(), replace(FLOW, http=HttpDetails(**{"method": "GET", "path": "/", **fields})), 2)


@pytest.mark.parametrize(
    ("field", "form", "rows", "last"),
    [
        ("path", "/users/{}/cart", quota.MAX_IDS, "GET /users/[0-9]+/cart"),
        ("path", "/css/f{}.css", quota.MAX_SIBLINGS, "GET /css/[^/?]*"),
        ("path", "/users/u{}/cart", quota.PATHS + quota.MAX_PATTERNS, "GET /users/.*"),
        ("path", "/d{}/x", BEFORE_LAST, "GET .*"),
        ("path", "/" + "a" * 200 + "{}", 0, "GET /" + "a" * 159 + ".*"),
        ("method", "M{}", BEFORE_LAST, "? .*"),
        ("server_name", "n{}.a.test", quota.SERVER_NAMES, "GET /, TLS to *.a.test"),
        ("server_name", "*.n{}.test", 0, "GET /, TLS to ?"),
    ],
)
def test_flow_recorder_counts_http_requests_beyond_storage_limit_across_failover(field, form, rows, last):
    table = table_of()
    for first in (0, 400):
        flows, before, table = distinct(1000), table, table_of()
        run_sync(table.restore(before.rows.values()))
        for number in range(first, first + 400):
            add(flows, **{field: form.format(number)})
        reported = told(flows)
        assert (len(reported), str(reported[-1].request)) == (rows + 1, last)
        for each in reported:
            assert re.fullmatch(each.request.path_pattern or ".*", each.request.path)
            table.add(to_recorded_flow(each, lambda _: ("k8s:app=a",)))
    assert (len(table.rows), sum(each.count for each in table.rows.values())) == (rows + 1, 1600)


def test_http_requests_are_recorded_separately_from_flows_without_credentials():
    flows = distinct(3)
    take(flows, event())
    for path in ("/a", "/b", "/c"):
        add(flows, path=path, query="marker", host="marker", headers=(("cookie", "marker"),))
    batch = FlowExport(None, "node1", flows).next_batch()
    assert (len(batch.flows), [each.request.path for each in batch.requests]) == (1, ["/b", "/c"])
    assert "marker" not in repr(batch)


@in_fake_time
async def test_recorded_http_requests_are_hidden_from_readers_of_older_releases():
    etcd, request = FakeEtcd(), replace(seen(80), request=RequestSummary("GET", "/a"))
    await store(etcd).write(table_of(seen(80), request), counts=False)
    assert [read_flows(etcd.value(key)) for key in pieces(etcd) if not key.endswith("-http")] == [(seen(80),)]
    table = await loaded(etcd)
    assert run_sync(table.page(ListFlows(with_queries=True))).flows == (seen(80),)
    assert {*run_sync(table.page(ListFlows(with_requests=True))).flows} == {seen(80), request}
