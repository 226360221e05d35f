"""Tests that components keep running when etcd is full, explain why changes fail, and recover
without a restart.
"""

import asyncio
import os
import secrets
import subprocess
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.contracts.identity_service import WithdrawEndpoint
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.ipam import Heartbeat
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, ProblemCode, Revised
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.tables import NODES, ONE_SHARD
from cilia.runtime.errors import Refused
from cilia.store.kvstore import EtcdConfig, OutOfSpace, connect_kvstore
from cilia.table.subscriber import TableSubscriber
from laboratory.programs.servers import start_etcd, start_nats
from laboratory.programs.services import Harness
from laboratory.requests import ask, publish, register

N1 = NodeName("n1")
SERVICES = ("ipam", "identity", "policy", "recorder")
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web}
spec: {endpointSelector: {}, ingress: [{}]}
"""


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[Harness]:
    """A cluster whose etcd has room for a few megabytes."""
    cluster = f"t{os.getpid()}{secrets.token_hex(4)}"
    with start_etcd(tmp_path, ("--quota-backend-bytes=4000000",)) as etcd, start_nats(tmp_path) as nats:
        async with (
            connect_bus(BusConfig(urls=(nats.url,)), cluster=cluster, name="test") as bus,
            connect_kvstore(EtcdConfig(endpoints=(etcd.address,))) as kvstore,
        ):
            yield Harness(cluster, etcd, nats, tmp_path, bus, kvstore)


async def put_each(stage: Harness, records: Sequence[tuple[str, bytes]]) -> None:
    for key, value in records:
        await stage.kvstore.put(key, value)


async def fill(stage: Harness) -> None:
    written = [("ballast", bytes(500_000))] * 100
    with pytest.raises(OutOfSpace, match="database is full"):
        await put_each(stage, written)


async def make_room(stage: Harness) -> None:
    """Do what the error says."""
    revision = await stage.kvstore.delete("ballast")
    await stage.kvstore.compact(revision)
    for act in (("defrag",), ("alarm", "disarm")):
        command = ["etcdctl", "--endpoints", stage.etcd.address, *act]
        await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)


async def apply(stage: Harness) -> PoliciesChanged:
    subject = stage.bus.subjects.request("policy", "apply")
    return await stage.bus.request(subject, ApplyPolicies(POLICY), PoliciesChanged, timeout=30)


async def test_components_resume_writes_when_full_etcd_has_space_again(stage: Harness) -> None:
    keys = Keys(stage.cluster)
    running = [asyncio.create_task(stage.run_inside(name, election_seconds="2")) for name in SERVICES]
    node = await register(stage.bus, N1)
    await publish(stage.bus, N1, 7, node.incarnation, "app=web")
    async with asyncio.timeout(60):
        while len((await stage.kvstore.range(keys.leaders))[0]) < len(SERVICES):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    leaders, _ = await stage.kvstore.range(keys.leaders)
    await fill(stage)
    with pytest.raises(Refused, match="its database is full") as refused:
        await apply(stage)
    assert refused.value.problem.code is ProblemCode.UNAVAILABLE
    await asyncio.sleep(5)  # the leases of the elected have been renewed since
    assert (await stage.kvstore.range(keys.leaders))[0] == leaders
    assert not any(each.done() for each in running)
    nodes = TableSubscriber(stage.bus, NODES, [ONE_SHARD])
    following = asyncio.create_task(nodes.run())
    async with asyncio.timeout(60):
        await nodes.wait_complete()
    assert set(nodes.rows(ONE_SHARD)) == {N1}
    await ask(stage.bus, "ipam", "heartbeat", Heartbeat(N1, node.incarnation), Empty)
    await ask(stage.bus, "identity", "withdraw", WithdrawEndpoint(N1, EndpointId(7)), Revised)
    running.append(asyncio.create_task(stage.run_inside("ipam", "b")))  # a restart finds its state, too
    await make_room(stage)
    assert (await apply(stage)).changes
    assert not any(each.done() for each in running)
    for task in (*running, following):
        task.cancel()
    await asyncio.gather(*running, following, return_exceptions=True)
