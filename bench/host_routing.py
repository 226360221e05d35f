"""Compares Cilia's masquerading and native routing with plain Linux routing and nftables.

``python -m bench.host_routing [--rounds N] [--json]``. The method is that of ``bench.datapath``.
Both sides have two nodes, a router and an external host, and the same links and MTU.

Figures, by name:

- ``world.*``: a pod to the external host, masqueraded. ``plain_world.*``: the same under nftables.
- ``native.*``: a pod to a pod on the other node, with native routing. ``plain_native.*``: the same
  with routes alone, on the nodes that have the masquerading rule.
- ``*.rr.*``: requests and responses on one connection.
- ``*.crr.*``: requests and responses, each on a new connection.
- ``*.stream.*``: throughput of one connection.
- ``*.ratio``: Cilia's rate divided by plain Linux's.
- ``sustained.*``: masqueraded connections of several pods to one server, with default map sizes,
  for longer than TIME_WAIT. Rates are per second of elapsed time, so retransmissions count. The
  ratio divides the rate of the second half by that of the first two seconds.
"""

import argparse
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from bench.datapath import ROUNDS, STREAMS, ratio, runs, throughput, transactions
from bench.plain import CLIENT, MTU_BYTES, SERVER, PlainNode, address, ip, plain_nodes, way
from bench.report import Figure, report_until_interrupted, summarize
from bench.traffic import PORT, TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.external_host import ADDRESS, create_external_host
from cilia.cli.localcluster.layout import Layout, netns_path
from laboratory.faults.firewalls import set_firewall
from laboratory.rounds import Rounds

SUSTAINED_PODS: Final = 4
WINDOWS: Final = 40
WINDOW_SECONDS: Final = 2
MASQUERADE: Final = """
table ip nat {
    chain postrouting {
        type nat hook postrouting priority srcnat;
        ip saddr 10.9.0.0/24 ip daddr != 10.9.0.0/24 masquerade
    }
}
"""


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description="Measure traffic through an uplink beside plain Linux.")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="rounds per kind of traffic (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    return report_until_interrupted(measure(arguments.rounds), as_json=arguments.json)


def measure(rounds: int) -> Iterator[Figure]:
    """Yield the figures of each kind of traffic."""
    turns = Rounds()
    with compiled_generator() as generator, cilia_ways() as ours, plain_ways() as plain:
        for kind, count in (("rr", rounds), ("crr", rounds), ("stream", STREAMS * rounds)):
            samples = turns.take(f"{kind} through an uplink", runs(generator, kind, ours | plain), count)
            yield from throughput(samples) if kind == "stream" else transactions(kind, samples)
            for name in ours:
                yield ratio(f"{name}.{kind}.ratio", samples[name], samples[f"plain_{name}"])
    if not turns.interrupted:
        yield from measure_sustained()


def measure_sustained() -> Iterator[Figure]:
    """Yield the rate of masqueraded connections after the NAT ports have passed between pods."""
    with ExitStack() as stack:
        generator = stack.enter_context(compiled_generator())
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=1, external_host=True)
        stack.callback(cluster.down)
        pods = [cluster.pod("node1", "bench", f"client-{n}", {"app": "client"}) for n in range(SUSTAINED_PODS)]
        server = netns_path(cluster.layout.external_host)
        path = TrafficPath.of_many((netns_path(pod.network) for pod in pods), [server], [str(ADDRESS)], PORT)
        samples = [generator.run("many", path, WINDOW_SECONDS, shares_cpu=True) for _ in range(WINDOWS)]
    rates = [each.count / each.seconds for each in samples]
    late = rates[WINDOWS // 2 :]
    yield summarize("sustained.crr.per_s", "/s", late)
    yield summarize("sustained.crr.ratio", "ratio", [rate / rates[0] for rate in late])


@contextmanager
def cilia_ways() -> Iterator[dict[str, TrafficPath]]:
    """Run a cluster with native routing for the block."""
    settings = {"routing": "native", "mtu": str(MTU_BYTES), "maps-conntrack": str(1 << 19), "maps-nat": str(1 << 19)}
    cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=2, external_host=True, agent_settings=settings)
    try:
        client, server = (cluster.pod(node, "bench", node, {"app": node}) for node in ("node1", "node2"))
        source = netns_path(client.network)
        yield {
            "world": TrafficPath(source, netns_path(cluster.layout.external_host), str(ADDRESS)),
            "native": TrafficPath(source, netns_path(server.network), server.ipv4),
        }
    finally:
        cluster.down()


@contextmanager
def plain_ways() -> Iterator[dict[str, TrafficPath]]:
    """Build the same network from routes and one nftables rule, for the block."""
    layout = Layout(f"bench-{os.getpid()}-plain")
    with plain_nodes(layout) as records:
        create_external_host(layout, records)
        nodes = [PlainNode(layout, record.name) for record in records]
        for node, number, peer in zip(nodes, (CLIENT, SERVER), (SERVER, CLIENT), strict=True):
            node.add_pod(number)
            ip(node.namespace, f"route add {address(peer)} via {records[peer - 1].ipv4}")
            set_firewall(node.namespace, MASQUERADE)
        between = way(*nodes)
        world = TrafficPath(between.client, netns_path(layout.external_host), str(ADDRESS))
        yield {"plain_world": world, "plain_native": between}


if __name__ == "__main__":
    sys.exit(main())
