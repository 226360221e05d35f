"""Tests the flow relay under node failures, clock steps, stalled readers and packet floods."""

import asyncio
import socket
from collections.abc import AsyncGenerator
from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.procfs import resident_bytes
from laboratory.faults.stepped_clock import stepped_clock
from laboratory.hubble_client import HubbleClient, Json, open_client
from laboratory.traffic.flood import flooding
from laboratory.wait import wait_until
from tests.cluster.commands.shell import Shell, isolate, pings
from tests.cluster.hubble.test_api import next_of

pytestmark = pytest.mark.cluster
AGENTS = {"event-limit": "0"}
SERVICE_SETTINGS = {"ipam": {"stale-seconds": "3"}}


async def until_said(coming: AsyncGenerator[Json, None], node: str, state: str) -> None:
    while True:
        status = await next_of("node_status", coming)
        if status["state_change"] == state and any(name.endswith(node) for name in status["node_names"]):
            return


async def until_seen(coming: AsyncGenerator[Json, None], sender: Pod, receiver: Pod, port: int, node: str) -> None:
    with flooding(sender, receiver.ipv4, port, fresh=True, per_second=100):
        while True:
            flow = await next_of("flow", coming)
            if flow["node_name"].endswith(node) and flow["l4"]["UDP"]["destination_port"] == port:
                return


async def test_hubble_flow_stream_survives_node_and_nats_failures(
    cluster: LocalCluster, hubble: HubbleClient, web: Pod, db: Pod
) -> None:
    async with hubble.following(whitelist=[{"protocol": ["udp"]}]) as coming:
        cluster.freeze("agent/node2")
        try:
            await until_seen(coming, web, db, 1, "node1")
            (status,) = await hubble.ask("ServerStatus")
            assert f"{cluster.layout.name}/node2" in status["unavailable_nodes"]
            async with aclosing(hubble.stream("GetFlows", follow=True)) as other:
                await until_said(other, "node2", "NODE_UNAVAILABLE")
                cluster.restart("agent/node2")
                await until_said(other, "node2", "NODE_CONNECTED")
        finally:
            cluster.thaw("agent/node2")
        while not (flow := await next_of("flow", coming))["node_name"].endswith("node2"):
            pass
        assert flow["l4"]["UDP"]["destination_port"] == 1, "it has waited in the kernel"
        await until_seen(coming, web, db, 2, "node2")
        cluster.restart("nats")
        await until_seen(coming, web, db, 3, "node2")
    await wait_until(lambda: not any(cluster.problems().values()))


async def test_hubble_flow_flood_with_stalled_reader_uses_bounded_memory_without_blocking(
    cluster: LocalCluster, hubble: HubbleClient, cilia: Shell, web: Pod, db: Pod
) -> None:
    cilia("policy apply --wait -f -", isolate("db"))
    pids = [cluster.process(name).pid for name in ("agent/node2", "service/hubble-1")]
    before = [*map(resident_bytes, pids)]
    async with (
        open_client(cluster.layout.hubble_api, options={"grpc.http2.bdp_probe": 0}) as slow,
        slow.following(),
        hubble.following(whitelist=[{"destination_port": ["7"]}]) as rare,
    ):
        with flooding(web, db.ipv4, 9):
            assert int((await next_of("lost_events", rare))["num_events_lost"]) > 0
            cache = cluster.pod("node2", "shop", "cache", {"app": "cache"})
            await wait_until(lambda: pings(web, cache.ipv4))
            cilia("policy apply --wait -f -", isolate("cache"))
            assert not pings(web, cache.ipv4)
            await asyncio.sleep(3)
            assert all(resident_bytes(pid) - former < 40 << 20 for pid, former in zip(pids, before, strict=True))
        await until_seen(rare, web, db, 7, "node2")


async def test_clock_step_affects_only_timestamps_of_new_flows(
    cluster: LocalCluster, hubble: HubbleClient, web: Pod, db: Pod, tmp_path: Path
) -> None:
    cluster.kill("agent/node1")
    cluster.start("agent/node1", prefix=stepped_clock(tmp_path, step_seconds=-3600, after_seconds=5))
    wanted = [{"protocol": ["udp"], "node_name": ["node1"], "source_port": ["4000"], "event_type": [{"type": 4}]}]
    sender, flows = web.open_socket(socket.SOCK_DGRAM), list[Json]()
    sender.bind(("", 4000))
    async with hubble.following(whitelist=wanted) as coming:
        for port in range(1, 100):
            sender.sendto(b"", (db.ipv4, port))
            flows.append(await next_of("flow", coming))
            if (age := (datetime.now(UTC) - datetime.fromisoformat(flows[-1]["time"])).total_seconds()) > 60:
                break
    sender.close()
    assert 3600 < age < 3660
    assert await hubble.flows(whitelist=wanted) == flows
    cluster.restart("agent/node1")


async def test_node_deleted_while_hubble_relay_is_disconnected_is_removed_from_peers(
    cluster: LocalCluster, hubble: HubbleClient, cilia: Shell
) -> None:
    async with aclosing(hubble.stream("Notify")) as changes:
        assert [(await anext(changes))["type"] for _ in range(3)] == ["PEER_ADDED"] * 3
        cluster.kill("agent/node3")
        cluster.kill("service/ipam-1")
        assert (await hubble.ask("ServerStatus"))[0]["num_connected_nodes"] == 2
        cluster.freeze("service/hubble-1")
        try:
            cluster.restart("nats")
            cluster.start("service/ipam-1")
            await wait_until(lambda: cilia("node delete node3", code=None).code == 0)
        finally:
            cluster.thaw("service/hubble-1")
        change = await anext(changes)
        assert (change["name"][-5:], change["type"]) == ("node3", "PEER_DELETED")
