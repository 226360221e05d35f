"""Measures how one pod's UDP flood affects its node: other pods' rate and loss, and policy changes.

Run ``python -m bench.noisy_neighbour [--quick] [--rounds N] [--json]``. Each round has a quiet
period and every flood. For request rates, the flood, client and server are pinned to one CPU with
equal priority, like three pods. The client and server never run together, so their fair share is
little more than half of the CPU.

Floods:

- ``flows``: each datagram starts a new flow.
- ``drops``: policy denies each datagram.
- ``dns``: masqueraded queries from new ports, to the resolver that the other pod also uses.
- ``loopback``: the control. It is like ``flows``, but stays on the pod's loopback device, where
  Cilia does not see it. It shows the cost of sharing the CPU and its caches.

Figures:

- ``neighbour.FLOOD.rr.per_s``, ``neighbour.quiet.rr.per_s``: request-response rate.
- ``neighbour.FLOOD.policy_realised.ms``: time until a policy change is enforced, excluding the
  write to etcd.
- ``neighbour.FLOOD.*.ratio``: either of these, divided by its quiet value.
- ``neighbour.FLOOD.loss``: packets without a reply, on an established flow and from new ports.
- ``neighbour.rr.ratio``, ``neighbour.policy_realised.ratio``: the worst flood's ratio.
  ``neighbour.loss``: the sum over the floods. All three exclude the control.

Then an external host sends a SYN flood, once to a NodePort and once to a port of the node itself:

- ``neighbour.syn_flood.served.ratio``: the real clients that the NodePort serves without a
  retransmission, divided by those that the node's own port serves.
- ``neighbour.syn_flood.loss``: established connections to the NodePort that no longer respond.
"""

import argparse
import asyncio
import os
import socket
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from time import sleep
from typing import Final, TypeVar

from msgspec.structs import replace

from bench.endpoint import POLICY, apply
from bench.report import Figure, report_until_interrupted, summarize
from bench.traffic import CPU, PORT, Generator, TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.traffic import steady_udp
from cilia.contracts.agent import MapList
from cilia.contracts.messages import Empty
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import NAMESPACE, service
from laboratory.policies import Policies
from laboratory.rounds import Rounds, ratios
from laboratory.traffic.attempts import reaches_tcp, reaches_udp
from laboratory.traffic.echo_servers import echoing
from laboratory.traffic.flood import flooding
from laboratory.traffic.syn_flood import syn_flooding

