"""Measures flow event throughput through an agent, NATS and the Hubble relay, without rate limits.

A pod sends denied packets to 100 addresses. In ``scan`` figures, each packet has a new address, so
that cached names do not help.

- ``drain``: events read from the ring buffer, decoded, named and stored, per CPU second of the
  agent.
- ``handled``: as ``drain``, but also aggregated for the recorder and for metrics, as by default.
- ``grpc``: flows per wall-clock second at a subscriber, out of 40,000 offered. The sender, agent,
  NATS, relay and subscriber share this machine's CPUs.
"""

import asyncio
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import cycle, islice
from typing import Final

from bench.flows.subscriber import seen_flows, subscribed
from bench.report import Figure, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.procfs import cpu_seconds
from laboratory.policies import Policies
from laboratory.wait import NotInTime, block_until

AGENT: Final = "agent/node1"
BURST: Final = 30_000
OFFERED_PER_SECOND: Final = 40_000
PEERS: Final = 100
POLICY: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: closed, namespace: bench}
spec: {endpointSelector: {}, egress: [{}]}
"""


def measure(quick: bool) -> Iterator[Figure]:
    """Yield the figures."""
    rounds = 2 if quick else 7
    cluster = LocalCluster.up(
        "bench-flows", nodes=1, secure=True, hubble={}, agent_settings={"event-limit": "0", "event-share": "1"}
    )
    try:
        pod = cluster.pod("node1", "bench", "noisy-1", {"app": "noisy", "tier": "front", "team": "bench"})
        Policies(cluster).apply(POLICY)
        print("draining, then streaming", file=sys.stderr)
        yield summarize("flows.handled.per_s", "events/s", [_drain(cluster, pod, PEERS) for _ in range(rounds)])
        streams = [_stream(cluster, pod, 1.5 if quick else 5) for _ in range(rounds)]
        yield from (
            summarize(f"flows.{name}", unit, [each[name, unit] for each in streams]) for name, unit in streams[0]
        )
        if not quick:
            yield summarize("flows.handled.scan.per_s", "events/s", [_drain(cluster, pod, BURST) for _ in range(3)])
        cluster.restart(AGENT, settings={"distinct-flows": "0", "flow-metrics-enabled": "false"})
        yield summarize("flows.drain.per_s", "events/s", [_drain(cluster, pod, PEERS) for _ in range(rounds)])
    finally:
        cluster.down()


def _send(pod: Pod, count: int, peers: int) -> None:
    places = [(f"198.18.{number >> 8}.{number & 255}", 443) for number in range(peers)]
    with pod.open_socket(socket.SOCK_DGRAM) as sender:
        for place in islice(cycle(places), count):
            sender.sendto(b"", place)


def _drain(cluster: LocalCluster, pod: Pod, peers: int) -> float:
    pid, first = cluster.process(AGENT).pid, asyncio.run(seen_flows(cluster))
    cluster.freeze(AGENT)
    _send(pod, BURST, peers)
    began, counts = cpu_seconds(pid), [-1, 0]
    cluster.thaw(AGENT)
    while counts[-2] < counts[-1] < BURST:
        time.sleep(0.6)
        counts.append(asyncio.run(seen_flows(cluster)) - first)
    return counts[-1] / (cpu_seconds(pid) - began)


def _stream(cluster: LocalCluster, pod: Pod, seconds: float) -> dict[tuple[str, str], float]:
    pids = {
        "agent": cluster.process(AGENT).pid,
        "bus": cluster.process("nats").pid,
        "relay": cluster.process("service/hubble-1").pid,
    }
    with subscribed(cluster) as heard:
        before, began, sent, marks = {name: cpu_seconds(pid) for name, pid in pids.items()}, time.monotonic(), 0, []
        for until in (1, 1 + seconds):  # the first second is a warm-up
            while (elapsed := time.monotonic() - began) < until:
                _send(pod, 1000, PEERS)
                sent += 1000
                time.sleep(max(0, began + sent / OFFERED_PER_SECOND - time.monotonic()))
            marks.append((heard.flows, elapsed))
        with suppress(NotInTime):
            block_until(lambda: heard.flows + heard.lost >= sent, seconds=10)
    costs = {name: (cpu_seconds(pid) - before[name]) / heard.flows * 1e6 for name, pid in pids.items()}
    return {
        ("grpc.per_s", "flows/s"): (marks[1][0] - marks[0][0]) / (marks[1][1] - marks[0][1]),
        ("grpc.lost.percent", "%"): 100 * heard.lost / sent,
        ("grpc.unaccounted.count", "flows"): max(0, sent - heard.flows - heard.lost),
        ("cpu_per_event.us", "us"): sum(costs.values()),
        **{(f"cpu_per_event.{name}.us", "us"): cost for name, cost in costs.items()},
    }
