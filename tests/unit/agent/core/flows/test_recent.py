"""Tests the bounded buffer of recent flows, which is read newest first in pages that fit NATS
messages.
"""

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import FlowFilter, ObserveFlows, PeerFilter, RecallFlows
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.errors import Refused
from services.agent.core.flows.recent import RecentFlows
from tests.unit.cli.commands.samples import DROP

ALL = ObserveFlows()


def ring(limit: int, seen: int) -> RecentFlows:
    recent = RecentFlows(limit)
    for number in range(1, seen + 1):
        recent.add([replace(DROP, time_ns=number)])
    return recent


async def test_recent_flows_query_returns_latest_flows_in_requested_range() -> None:
    found = await run_sliced(ring(6, 10).query_flows(RecallFlows(ALL, 2, until_ns=8)))
    assert ([flow.time_ns for flow in found.flows], found.since_ns) == ([8, 7], 5)
    found = await run_sliced(ring(60, 10).query_flows(RecallFlows(ALL, 5, since_ns=9)))
    assert ([flow.time_ns for flow in found.flows], found.next, found.since_ns) == ([10, 9], 0, 0)


async def test_recent_flows_pagination_is_consistent_while_flows_arrive() -> None:
    recent = ring(4096, 3000)
    pages = [await run_sliced(recent.query_flows(RecallFlows(ALL, 9999)))]
    while pages[-1].next:
        recent.add([DROP])
        pages.append(await run_sliced(recent.query_flows(RecallFlows(ALL, 9999, before=pages[-1].next))))
    assert len(pages) > 1
    assert [flow.time_ns for page in pages for flow in page.flows] == [*range(3000, 0, -1)]


async def test_invalid_flow_filter_is_rejected() -> None:
    wanted = ObserveFlows((FlowFilter(PeerFilter(labels=("=",))),))
    with pytest.raises(Refused, match="is not a valid selector"):
        await run_sliced(ring(1, 1).query_flows(RecallFlows(wanted, 1)))


def test_flow_buffer_status_has_rate_of_last_minute_and_namespaces_of_last_hour() -> None:
    now = 0.0
    recent = RecentFlows(5, lambda: now)
    for now, pod in ((1.0, "old/a"), (3000.0, "earlier/a"), (3700.0, "new/a")):  # noqa: B007
        recent.add([replace(DROP, source_endpoint=pod, destination_endpoint="")] * 120)
    status = recent.status("1")
    assert (status.per_second, status.namespaces, status.ring.overwritten) == (2, ("earlier", "new"), 355)


def test_flow_buffer_status_omits_namespaces_of_remote_clusters() -> None:
    recent, labels = RecentFlows(5, lambda: 0.0), ("k8s:io.cilium.k8s.policy.cluster=b",)
    recent.add([replace(DROP, source_endpoint="theirs/a", source_labels=labels, destination_endpoint="ours/a")])
    assert recent.status("1").namespaces == ("ours",)
