"""Measures real traffic to a Service with a same-node backend, as the number of Services grows."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from socket import inet_aton
from typing import Final

from bench.datapath import Samples, ratio, transactions
from bench.ours import FLOW_ENTRIES
from bench.plain import plain_routing
from bench.report import Figure, summarize
from bench.services.kube_proxy import RIVALS, kube_proxy
from bench.services.population import PORT, Numbered, numbered
from bench.services.scale import fill
from bench.traffic import Generator, TrafficPath, compiled_generator
from cilia.abi import maps
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.kernel.datapath.table import Table
from laboratory.balancing.manifests import NAMESPACE
from laboratory.rounds import Rounds

SECONDS: Final = 0.15
NODES: Final = {"tc": "node1", "sock": "node2"}
"""The node that load-balances at the tc hook, and the node that does so at the socket."""


def measure_traffic(turns: Rounds, rounds: int, counts: Sequence[int]) -> Iterator[Figure]:
    """Measure at each Service count. Ratios with no count in their name use the last count."""
    layout = Layout(f"bench-{os.getpid()}-rules")
    with ExitStack() as stack:
        generator = stack.enter_context(compiled_generator())
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=2, agent_settings={"maps-conntrack": str(FLOW_ENTRIES)})
        stack.callback(cluster.down)
        cluster.restart(f"agent/{NODES['sock']}", settings={"balancer-sockets": "pods"})
        ways = _our_ways(cluster)
        _check_hooks(cluster, generator, ways)
        _, ways["plain"] = stack.enter_context(plain_routing(layout, "plain"))
        for present, count in zip((len(NODES), *counts), counts, strict=False):
            fill(cluster, numbered(range(present, count), 1))
            with ExitStack() as rules:
                for rival in RIVALS:
                    ways[rival], _ = rules.enter_context(kube_proxy(layout, rival, numbered(range(count), 1)))
                for mode in ("rr", "crr"):
                    runs = {name: partial(generator.run, mode, way, SECONDS) for name, way in ways.items()}
                    samples = turns.take(f"{mode} among {count} services", runs, rounds)
                    yield from figures_of(samples, mode, count, is_last=count == counts[-1])


def figures_of(samples: Samples, mode: str, count: int, *, is_last: bool) -> Iterator[Figure]:
    """Yield the figures of one kind of traffic with ``count`` Services."""
    yield from transactions(mode, {f"services.{name}.{count}": each for name, each in samples.items()})
    if mode == "rr":
        for name, each in samples.items():
            yield summarize(f"services.{name}.{count}.packet.ns", "ns", [1e9 / one.per_second / 2 for one in each])
    for rival in RIVALS:
        yield ratio(f"services.{mode}.{rival}.{count}.ratio", samples["tc"], samples[rival])
    if is_last:
        yield ratio(f"services.{mode}.ratio", samples["tc"], samples["direct"])
        yield ratio(f"services.sock.{mode}.ratio", samples["sock"], samples["direct"])


def _our_ways(cluster: LocalCluster) -> dict[str, TrafficPath]:
    ways: dict[str, TrafficPath] = {}
    for number, (name, node) in enumerate(NODES.items()):
        client, server = (cluster.pod(node, NAMESPACE, f"{app}-{name}", {"app": app}) for app in ("client", "server"))
        service = Numbered(number, (server.ipv4,))
        fill(cluster, [service])
        direct = TrafficPath(netns_path(client.network), netns_path(server.network), server.ipv4)
        ways.setdefault("direct", direct)
        ways[name] = replace(direct, address=service.address, port=PORT)
    return ways


def _check_hooks(cluster: LocalCluster, generator: Generator, ways: Mapping[str, TrafficPath]) -> None:
    """Assert that conntrack sees the ClusterIP on the tc node, but not on the socket node."""
    for name, node in NODES.items():
        generator.run("rr", ways[name], SECONDS, shares_cpu=True)
        with Table.open_pinned(cluster.layout.pins / node, maps.CT4) as flows:
            keys = bytes(flows.dump()[0])
        assert (inet_aton(ways[name].address) in keys) == (name == "tc"), f"{name} is balanced elsewhere"
