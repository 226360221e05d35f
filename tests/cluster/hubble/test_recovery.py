"""Every datagram is reported once, although readers pause, NATS restarts and replicas fail."""

import asyncio
import socket
import time
from collections.abc import Iterable
from contextlib import aclosing
from pathlib import Path

import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.flow_events import FlowFilter, FlowKind, ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.times import format_rfc3339
from laboratory.hubble_client import HubbleClient, Json, open_client
from laboratory.wait import wait_until, wait_while
from tests.cluster.commands.shell import Shell
from tests.cluster.hubble.test_api import next_of

pytestmark = pytest.mark.cluster

RING = 1500
HUBBLE = {"history-directory": "{room}/history", "history-rate": "20000"}
AGENTS = {"recent-flows": str(RING), "event-limit": "0"}
VERDICTS = [{"protocol": ["udp"], "node_name": ["node2"], "event_type": [{"type": 5}]}]


def ago(seconds: int = 0) -> str:
    return format_rfc3339(time.time_ns() - seconds * 10**9)


async def send(web: Pod, db: Pod, first: int, count: int) -> list[int]:
    """Send one datagram to each of some ports."""
    ports = [*range(first, first + count)]
    with web.open_socket(socket.SOCK_DGRAM) as sender:
        for port in ports:
            sender.sendto(b"", (db.ipv4, port))
            await asyncio.sleep(0.001)
    return ports


async def wait_until_stored(cluster: LocalCluster, ports: list[int]) -> None:
    """Wait until the history has the last port's flow on disk, where it survives a kill."""
    config = BusConfig(urls=(cluster.layout.nats,), tls=cluster.layout.credentials / "hubble")
    wanted = ObserveFlows((FlowFilter(kinds=(FlowKind.VERDICT,), nodes=("node2",), protocols=(17,)),))
    with cluster.entered():
        async with connect_bus(config, cluster=cluster.layout.name, name="hubble") as bus:

            async def is_stored() -> bool:
                subject = bus.subjects.request("hubble", "flows")
                page = await bus.request(subject, RecallFlows(wanted, 10), RecalledFlows, timeout=30)
                return any(flow.destination_port == ports[-1] for flow in page.flows)

            await wait_until(is_stored)


def replicas_found(cluster: LocalCluster, replica: str) -> int:
    return cluster.layout.log(replica).read_text().count("another replica that records history")


def ports_of(answers: Iterable[Json]) -> list[int]:
    return sorted(each["flow"]["l4"]["UDP"]["destination_port"] for each in answers if "flow" in each)


def warnings_of(answers: Iterable[Json]) -> list[Json]:
    notices = (each for each in answers if "flow" not in each)
    return [each for each in notices if each.get("node_status", {}).get("state_change") != "NODE_CONNECTED"]


async def test_paused_hubble_client_on_new_cluster_gets_all_flows_without_warning(
    cluster: LocalCluster, hubble: HubbleClient, cilia: Shell, web: Pod, db: Pod
) -> None:
    assert "warning" not in cilia("observe --since 1h").err
    began, ports = ago(), await send(web, db, 10_000, RING - 100)
    await wait_until_stored(cluster, ports)
    async with (
        open_client(cluster.layout.hubble_api, options={"grpc.http2.bdp_probe": 0}) as slow,
        aclosing(slow.stream("GetFlows", since=began, until=ago(), whitelist=VERDICTS)) as coming,
    ):
        first = {"flow": await next_of("flow", coming)}
        later = await send(web, db, 20_000, RING)
        await wait_until_stored(cluster, later)
        answers = [first, *[each async for each in coming]]
    assert (ports_of(answers), warnings_of(answers)) == (ports, [])
    answers = await hubble.ask("GetFlows", since=ago(3600), whitelist=VERDICTS)
    assert (ports_of(answers), warnings_of(answers)) == (ports + later, [])

    cluster.kill("service/hubble-1")
    try:
        assert "available only since" in cilia("observe --since 1h --port 10000").err
    finally:
        cluster.start("service/hubble-1")


async def test_hubble_flows_from_nats_outage_reach_live_stream_and_history(
    cluster: LocalCluster, hubble: HubbleClient, web: Pod, db: Pod
) -> None:
    began = ago()
    async with hubble.following(whitelist=VERDICTS) as coming, asyncio.timeout(60):
        cluster.kill("nats")
        ports = await send(web, db, 30_000, 20)
        await asyncio.sleep(1)  # The agent tries to publish the flows meanwhile.
        cluster.start("nats")
        assert ports_of([{"flow": await next_of("flow", coming)} for _ in ports]) == ports
    ports += await send(web, db, 30_020, 1)
    await wait_until_stored(cluster, ports)
    cluster.restart("agent/node2")  # empties the ring
    assert ports_of(await hubble.ask("GetFlows", since=began, whitelist=VERDICTS)) == ports
    await wait_until(lambda: not any(cluster.problems().values()))


async def test_hubble_history_query_merges_flows_of_replicas_with_alternating_downtime(
    cluster: LocalCluster, web: Pod, db: Pod, tmp_path: Path
) -> None:
    name, first = "service/hubble-2", cluster.process("service/hubble-1")
    own = [
        "--replica=hubble-2",
        f"--history-directory={tmp_path}",
        "--api-listen=",
        "--telemetry-listen=",
        "--web-listen=",
    ]
    began, ports = ago(), await send(web, db, 40_000, 10)  # only in the first replica
    await wait_until_stored(cluster, ports)
    cluster.restart("agent/node2")
    ports += await send(web, db, 40_010, 10)  # in both, because a new replica reads the rings
    await wait_until_stored(cluster, ports)
    second = processes.start(cluster.layout, name, first.namespace, (*first.command, *own), forks=True)
    try:
        await wait_until(lambda: replicas_found(cluster, name))
        cluster.kill("service/hubble-1")
        ports += await send(web, db, 40_020, 10)  # only in the second replica
        await wait_until_stored(cluster, ports)
        cluster.restart("agent/node2")
        found = {each: replicas_found(cluster, each) for each in ("service/hubble-1", name)}
        cluster.start("service/hubble-1")
        await wait_until(lambda: all(replicas_found(cluster, each) > count for each, count in found.items()))
        async with open_client(cluster.layout.hubble_api) as hubble:

            async def differs() -> bool:
                return ports_of(await hubble.ask("GetFlows", since=began, whitelist=VERDICTS)) != ports

            await wait_while(differs)
            assert not any([await differs() for _ in range(8)])  # NATS picks a replica at random.
            processes.kill(second)
            answers = await hubble.ask("GetFlows", since=began, whitelist=VERDICTS)
        assert ports_of(answers) == ports[:20]
        assert "may have missed flows" in str(warnings_of(answers))
    finally:
        processes.kill(second)
