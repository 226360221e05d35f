"""Compares each flow from Hubble's API with the traffic that caused it."""

import asyncio
import json
import socket
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing
from datetime import UTC, datetime
from functools import partial

import msgspec
import pytest

from cilia.abi.enums import DropReason, Hook, Outcome
from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.agent import MapContents, MapQuery
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.tables import NODES, ONE_SHARD
from laboratory.hubble_client import HubbleClient, Json, open_client
from laboratory.wait import PATIENCE_SECONDS, block_until, wait_until
from tests.cluster.commands.shell import Shell, isolate, pings

pytestmark = pytest.mark.cluster
DB_POLICY = isolate(
    "db",
    ingress=[{"fromEndpoints": [{"matchLabels": {"app": "web"}}], "toPorts": [{"ports": [{"port": "5432"}]}]}],
    ingressDeny=[{"toPorts": [{"ports": [{"port": "666"}]}]}],
)
BY_DB = ["CiliumNetworkPolicy/shop/db"]
AGENTS = {"trace-seconds": "600"}


async def next_of(kind: str, answers: AsyncGenerator[Json, None]) -> Json:
    """Return the next ``flow``, ``node_status`` or ``lost_events``."""
    async with asyncio.timeout(PATIENCE_SECONDS):
        while kind not in (answer := await anext(answers)):
            pass
    return dict(answer[kind])


def policies(flow: Json, field: str) -> list[str]:
    return [f"{each['kind']}/{each['namespace']}/{each['name']}" for each in flow[field]]


def brief(flow: Json) -> str:
    ends = " ".join(flow[end].get("pod_name", "?") for end in ("source", "destination"))
    told = (flow["verdict"], flow.get("traffic_direction"), flow.get("drop_reason_desc"), flow["is_reply"] and "reply")
    return f"{flow['node_name'][-5:]} {ends} {' '.join(filter(None, told))} ({flow['Summary']})"


@pytest.mark.parametrize("family", [0, 1], ids=["IPv4", "IPv6"])
async def test_hubble_flows_match_each_packet_of_connection(
    hubble: HubbleClient, cilia: Shell, web: Pod, db: Pod, family: int
) -> None:
    cilia("policy apply --wait -f -", DB_POLICY)
    identities = {each["name"]: each["identity"] for each in cilia("endpoint list -o json").json}
    since, address = datetime.now(UTC).isoformat(), db.addresses[family]
    async with hubble.following(whitelist=[{"protocol": ["tcp"]}], since=since) as coming:
        listener, client = db.listen(5432), web.open_socket(socket.SOCK_STREAM, to=address)
        for each in (listener, client):
            each.settimeout(PATIENCE_SECONDS)
        client.connect((address, 5432))
        with listener.accept()[0] as served:
            client.shutdown(socket.SHUT_WR)
            assert served.recv(1) == b""
        with client:
            assert client.recv(1) == b""
            sockets = {"web-1": client.getsockname()[:2], "db": (address, 5432)}
        flows = await hubble.flows(since=since, whitelist=[{"protocol": ["tcp"]}])
        live = [await next_of("flow", coming) for _ in flows]
    assert sorted(live, key=lambda flow: flow["uuid"]) == flows
    assert [f"{flow.get('trace_observation_point', 'verdict')} {brief(flow)}" for flow in flows] == [
        "verdict node1 web-1 db FORWARDED EGRESS (TCP Flags: SYN)",
        "TO_OVERLAY node1 web-1 db FORWARDED EGRESS (TCP Flags: SYN)",
        "verdict node2 web-1 db FORWARDED INGRESS (TCP Flags: SYN)",
        "TO_ENDPOINT node2 web-1 db FORWARDED INGRESS (TCP Flags: SYN)",
        "TO_OVERLAY node2 db web-1 FORWARDED INGRESS reply (TCP Flags: SYN, ACK)",
        "TO_ENDPOINT node1 db web-1 FORWARDED EGRESS reply (TCP Flags: SYN, ACK)",
        "TO_OVERLAY node1 web-1 db FORWARDED EGRESS (TCP Flags: ACK, FIN)",
        "TO_ENDPOINT node2 web-1 db FORWARDED INGRESS (TCP Flags: ACK, FIN)",
        "TO_OVERLAY node2 db web-1 FORWARDED INGRESS reply (TCP Flags: ACK, FIN)",
        "TO_ENDPOINT node1 db web-1 FORWARDED EGRESS reply (TCP Flags: ACK, FIN)",
    ]
    assert policies(flows[2], "ingress_allowed_by") == BY_DB
    assert [flow["trace_reason"] for flow in flows[3:7]] == ["NEW", "REPLY", "REPLY", "ESTABLISHED"]
    port = sockets["web-1"][1]
    ours = cilia(f"observe --last 20 --traffic-direction egress --ip {address} --port {port} -o json").out.splitlines()
    assert [json.loads(line)["node"] for line in ours] == ["node1"] * 4
    for flow, end in ((flow, end) for flow in flows for end in ("source", "destination")):
        pod = flow[end]["pod_name"]
        assert (flow["IP"][end], flow["l4"]["TCP"][f"{end}_port"]) == sockets[pod]
        assert flow[end]["identity"] == identities[pod]
        assert f"k8s:app={flow[end]['workloads'][0]['name']}" in flow[end]["labels"]
        assert flow["interface"]["name"]