S = TypeVar("S")
QUIET, CONTROL = "quiet", "loopback"
ROUNDS: Final = 8
QUICK_ROUNDS: Final = 2
SECONDS: Final = 0.5
LOSS_SECONDS: Final = 20.0
"""Duration of a loss measurement. In this time, ``dns`` needs more NAT ports than a node has."""
QUICK_LOSS_SECONDS: Final = 4.0
ADVANCE_SECONDS: Final = 0.5
"""Time for which a flood goes on before anything is measured."""
CHANGES: Final = 3
"""Changes of policy in a round."""
ECHO, RESOLVER, CLOSED = 7, 53, 9
OPEN: Final = (10_000, 60_000)
"""The ports of the sink pod that policy allows. No process listens on them."""
QUERIES_PER_SECOND: Final = 4000
SYNS_PER_SECOND: Final = 20_000
CLIENTS, QUICK_CLIENTS, ESTABLISHED = 500, 100, 50
NODE_PORT, OWN_PORT = 30_007, 7007
POLICIES: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: server, namespace: bench}
spec:
  endpointSelector: {matchLabels: {role: server}}
  ingress: [{fromEndpoints: [{matchLabels: {role: user}}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: sink, namespace: bench}
spec:
  endpointSelector: {matchLabels: {role: sink}}
  ingress:
  - fromEndpoints: [{matchLabels: {role: noisy}}]
    toPorts: [{ports: [{port: "10000", endPort: 60000, protocol: UDP}]}]
"""
Flood = Callable[[], AbstractContextManager[None]]


@dataclass(frozen=True, slots=True)
class Neighbours:
    """A node with a flooding pod, a normal client, and the destinations of both."""

    cluster: LocalCluster
    noisy: Pod
    user: Pod
    server: Pod
    sink: Pod
    resolver: Machine

    def floods(self, cpu: int | None = None) -> dict[str, Flood]:
        """Return the floods by name, starting with the quiet baseline.

        Args:
            cpu: Pin the flood to this CPU, with the priority of the measured traffic.
        """
        return {
            QUIET: nullcontext,
            CONTROL: partial(flooding, self.noisy, "127.0.0.1", *OPEN, fresh=True, cpu=cpu),
            "flows": partial(flooding, self.noisy, self.sink.ipv4, *OPEN, fresh=True, cpu=cpu),
            "drops": partial(flooding, self.noisy, self.sink.ipv4, CLOSED, cpu=cpu),
            "dns": partial(
                flooding,
                self.noisy,
                self.resolver.ipv4,
                RESOLVER,
                fresh=True,
                per_second=QUERIES_PER_SECOND,
                cpu=cpu,
            ),
        }


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description="Measure how one pod's flood affects other pods on its node.")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="rounds per measurement (default: %(default)s)")
    parser.add_argument("--quick", action="store_true", help="measure briefly (under a minute)")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    rounds = QUICK_ROUNDS if arguments.quick else arguments.rounds
    seconds = QUICK_LOSS_SECONDS if arguments.quick else LOSS_SECONDS
    return report_until_interrupted(measure(Rounds(), rounds, seconds), as_json=arguments.json)


def measure(turns: Rounds, rounds: int, loss_seconds: float) -> Iterator[Figure]:
    """Measure all of it on one cluster."""
    with ExitStack() as stack:
        generator = stack.enter_context(compiled_generator())
        here = stack.enter_context(neighbours())
        yield from measure_requests(here, generator, turns, rounds)
        yield from measure_policy(here, turns, rounds)
        yield from measure_loss(here, turns, loss_seconds)
        yield from asyncio.run(measure_syn_flood(here, CLIENTS if loss_seconds == LOSS_SECONDS else QUICK_CLIENTS))


@contextmanager
def neighbours() -> Iterator[Neighbours]:
    """Run one node with all the pods and their policies during the block."""
    cluster = LocalCluster.up(f"neighbour-{os.getpid()}", nodes=1, external_host=True)
    try:
        noisy, user, server, sink = (
            cluster.pod("node1", "bench", role, {"role": role}) for role in ("noisy", "user", "server", "sink")
        )
        for app in ("web", "client"):
            cluster.pod("node1", "bench", app, {"app": app})
        Policies(cluster).apply(POLICIES)
        yield Neighbours(cluster, noisy, user, server, sink, cluster.external_host())
    finally:
        cluster.down()


def measure_requests(here: Neighbours, generator: Generator, turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Measure the client's transactions per wall-clock second."""
    way = TrafficPath(netns_path(here.user.network), netns_path(here.server.network), here.server.ipv4, PORT)

    def rate() -> float:
        sample = generator.run("apart", way, SECONDS, shares_cpu=True)
        return sample.count / sample.seconds

    rates = turns.take("requests", during(here.floods(CPU), rate), 2 * rounds)
    yield from (summarize(f"neighbour.{name}.rr.per_s", "/s", each) for name, each in rates.items())
    yield from beside_quiet("rr", rates, is_rate=True)


def measure_policy(here: Neighbours, turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Time changes of a policy that selects neither the flooding pod nor the client."""
    ports = count(1000)

    def realise() -> float:
        took = []
        for _ in range(CHANGES):
            realised = apply(here.cluster, POLICY % next(ports))
            took.append(max(node.milliseconds for node in realised.nodes) - realised.storing_milliseconds)
        return sum(took) / CHANGES

    times = turns.take("changes of policy", during(here.floods(), realise), rounds)
    yield from (summarize(f"neighbour.{name}.policy_realised.ms", "ms", each) for name, each in times.items())
    yield from beside_quiet("policy_realised", times, is_rate=False)


def measure_loss(here: Neighbours, turns: Rounds, seconds: float) -> Iterator[Figure]:
    """Count the client's lost packets during each flood."""
    lost = turns.take("loss", during(here.floods(), lambda: asyncio.run(count_lost(here, seconds))), 1)
    yield from (summarize(f"neighbour.{name}.loss", "packets", each) for name, each in lost.items())
    yield summarize(
        "neighbour.loss", "packets", [sum(each[0] for name, each in lost.items() if name not in (QUIET, CONTROL))]
    )


async def count_lost(here: Neighbours, seconds: float) -> float:
    """Return how many packets and queries of the user had no answer."""
    lost = 0
    ends = asyncio.get_running_loop().time() + seconds
    async with (
        echoing([here.server], udp=[ECHO]),
        echoing([here.resolver], udp=[RESOLVER]),
        steady_udp(here.user, here.server.ipv4, ECHO) as tally,
    ):
        while asyncio.get_running_loop().time() < ends:
            lost += not await reaches_udp(here.user, here.resolver.ipv4, RESOLVER, seconds=2.0)
            await asyncio.sleep(0.01)
    return lost + tally.lost


async def measure_syn_flood(here: Neighbours, clients: int) -> list[Figure]:
    """Count the clients that get through, once the flood has filled the node's tables."""
    cluster, world, node = here.cluster, here.resolver, here.cluster.host("node1")
    backend = cluster.pod("node1", NAMESPACE, "flooded", {"app": "web"})
    ports = [{"port": ECHO, "nodePort": NODE_PORT}]
    Services(cluster).apply(service(type="NodePort", ports=ports))

    def is_full() -> bool:
        maps = cluster.agent_call("node1", "map-list", Empty(), MapList).maps
        return any(each.entries > 0.99 * each.max_entries for each in maps if each.name == "cilia_external")

    served = {}
    async with echoing([backend], tcp=[ECHO]), echoing([node], tcp=[OWN_PORT]):
        established = [await connect(world, node.ipv4, NODE_PORT) for _ in range(ESTABLISHED)]
        for port in (OWN_PORT, NODE_PORT):
            with syn_flooding(world, node.ipv4, port, per_second=SYNS_PER_SECOND):
                await asyncio.sleep(ADVANCE_SECONDS)
                while port == NODE_PORT and not await asyncio.to_thread(is_full):  # noqa: ASYNC110
                    await asyncio.sleep(2)
                attempts = []
                for _ in range(clients):
                    attempts.append(asyncio.create_task(reaches_tcp(world, node.ipv4, port, seconds=0.9)))
                    await asyncio.sleep(0.02)
                served[port] = sum(await asyncio.gather(*attempts))
        lost = sum(await asyncio.gather(*(is_lost(*each) for each in established)))
    return [
        summarize("neighbour.syn_flood.served.ratio", "ratio", [served[NODE_PORT] / served[OWN_PORT]]),
        summarize("neighbour.syn_flood.loss", "connections", [lost]),
    ]


async def connect(client: Machine, address: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a TCP connection."""
    opened = client.open_socket(socket.SOCK_STREAM, to=address)
    opened.setblocking(False)
    await asyncio.get_running_loop().sock_connect(opened, (address, port))
    return await asyncio.open_connection(sock=opened)


async def is_lost(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    """Return True if a connection to an echo server no longer responds, and close it."""
    with closing(writer), suppress(OSError):
        writer.write(b"x")
        return await asyncio.wait_for(reader.read(1), 2) != b"x"
    return True


def during(floods: Mapping[str, Flood], measurement: Callable[[], S]) -> dict[str, Callable[[], S]]:
    """Return a measurement under each flood."""

    def flooded(flood: Flood) -> S:
        with flood():
            sleep(ADVANCE_SECONDS)
            return measurement()

    return {name: partial(flooded, flood) for name, flood in floods.items()}


def beside_quiet(what: str, samples: Mapping[str, list[float]], *, is_rate: bool) -> Iterator[Figure]:
    """Yield each flood's ratio to the quiet baseline, and the worst ratio."""
    found = {
        name: summarize(f"neighbour.{name}.{what}.ratio", "ratio", ratios(each, samples[QUIET]))
        for name, each in samples.items()
        if name != QUIET
    }
    yield from found.values()
    del found[CONTROL]
    worst = (min if is_rate else max)(found.values(), key=lambda figure: figure.value)
    yield replace(worst, name=f"neighbour.{what}.ratio")


if __name__ == "__main__":
    sys.exit(main())
