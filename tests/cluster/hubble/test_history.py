"""Tests that the flow history on a real cluster matches the verdicts of past traffic."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.times import format_rfc3339
from laboratory.hubble_client import open_client
from laboratory.traffic.connectivity import HTTP, OTHER, reaches, serving
from laboratory.wait import block_until, wait_while
from tests.cluster.commands.shell import Shell, isolate

pytestmark = pytest.mark.cluster

HUBBLE = {"history-directory": "{room}/history", "history-records-seconds": "1"}
AGENTS = {"recent-flows": "4"}
FROM_WEB = {"fromEndpoints": [{"matchLabels": {"app": "web"}}], "toPorts": [{"ports": [{"port": str(HTTP)}]}]}


def now() -> str:
    return format_rfc3339(time.time_ns())


async def test_hubble_flow_history_verdicts_match_past_traffic(
    cluster: LocalCluster, cilia: Shell, web: Pod, db: Pod
) -> None:
    met: dict[str, list[bool]] = {}

    async def probe() -> None:
        reached = await asyncio.gather(*(reaches(web, db.addresses[0], "tcp", port) for port in (HTTP, OTHER)))
        met[now()] = reached

    async with serving([db]):
        cilia.until("at now endpoints", "shop/web-1", "shop/db")
        await probe()
        cilia("policy apply -f - --wait", isolate("db", ingress=[FROM_WEB]))
        await probe()
        web.relabel({"app": "other"})
        await wait_while(lambda: reaches(web, db.addresses[0], "tcp", HTTP))
        cilia.until("at now endpoints -l app=other", "shop/web-1")
        await probe()
    assert [*met.values()] == [[True, True], [True, False], [False, False]]
    assert "app=other" in cilia("at now identities -n shop").out
    cilia.until(f"observe --since 24h --type record --port {HTTP} -o json", '"kind":"record"', "shop/web-1")
    assert '"kind":"record"' not in cilia("observe --since 24h -o json").out

    cluster.kill("service/hubble-1")
    away = now()
    web.delete()
    cilia("policy delete shop/db")
    cluster.start("service/hubble-1")
    assert "web-1" not in cilia.until("at now endpoints", "shop/db").out

    for then, reached in met.items():
        told = [
            cilia(f"at {then} verdict --from shop/web-1 --to shop/db --port {port} -o json") for port in (HTTP, OTHER)
        ]
        assert [each.json["allowed"] for each in told] == reached
    assert "app: web" in cilia(f"at {max(met)} policy shop/db").out
    assert "history has a gap from" in cilia(f"at {away} policy", code=2).err
    assert "history begins at" in cilia("at 24h policy", code=2).err


async def test_flow_history_survives_ring_buffer_overflow_and_process_restarts(
    cluster: LocalCluster, cilia: Shell, web: Pod, db: Pod
) -> None:
    def observe(options: str) -> list[Any]:
        line = f"observe --verdict DROPPED --protocol udp --to-pod shop/db {options} -o json"
        return [*map(json.loads, cilia(line).out.splitlines())]

    cilia("policy apply -f - --wait", isolate("db"))
    began, ports = now(), range(7000, 7020)
    await asyncio.gather(*(reaches(web, db.addresses[0], "udp", port) for port in ports))
    block_until(lambda: {flow["destination_port"] for flow in observe("--since 24h")} == {*ports})
    flows, in_rings = observe("--since 24h"), observe("--last 100")
    assert len(in_rings) <= 4
    assert len({flow["sequence"] for flow in flows}) == len(flows), "none is told by both ring and history"

    cluster.restart("service/hubble-1")
    cluster.restart("agent/node2")
    assert observe("--last 100") == []
    assert observe("--since 24h") == flows
    block_until(lambda: "hubble may have missed flows from" in cilia(f"observe --since {began}").err)
    block_until(lambda: "missed" not in cilia(f"observe --since {now()}").err)
    assert {flow["destination_port"] for flow in observe("--since 24h --port 7003")} == {7003}
    async with open_client(cluster.layout.hubble_api) as hubble:
        told = await hubble.flows(since=began, whitelist=[{"event_type": [{"type": 1}], "protocol": ["udp"]}])
    assert [flow["l4"]["UDP"]["destination_port"] for flow in told] == [flow["destination_port"] for flow in flows]


async def test_new_hubble_replica_does_not_hide_flow_history_of_old_replica(
    cluster: LocalCluster, cilia: Shell, web: Pod, db: Pod, tmp_path: Path
) -> None:
    cilia("policy apply -f - --wait", isolate("db"))
    cilia.until("at now policy", "shop/db")
    then, ports = now(), range(7100, 7120)
    await asyncio.gather(*(reaches(web, db.addresses[0], "udp", port) for port in ports))
    name, old, api = "service/hubble-2", cluster.process("service/hubble-1"), f"unix:{tmp_path}/api"
    own = ["--replica=hubble-2", f"--history-directory={tmp_path}", f"--api-listen={api}"]
    own += "--telemetry-listen=", "--web-listen="
    async with open_client(cluster.layout.hubble_api) as hubble:

        async def missing() -> set[int]:
            told = await hubble.flows(since=then, whitelist=[{"verdict": ["DROPPED"], "protocol": ["udp"]}])
            return {*ports} - {flow["l4"]["UDP"]["destination_port"] for flow in told}

        await wait_while(missing)
        new = processes.start(cluster.layout, name, old.namespace, (*old.command, *own), forks=True)
        try:
            block_until(lambda: "another replica that records history" in cluster.layout.log(name).read_text())
            assert [len(await missing()) for _ in range(10)] == [0] * 10  # the bus draws lots
            assert all("shop/db" in cilia(f"at {then} policy").out for _ in range(3))
        finally:
            processes.kill(new)
