"""Calls as the ``hubble`` client (1.19) makes them, for each of its commands."""

import asyncio
from contextlib import aclosing
from typing import Any

import grpc
import pytest
from msgspec.structs import replace

from cilia.contracts.agent_events import AgentEventKind
from laboratory.hubble_client import HubbleClient
from tests.unit.flows.relay.nodes import Nodes
from tests.unit.hubble.api.samples import see_samples
from tests.unit.hubble.api.test_filters import letters

DEFAULT_MASK = """time verdict ethernet IP l4 source.identity source.namespace source.pod_name destination.identity
    destination.namespace destination.pod_name Type node_name l7 event_type source_service destination_service is_reply
    Summary ip_trace_id"""
SECOND = "2023-11-14T22:13:20.00000000"


async def test_hubble_observer_health_check_reports_serving(nodes: Nodes, client: HubbleClient) -> None:
    assert await client.ask("Check", service="hubble.server.Observer") == [{"status": "SERVING"}]
    async with aclosing(client.stream("Watch")) as health:
        assert await anext(health) == {"status": "SERVING"}
        nodes.bus.disconnect()
        assert await anext(health) == {"status": "NOT_SERVING"}
    with pytest.raises(grpc.aio.AioRpcError, match="NOT_FOUND"):
        await client.ask("Check", service="other")


async def test_hubble_field_mask_accepts_mixed_case_and_unknown_paths(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    first, *_ = await client.flows(number=20, mask=[*DEFAULT_MASK.split(), "of_a_later_release", "proxy_port"])
    assert " ".join(sorted(first)) == "IP Summary Type destination event_type is_reply l4 node_name source time verdict"
    assert first["source"] == {"identity": 300, "namespace": "shop", "pod_name": "web-1"}
    assert first["is_reply"] is False, "without it the arrow is <>"


async def test_default_field_mask_of_hubble_1_19_returns_verdict_fields(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    first, *_ = await client.flows(number=20, mask=DEFAULT_MASK.split())
    assert (first["traffic_direction"], first["egress_allowed_by"][0]["name"]) == ("EGRESS", "out")


async def test_hubble_field_mask_does_not_affect_flow_selection_or_order(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    wanted = [{"source_pod": ["shop/"], "node_name": ["node*"]}]
    whole = await client.flows(whitelist=wanted)
    assert letters(whole) == "aAtDde"
    assert await client.flows(whitelist=wanted, mask=[]) == whole
    for path in ("verdict", "l4", "uuid"):
        assert await client.flows(whitelist=wanted, mask=[path]) == [{path: flow[path]} for flow in whole]
    assert (await client.flows(mask=["l4.TCP.source_port"]))[3:5] == [{"l4": {"TCP": {"source_port": 80}}}, {}]


async def test_hubble_get_flows_honours_count_filters_and_time_range(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    either = [{f"{side}_pod": ["default/db"], f"{side}_port": ["80"]} for side in ("source", "destination")]
    assert letters(await client.flows(number=20, whitelist=either)) == "aAtr"
    assert letters(await client.flows(number=3)) == "Pex"
    assert letters(await client.flows(number=5, first=True)) == "aAtrD"
    assert letters(await client.flows(number=2**64 - 1)) == "aAtrDdpPex"
    assert letters(await client.flows(since=f"{SECOND}3Z", until=f"{SECOND}5Z")) == "rDdpP"
    assert letters(await client.flows(since="0001-01-01T00:00:00Z", until="9999-01-01T00:00:00Z")) == "aAtrDdpPex"


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"mask": ["verdict", "ethernet.sorce"]}, "'ethernet.sorce'; did you mean source?"),
        ({"mask": ["verdict", "source.id"]}, "did you mean ID?"),
        ({"mask": ["nonsense"]}, "no field 'nonsense'"),
        ({"mask": ["source.workloads.name"]}, "subfield of a list"),
        ({"first": True, "follow": True}, "first: cannot be combined with follow"),
        ({"since": f"{SECOND}3Z", "until": f"{SECOND}2Z"}, "until: is before since"),
        ({"whitelist": [{}] * 65}, "65 filters exceed the limit of 64"),
    ],
)
async def test_invalid_hubble_api_request_returns_invalid_argument(
    client: HubbleClient, fields: dict[str, Any], said: str
) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match="INVALID_ARGUMENT") as raised:
        await client.flows(**fields)
    assert said in raised.value.details()


