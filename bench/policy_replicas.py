"""Measures two replicas of the policy component with many distinct policies, without agents.

etcd and NATS are real. Each of N identities has a policy that allows all N identities on a
different port, which gives N x N entries. The figures are the time until a change has reached all
subscribers, and the slowest response of each replica's health endpoint meanwhile.
"""

import asyncio
import json
import multiprocessing
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, TypeVar
from urllib.error import HTTPError
from urllib.request import urlopen

import msgspec
import uvloop
from nats.aio.msg import Msg

from bench.identity import BURST, create_pods
from bench.policy_scale import NAMESPACE
from bench.report import Figure, summarize
from bench.stage import LARGE_POOL
from cilia.bus import Bus, BusConfig, connect_bus
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.tables import RESOLVED, Endpoint, PolicyObject
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Etcd, EtcdConfig, connect_kvstore
from laboratory.programs.servers import free_port, start_etcd, start_nats
from laboratory.programs.services import Harness
from laboratory.requests import allocate, register

CLUSTER: Final = "bench"
SIZE: Final = 3000
QUICK_SIZE: Final = 300
NODES: Final = 300
CLIENTS: Final = 8
CONNECTIONS: Final = 30
MAX_SECONDS: Final = 300.0
FLAT_FORM: Final = {"shared_form_identities": "1000000000"}
"""The subscribers here request no snapshots, so they could not follow a switch of the form."""
T = TypeVar("T")


def document(name: str, app: str, port: int) -> str:
    """Return a policy that opens a port to the namespace. An empty ``app`` selects all pods."""
    labels = {"matchLabels": {"app": app}} if app else {}
    rule = {"fromEndpoints": [{}], "toPorts": [{"ports": [{"port": str(port), "protocol": "TCP"}]}]}
    body = {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": name, "namespace": "bench"},
        "spec": {"endpointSelector": labels, "ingress": [rule]},
    }
    return json.dumps(body)


class Health:
    """Polls a replica's health endpoint from a separate process, to find its slowest response."""

    def __init__(self, port: int) -> None:
        self._pipe, there = multiprocessing.Pipe()
        context = multiprocessing.get_context("spawn")
        self._process = context.Process(target=watch_health, args=(port, there), daemon=True)
        self._process.start()

    async def wait_ready(self) -> None:
        """Wait until the replica reports that it is healthy."""
        await asyncio.to_thread(self._pipe.recv)

    def take(self) -> float:
        """Return the longest time since the last call, in ms."""
        self._pipe.send("longest")
        return float(self._pipe.recv()) * 1e3

    def close(self) -> None:
        """Stop polling."""
        self._process.terminate()
        self._process.join()


def watch_health(port: int, pipe: Connection) -> None:
    """Entry point of the polling process."""
    longest, is_ready = 0.0, False
    while True:
        if pipe.poll(0.005):
            pipe.recv()
            pipe.send(longest)
            longest = 0.0
        started = time.perf_counter()
        try:
            with urlopen(f"http://127.0.0.1:{port}/healthz", timeout=MAX_SECONDS):
                pass
        except HTTPError:  # listening, but not ready yet
            pass
        except OSError:  # not listening yet
            continue
        else:
            if not is_ready:
                is_ready = True
                pipe.send("ready")
        longest = max(longest, time.perf_counter() - started)


class Arrivals:
    """The latest sequence number that subscribers have received for each identity's policy."""

    def __init__(self) -> None:
        self._sequences: dict[str, int] = {}
        self._some = Wakeup()
        self._decode_delta = msgspec.msgpack.Decoder(
            tuple[int, int, int, msgspec.Raw, msgspec.Raw, int, int, int, bool]
        )
        self._decode_batch = msgspec.msgpack.Decoder(tuple[list[tuple[str, msgspec.Raw]]])

    async def take_delta(self, message: Msg) -> None:
        """Take one shard's delta, or the last part of it."""
        self._take(message.subject.rpartition(".")[2], message.data)

    async def take_batch(self, message: Msg) -> None:
        """Take the deltas for one node."""
        for shard, delta in self._decode_batch.decode(message.data)[0]:
            self._take(shard, delta)

    def _take(self, shard: str, payload: bytes | msgspec.Raw) -> None:
        delta = self._decode_delta.decode(payload)
        if delta[5] == delta[6] - 1:
            self._sequences[shard] = delta[2]
            self._some.set()

    async def reach(self, shards: set[str], sequence: int) -> None:
        """Wait until these shards are there as of a sequence or later."""
        async with asyncio.timeout(MAX_SECONDS):
            missing = list(shards)
            while missing:
                while missing and self._sequences.get(missing[-1], 0) >= sequence:
                    missing.pop()
                if missing:
                    await self._some.wait()


