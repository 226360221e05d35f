"""Tests that archived flows store their pods' workloads in a form that older releases can read."""

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import EgressVerdict, FlowFilter, ObserveFlows, PeerFilter, PolicyMatch
from services.hubble.history.database import select
from services.hubble.history.flows.rows import CONTEXTS, OWNER_LABEL, PEERS
from tests.unit.hubble.history.archives import ALL, flow, in_memory, joined, pages

FLOWS = [
    flow(1, source_endpoint="shop/backup-29000000-x7k2p", source_owner="CronJob/backup"),
    flow(2, destination_endpoint="shop/web-https", destination_owner="Pod/web-https"),
    flow(3, source_endpoint="shop/web-1"),
    flow(4, source_labels=(f"{OWNER_LABEL}Job/not-an-owner",)),
]


def test_flow_archive_losslessly_deduplicates_metadata_across_workloads() -> None:
    egress = EgressVerdict("shop/web", PolicyMatch.L3_ONLY)
    flows = [
        replace(each, icmp_code=3, match=PolicyMatch.L3_L4, egress=egress, next_hop="pod", encrypted=True)
        for each in FLOWS
    ]
    with in_memory(flows) as sql:
        assert joined(pages(sql, ALL)) == flows
        assert len(select(sql, "id", CONTEXTS)) == 1
        assert {len(msgspec.json.decode(text)) for (text,) in select(sql, "json", PEERS)} == {4}


@pytest.mark.parametrize(("workload", "number"), [("shop/backup", 1), ("shop/web-https", 2), ("shop/web", 3)])
def test_flow_archive_workload_filter_matches_pod_owner_or_else_pod_name(workload: str, number: int) -> None:
    filters = (FlowFilter(either=PeerFilter(workloads=(workload,))),)
    with in_memory(FLOWS) as sql:
        assert joined(pages(sql, replace(ALL, wanted=ObserveFlows(filters)))) == [FLOWS[number - 1]]
        others = joined(pages(sql, replace(ALL, wanted=ObserveFlows(excluded=filters))))
    assert others == [each for each in FLOWS if each.sequence != number]