async def test_hubble_drop_flows_include_reason_policy_and_packet_length(
    hubble: HubbleClient, cilia: Shell, web: Pod, db: Pod
) -> None:
    cilia("policy apply --wait -f -", DB_POLICY)
    since = datetime.now(UTC).isoformat()
    for port in (53, 666):
        with web.open_socket(socket.SOCK_DGRAM) as sender:
            sender.sendto(bytes(port), (db.ipv4, port))
    assert not pings(web, db.ipv6)
    drops = await hubble.flows(since=since, whitelist=[{"event_type": [{"type": 1}], "destination_pod": ["shop/db"]}])
    assert [*map(brief, drops)] == [
        "node2 web-1 db DROPPED INGRESS POLICY_DENIED (UDP)",
        "node2 web-1 db DROPPED INGRESS POLICY_DENY (UDP)",
        "node2 web-1 db DROPPED INGRESS POLICY_DENIED (ICMPv6 EchoRequest)",
    ]
    assert [policies(flow, "ingress_denied_by") for flow in drops] == [BY_DB] * 3
    assert await hubble.flows(whitelist=[{"uuid": [drops[1]["uuid"]]}]) == drops[1:2]
    ours, theirs = (
        cilia(f"observe --last 3 --drops --to-pod shop/db -o {form}").out.splitlines() for form in ("json", "jsonpb")
    )
    assert [json.loads(line)["bytes"] for line in ours] == [14 + 20 + 8 + 53, 14 + 20 + 8 + 666, 14 + 40 + 64]
    assert [json.loads(line)["flow"] for line in theirs] == drops
    (status,), (named,) = await hubble.ask("ServerStatus"), await hubble.ask("GetNamespaces")
    assert (status["num_connected_nodes"], status["max_flows"]) == (3, "12288")
    assert [each["namespace"] for each in named["namespaces"]] == ["shop"]


MATCHES = ("none", "L3-Only", "L3-L4", "L4-Only", "all")
WEB_POLICY = isolate("web", egress=[{"toEndpoints": [{"matchLabels": {"app": "db"}}]}])


async def lines_of(hubble: HubbleClient, sender: Pod, address: str, port: int, **request: Json) -> list[str]:
    """Send a datagram, and return its events much as ``--print-policy-names`` prints them."""
    since, lines = datetime.now(UTC).isoformat(), []
    with sender.open_socket(socket.SOCK_DGRAM) as each:
        each.sendto(b"", (address, port))
    for flow in await hubble.flows(since=since, whitelist=[{"destination_port": [str(port)]}], **request):
        side, fate = flow["traffic_direction"], "allowed" if flow["verdict"] == "FORWARDED" else "denied"
        names = "".join(f" BY {each['name']}" for each in flow.get(f"{side.lower()}_{fate}_by", ()))
        verdict = f"{MATCHES[flow.get('policy_match_type', 0)]} {side} {flow['verdict']}{names}"
        lines.append({1: "drop", 4: flow.get("trace_observation_point"), 5: verdict}[flow["event_type"]["type"]])
    return lines