async def _fill(kvstore: Etcd, keys: Keys, size: int) -> None:
    records = []
    for number in range(size):
        identity, node = Identity(256 + number), NodeName(f"n{number % NODES}")
        endpoint = Endpoint(node, EndpointId(number // NODES + 1), identity, f"10.1.{number >> 8}.{number & 255}")
        name = f"p{number}"
        policy = PolicyObject("CiliumNetworkPolicy", "bench", name, document(name, f"a{number}", 1000 + number))
        records += [
            (keys.identity(identity), f"k8s:app=a{number};{NAMESPACE};".encode()),
            (keys.endpoint(node, endpoint.id), msgspec.json.encode(endpoint)),
            (keys.policy(f"CiliumNetworkPolicy/bench/{name}"), msgspec.json.encode(policy)),
        ]
    await kvstore.put_many(records)


async def _apply(bus: Bus, text: str) -> PoliciesChanged:
    subject = bus.subjects.request("policy", "apply")
    return await bus.request(subject, ApplyPolicies(text), PoliciesChanged, timeout=MAX_SECONDS)


@asynccontextmanager
async def _stage() -> AsyncIterator[Harness]:
    with tempfile.TemporaryDirectory() as name, start_etcd(Path(name)) as etcd, start_nats(Path(name)) as nats:
        async with (
            connect_bus(BusConfig(urls=(nats.url,)), cluster=CLUSTER, name="bench") as bus,
            connect_kvstore(EtcdConfig(endpoints=(etcd.address,))) as kvstore,
        ):
            yield Harness(CLUSTER, etcd, nats, Path(name), bus, kvstore)


async def measure_replicas(*, quick: bool) -> list[Figure]:
    """Measure with two replicas."""
    size = QUICK_SIZE if quick else SIZE
    async with _stage() as stage:
        await _fill(stage.kvstore, Keys(CLUSTER), size)
        ports = [free_port(), free_port()]
        healths = [Health(port) for port in ports]
        started = time.perf_counter()
        try:
            async with (
                stage.service("policy", "a", telemetry_listen=f"127.0.0.1:{ports[0]}", **FLAT_FORM),
                stage.service("policy", "b", telemetry_listen=f"127.0.0.1:{ports[1]}", **FLAT_FORM),
            ):
                await asyncio.gather(*(health.wait_ready() for health in healths))
                loaded = time.perf_counter() - started
                figures = [
                    summarize("policy.scale.loaded.s", "s", [loaded]),
                    summarize("policy.scale.loaded.blocked.ms", "ms", [health.take() for health in healths]),
                ]
                async with _subscribe(stage.nats.url, size) as arrivals:
                    return figures + await _measure_changes(stage, arrivals, healths, size)
        finally:
            for health in healths:
                health.close()


@asynccontextmanager
async def _subscribe(url: str, size: int) -> AsyncIterator[Arrivals]:
    """Subscribe to all identities over several connections, since one would be a slow consumer."""
    arrivals = Arrivals()
    async with AsyncExitStack() as stack:
        for first in range(CONNECTIONS):
            bus = await stack.enter_async_context(
                connect_bus(BusConfig(urls=(url,)), cluster=CLUSTER, name=f"nodes{first}")
            )
            for number in range(first, size, CONNECTIONS):
                await bus.subscribe(bus.subjects.delta(RESOLVED, str(256 + number)), arrivals.take_delta)
            for number in range(first, NODES, CONNECTIONS):
                await bus.subscribe(bus.subjects.delta_batch(RESOLVED, f"n{number}"), arrivals.take_batch)
            await bus.flush()
        yield arrivals


async def _measure_changes(stage: Harness, arrivals: Arrivals, healths: list[Health], size: int) -> list[Figure]:
    bus = stage.bus
    everybody = {str(256 + number) for number in range(size)}
    figures: list[Figure] = []

    async def measured(name: str, act: Callable[[], Awaitable[T]]) -> T:
        started = time.perf_counter()
        result = await act()
        figures.append(summarize(f"policy.scale.{name}.s", "s", [time.perf_counter() - started]))
        blocked = [health.take() for health in healths]
        figures.append(summarize(f"policy.scale.{name}.blocked.ms", "ms", blocked))
        return result

    ports = count(10_000)

    async def change_one() -> None:
        changed = await _apply(bus, document("p1", "a1", next(ports)))
        await arrivals.reach({"257"}, changed.revision)

    async def change_all() -> None:
        changed = await _apply(bus, document("all", "", 9))
        await arrivals.reach(everybody, changed.revision)

    async def explain() -> None:
        flow = ExplainFlow(PeerSelector("257"), PeerSelector("258"), "1002/TCP")
        await bus.request(bus.subjects.request("policy", "explain"), flow, Explained, timeout=MAX_SECONDS)

    await measured("one_changed", change_one)
    await measured("all_changed", change_all)
    await measured("explained", explain)
    figures += await _measure_beside_pods(stage, change_one)
    figures += await _measure_contention(bus)
    return figures


async def _measure_beside_pods(stage: Harness, change: Callable[[], Awaitable[None]]) -> list[Figure]:
    """Measure a change of a policy while a Deployment of another namespace gets its pods."""
    here, there = multiprocessing.Pipe()
    arguments = (stage.nats.url, there)
    async with stage.service("ipam", pools=LARGE_POOL), stage.service("identity"):
        process = multiprocessing.get_context("spawn").Process(target=fill_nodes, args=arguments, daemon=True)
        process.start()
        there.close()  # so that the process's failure ends the benchmark
        await asyncio.to_thread(here.recv)
        times = []
        while not here.poll():
            started = time.perf_counter()
            await change()
            times.append((time.perf_counter() - started) * 1e3)
        seconds: float = here.recv()
        await asyncio.to_thread(process.join)
    return [
        summarize(f"policy.scale.beside_{BURST}_pods.ms", "ms", times),
        summarize(f"policy.scale.{BURST}_pods.s", "s", [seconds]),
    ]


def fill_nodes(url: str, pipe: Connection) -> None:
    """Entry point of the process that creates the pods."""
    uvloop.run(_fill_nodes(url, pipe))


async def _fill_nodes(url: str, pipe: Connection) -> None:
    async with connect_bus(BusConfig(urls=(url,)), cluster=CLUSTER, name="pods") as bus:
        nodes = [NodeName(f"new{number}") for number in range(10)]
        members = [(node, (await register(bus, node)).incarnation) for node in nodes]
        await allocate(bus, nodes[0], "app=first")  # waits for the identity component
        pipe.send("begins")
        pipe.send(await create_pods(bus, members, "app=new"))


async def _measure_contention(bus: Bus) -> list[Figure]:
    """Have clients change one policy at the same time, again and again."""
    refused, times = 0, list[float]()

    async def change(client: int) -> None:
        nonlocal refused
        for turn in range(5):
            started = time.perf_counter()
            try:
                await _apply(bus, document("contended", "a5", 2000 + 10 * client + turn))
            except Refused:
                refused += 1
            times.append((time.perf_counter() - started) * 1e3)

    await asyncio.gather(*map(change, range(CLIENTS)))
    return [
        summarize(f"policy.scale.{CLIENTS}_clients.ms", "ms", times),
        summarize(f"policy.scale.{CLIENTS}_clients.refused", "requests", [refused]),
    ]