async def test_overwritten_or_malformed_flows_are_reported_as_lost_events(nodes: Nodes, client: HubbleClient) -> None:
    nodes[0].see(130)
    nodes[1].see(source_port=-1)
    assert [each["lost_events"] for each in await client.ask("GetFlows") if "flow" not in each] == [
        {"source": "OBSERVER_EVENTS_QUEUE", "num_events_lost": "1"},
        {"source": "HUBBLE_RING_BUFFER", "num_events_lost": "30"},
    ]


async def test_hubble_api_lists_nodes_and_namespaces(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    (listed,), (named,) = await client.ask("GetNodes"), await client.ask("GetNamespaces")
    assert listed["nodes"][1].pop("uptime_ns")
    assert listed["nodes"][1] == {
        "name": "east/node2",
        "version": "cilia v1.2.3",
        "address": "192.0.2.2",
        "state": "NODE_CONNECTED",
        "tls": {"enabled": True},
        "num_flows": "3",
        "max_flows": "100",
        "seen_flows": "3",
    }
    assert named["namespaces"] == [{"cluster": "east", "namespace": name} for name in ("default", "shop")]


async def test_hubble_peer_watch_reports_added_and_deleted_nodes(nodes: Nodes, client: HubbleClient) -> None:
    async with aclosing(client.stream("Notify")) as changes:
        assert [(await anext(changes))["type"] for _ in nodes] == ["PEER_ADDED"] * 3
        nodes.rows[nodes[0].name] = replace(nodes.rows.pop(nodes[1].name), name=nodes[0].name)
        assert await anext(changes) == {"name": "east/node1", "address": "192.0.2.2", "type": "PEER_UPDATED"}
        assert await anext(changes) == {"name": "east/node2", "address": "192.0.2.2", "type": "PEER_DELETED"}


async def test_hubble_api_streams_agent_events(nodes: Nodes, client: HubbleClient) -> None:
    for kind in AgentEventKind:
        nodes[1].events.log.add(kind, "shop/web", number=7, labels=("a",))
    events = [each["agent_event"] for each in await client.ask("GetAgentEvents", number=len(AgentEventKind))]
    labels = ["a", "k8s:io.cilium.k8s.policy.cluster=east"]
    endpoint = {"id": "7", "labels": labels, "pod_name": "web", "namespace": "shop"}
    assert events[1:6] == [
        {"type": "ENDPOINT_CREATED", "endpoint_update": endpoint},
        {"type": "ENDPOINT_REGENERATE_SUCCESS", "endpoint_regenerate": {"id": "7", "labels": labels}},
        {"type": "ENDPOINT_DELETED", "endpoint_update": endpoint},
        {"type": "POLICY_UPDATED", "policy_update": {"revision": "7"}},
        {"unknown": {"type": "node-reachable", "notification": "shop/web"}},
    ]
    (first,) = await client.ask("GetAgentEvents", number=1, first=True)
    assert (first["node_name"], first["agent_event"]["agent_start"]) == ("east/node1", {"time": first["time"]})
    async with aclosing(client.stream("GetAgentEvents", number=1, follow=True)) as coming:
        assert (await anext(coming))["agent_event"] == events[-1]
        nodes[1].events.log.add(AgentEventKind.POLICY_REALISED, number=8)
        assert (await anext(coming))["agent_event"]["policy_update"] == {"revision": "8"}


async def test_hubble_debug_event_stream_stays_open_and_empty_in_follow_mode(client: HubbleClient) -> None:
    assert await client.ask("GetDebugEvents", number=20) == []
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.ask("GetDebugEvents", follow=True), 0.1)
