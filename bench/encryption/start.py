"""Measures an agent's restart time among thousands of nodes, with and without encryption.

With encryption, the WireGuard peers are already configured. The cluster has one real node. The
others are rows in etcd, whose addresses have no route. Switching encryption on or off waits for
every node to acknowledge it, so these simulated nodes are removed during a switch.
"""

import asyncio
import os
import time
from collections.abc import Iterator
from functools import partial
from statistics import median
from typing import Final

import msgspec
from msgspec.structs import replace

from bench.encryption.peers import make_peers
from bench.report import Figure, summarize
from bench.scale.rows import node_row
from bench.stage import LARGE_POOL
from cilia.cli.localcluster.agent_client import AgentUnreachable
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.agent import AgentState, AgentStatus
from cilia.contracts.encryption import DEFAULT_PORT, NodeEncryption
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.tables import WireguardKey
from cilia.runtime.errors import Refused
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.encryption import encrypt
from laboratory.rounds import Rounds, ratios
from laboratory.wait import block_until

NODE, AGENT = "node1", "agent/node1"
FIRST_NODE: Final = 256
"""Number of the first simulated node. The real node's block is below those of these nodes."""
RESTARTS: Final = 2


def measure_start(count: int, turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Yield the time from the start of the process until it has applied all nodes and peers."""
    ipam = {"pools": LARGE_POOL, "stale-seconds": "3600"}
    cluster = LocalCluster.up(
        f"bench-{os.getpid()}", nodes=1, agent_settings={"pool6": ""}, service_settings={"ipam": ipam}
    )
    try:
        sides = {"encrypted": count, "clear": 0}
        subjects = {side: partial(_time_restarts, cluster, count, peers) for side, peers in sides.items()}
        samples = turns.take(f"an agent's start among {count} nodes", subjects, rounds)
    finally:
        cluster.down()
    yield from (summarize(f"encryption.start.{side}.s", "s", values) for side, values in samples.items())
    yield summarize("encryption.start.ratio", "ratio", ratios(samples["encrypted"], samples["clear"]))


def _time_restarts(cluster: LocalCluster, count: int, peers: int) -> float:
    encrypt(cluster, "enable" if peers else "disable")
    keys, rows, seconds = Keys(cluster.layout.name), {}, []
    for number, key in enumerate(make_peers(count), FIRST_NODE):
        row = replace(node_row(number), wireguard=(WireguardKey(0, key, DEFAULT_PORT),) if peers else ())
        rows[keys.node(row.name)] = msgspec.json.encode(row)
    _write_rows(cluster, rows, [])
    block_until(lambda: _has_applied(cluster, count, peers))
    for _ in range(RESTARTS):
        cluster.kill(AGENT)
        began = time.perf_counter()
        cluster.start(AGENT, wait=False)
        block_until(lambda: _has_applied(cluster, count, peers))
        seconds.append(time.perf_counter() - began)
    _write_rows(cluster, {}, list(rows))
    block_until(lambda: _has_applied(cluster, 0, 0))
    return median(seconds)


def _write_rows(cluster: LocalCluster, added: dict[str, bytes], deleted: list[str]) -> None:
    async def write() -> None:
        async with connect_kvstore(EtcdConfig(endpoints=(cluster.layout.etcd,))) as etcd:
            await (etcd.put_many(added.items()) if added else etcd.delete_many(deleted))

    with cluster.entered():
        asyncio.run(write())


def _has_applied(cluster: LocalCluster, count: int, peers: int) -> bool:
    try:
        status = cluster.agent_call(NODE, "status", Empty(), AgentStatus)
    except (AgentUnreachable, Refused):
        return False
    encryption = status.encryption or NodeEncryption()
    return (
        status.state is AgentState.READY
        and any(table.name == "nodes" and table.rows == count + 1 for table in status.tables)
        and not any(loop.pending for loop in status.loops)
        and sum(device.peers for device in encryption.devices) == peers
        and (not peers or bool(encryption.version and not encryption.waiting))
    )