@pytest.mark.parametrize("node", ["node1", "node2"])
async def test_ingress_and_egress_verdicts_include_match_type_and_policy(
    cluster: LocalCluster, hubble: HubbleClient, cilia: Shell, web: Pod, node: str
) -> None:
    db = cluster.pod(node, "shop", "db", {"app": "db"})
    for policy in (DB_POLICY, WEB_POLICY):
        cilia("policy apply --wait -f -", policy)
    send, tunnel = partial(lines_of, hubble, web, db.ipv4), ["TO_OVERLAY"] * (node == "node2")
    out = ["L3-Only EGRESS FORWARDED BY web", *tunnel]
    assert await send(5432) == [*out, "L3-L4 INGRESS FORWARDED BY db", "TO_ENDPOINT"]
    (error,) = await hubble.flows(number=1, whitelist=[{"protocol": ["icmpv4"]}])
    assert error["Summary"] == "ICMPv4 DestinationUnreachable(Port)"
    assert await send(1) == [*out, "none INGRESS DROPPED BY db", "drop"]
    assert await send(666) == [*out, "L4-Only INGRESS DROPPED BY db", "drop"]
    assert await send(2, blacklist=[{"event_type": [{"type": 5}]}]) == [*tunnel, "drop"]
    assert "DROPPED" in cilia("observe --last 1 --to-port 2 --not -t policy-verdict").out
    for on, off in (
        ("policy audit on shop/db --wait", "policy audit off shop/db --wait"),
        ("endpoint audit shop/db on", "endpoint audit shop/db off"),
    ):
        cilia(on)
        assert await send(3) == [*out, "none INGRESS AUDIT BY db", "TO_ENDPOINT"]
        assert "would deny it at ingress (shop/db)" in cilia("observe --last 1 --audited").out
        cilia(off)


async def test_hubble_reports_packet_to_local_node_as_to_stack(hubble: HubbleClient, web: Pod) -> None:
    (listed,) = await hubble.ask("GetNodes")
    assert await lines_of(hubble, web, listed["nodes"][0]["address"], 9) == ["all EGRESS FORWARDED", "TO_STACK"]


def test_idle_pods_cause_no_hubble_drop_events(cluster: LocalCluster) -> None:
    def counted() -> Counter[int]:
        packets = Counter[int]()
        for key, value in cluster.agent_call(
            "node3", "map-get", MapQuery("cilia_metrics", 10_000), MapContents
        ).entries:
            packets[int(key["value"]) // Hook.HOOKS] += int(value["packets"])
        return packets

    before = counted()
    for name in ("idle-1", "idle-2"):
        cluster.pod("node3", "shop", name, {})
    block_until(lambda: (counted() - before)[Outcome.AUTOCONFIGURATION] >= 4)
    assert not (counted() - before).keys() & {*DropReason}


async def test_agent_serves_local_hubble_flows_without_nats(cluster: LocalCluster, web: Pod) -> None:
    path = cluster.layout.directory / "own.api.sock"
    cluster.restart("agent/node1", settings={"hubble-socket": path.name})
    await wait_until(path.exists)
    assert path.stat().st_mode & 0o777 == 0o600
    async with open_client(f"unix:{path}") as client:
        async with aclosing(client.stream("GetAgentEvents", number=99, follow=True)) as events:
            assert (await anext(events))["agent_event"]["type"] == "AGENT_STARTED"
            cache = cluster.pod("node1", "shop", "cache", {})
            while (await next_of("agent_event", events)).get("endpoint_update", {}).get("pod_name") != "cache":
                pass
        cluster.freeze("nats")
        try:
            async with client.following(whitelist=[{"protocol": ["icmpv4"]}]) as coming:
                assert pings(web, cache.ipv4)
                flow = await next_of("flow", coming)
            assert brief(flow).startswith("node1 web-1 cache FORWARDED")
            assert flow in await client.flows(number=20)
        finally:
            cluster.thaw("nats")


def test_hubble_credentials_are_read_only(cluster: LocalCluster, cilia: Shell, web: Pod) -> None:
    stolen = f"--tls {cluster.layout.credentials / 'hubble'}"
    assert "web-1" in cilia(f"endpoint list {stolen}").out
    for change in ("policy apply -f -", "endpoint delete shop/web-1", "node drain node1", "config set log.level=debug"):
        assert "permit" in cilia(f"{change} {stolen}", DB_POLICY, code=None).err, change


async def test_deeply_nested_msgpack_from_node_crashes_no_component(cluster: LocalCluster, cilia: Shell) -> None:
    config = BusConfig(urls=(cluster.layout.nats,), tls=cluster.layout.credentials / "agent.node1")
    with cluster.entered():
        async with connect_bus(config, cluster=cluster.layout.name, name="agent.node1") as bus:
            good = msgspec.msgpack.encode(SnapshotRequest())
            deep = bytes([good[0] + 1]) + good[1:] + b"\x91" * 50_000  # one more field
            with pytest.raises(RecursionError):
                msgspec.msgpack.decode(deep, type=SnapshotRequest)
            await bus.publish(bus.subjects.snapshot(NODES, ONE_SHARD), deep, reply=bus.new_inbox())
    assert "node1" in cilia("node list").out
