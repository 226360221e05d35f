"""Compares the egress gateway with plain VXLAN to a node that has an nftables SNAT rule.

``python -m bench.egress [--quick] [--json]``. The method is that of ``bench.datapath``. The pod is
on node1, the gateway is node2, and the server is behind a router. Cilia's address is announced by
ARP, and node3 stands by.

Figures, by name:

- ``egress.rr.ratio``, ``egress.stream.ratio``: Cilia's rate divided by plain Linux's.
- ``egress.standby.crr.ratio``: new connections with a standby, divided by those without.
- ``egress.other_pod.*.ratio``, ``egress.other_world.*.ratio``: traffic that no policy selects,
  divided by the same in a cluster without the feature. The first goes to a pod on the gateway, and
  the second is masqueraded there.
- ``egress.failover.ratio``: time from the loss of the gateway's link to the first new connection,
  divided by that of a Service which the same node announced. The control plane is stopped.
"""

import argparse
import os
import sys
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from ipaddress import ip_network
from typing import Final

from bench.datapath import ROUNDS, STREAMS, ratio, runs, throughput, transactions
from bench.plain import CLIENT, SERVER, PlainNode, address, ip, plain_nodes
from bench.report import Figure, report_until_interrupted, summarize
from bench.traffic import TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.external_host import ADDRESS, create_external_host
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.cli.localcluster.machine import Machine
from laboratory.balancing.clients import Target, ask
from laboratory.balancing.manifests import BALANCER_NETWORKS, PORT, TARGET_PORT
from laboratory.balancing.segment import Segment
from laboratory.balancing.site import Site
from laboratory.egress.gateways import control_plane_stopped, time_of_first_answer, wait_for_gateways
from laboratory.egress.manifests import EGRESS_IPS, ENABLED, GATEWAYS, OTHER_IPS, floating_policy
from laboratory.faults.firewalls import set_firewall
from laboratory.rounds import Rounds, ratios
from laboratory.wait import block_until

GATEWAY: Final = GATEWAYS[0]
FAILOVERS: Final = 9
SETTLE_SECONDS: Final = 2.0
SNAT: Final = f"""
table ip nat {{
    chain postrouting {{
        type nat hook postrouting priority srcnat;
        ip saddr {address(CLIENT)} snat to {EGRESS_IPS[0]}
    }}
}}
"""
OTHERS: Final = {name: (name, f"{name}_off") for name in ("egress.other_pod", "egress.other_world")}
COMPARISONS: Final = {
    "rr": {"egress": ("egress", "egress.plain"), **OTHERS},
    "stream": {"egress": ("egress", "egress.plain")},
    "crr": {"egress.standby": ("egress", "egress.alone"), **OTHERS},
}
"""For each kind of traffic, the numerator and the denominator of each ratio."""


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description="Measure the egress gateway beside VXLAN with nftables SNAT.")
    parser.add_argument("--quick", action="store_true", help="use fewer rounds")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    return report_until_interrupted(measure(is_quick=arguments.quick), as_json=arguments.json)


def measure(*, is_quick: bool) -> Iterator[Figure]:
    """Yield all figures."""
    turns = Rounds()
    with _running("on", ENABLED) as cluster, closing(Site(cluster)) as site:
        site.backends.serve(site.world)
        alone = cluster.pod("node1", "alone", "client", {"app": "client"})
        single = floating_policy(GATEWAY, addresses=OTHER_IPS, name="alone", namespace="alone")
        site.services.apply(floating_policy(), single)
        wait_for_gateways(cluster, *GATEWAYS)
        for pod, expected in ((site.client, EGRESS_IPS[0]), (alone, OTHER_IPS[0])):
            if (source := ask(pod, Target(site.world.ipv4, TARGET_PORT)).source) != expected:
                raise RuntimeError(f"{pod.name} leaves as {source} instead of {expected}")
        ways = {"egress": _path(site.client, site.world), "egress.alone": _path(alone, site.world)}
        yield from _measure_traffic(ways | _other_ways(cluster, ""), turns, 3 if is_quick else ROUNDS)
        yield from _measure_failover(site, turns, 2 if is_quick else FAILOVERS)


def _measure_traffic(ours: dict[str, TrafficPath], turns: Rounds, rounds: int) -> Iterator[Figure]:
    with compiled_generator() as generator, _running("off", {}) as without, _plain_gateway() as plain:
        ways = ours | _other_ways(without, "_off") | {"egress.plain": plain}
        for kind, pairs in COMPARISONS.items():
            subjects = runs(generator, kind, {name: ways[name] for pair in pairs.values() for name in pair})
            samples = turns.take(kind, subjects, rounds * STREAMS if kind == "stream" else rounds)
            yield from throughput(samples) if kind == "stream" else transactions(kind, samples)
            for name, (one, other) in pairs.items():
                yield ratio(f"{name}.{kind}.ratio", samples[one], samples[other])


def _measure_failover(site: Site, turns: Rounds, rounds: int) -> Iterator[Figure]:
    segment, pool = Segment(site), map(str, ip_network(BALANCER_NETWORKS[0]).hosts())
    service = next(each for each in pool if segment.ranking(each)[0] == GATEWAY)
    segment.announce(annotations={"lbipam.cilium.io/ips": service}, externalTrafficPolicy="Local")
    clients, targets = (site.client, site.world), (Target(site.world.ipv4, TARGET_PORT), Target(service, PORT))

    def fail_over() -> list[float]:
        wait_for_gateways(site.cluster, *GATEWAYS)
        block_until(lambda: segment.arping(service) == segment.arping(EGRESS_IPS[0]) == [GATEWAY])
        time.sleep(SETTLE_SECONDS)
        for client, target in zip(clients, targets, strict=True):
            ask(client, target)
        with ThreadPoolExecutor() as threads, segment.unplugged(GATEWAY):
            began = time.monotonic()
            return [ended - began for ended in threads.map(time_of_first_answer, clients, targets)]

    with control_plane_stopped(site.cluster):
        ours, announced = zip(*turns.take("fail-over", {"both": fail_over}, rounds)["both"], strict=True)
    yield summarize("egress.failover.s", "s", ours)
    yield summarize("egress.l2.failover.s", "s", announced)
    yield summarize("egress.failover.ratio", "ratio", ratios(ours, announced))


@contextmanager
def _running(name: str, settings: Mapping[str, str]) -> Iterator[LocalCluster]:
    cluster = LocalCluster.up(
        f"bench-{os.getpid()}-{name}",
        external_host=True,
        agent_settings={"maps-conntrack": str(1 << 19), "maps-nat": str(1 << 19), **settings},
        service_settings={"loadbalancer": settings},
    )
    try:
        yield cluster
    finally:
        cluster.down()


def _path(client: Machine, server: Machine) -> TrafficPath:
    return TrafficPath(netns_path(client.network), netns_path(server.network), server.ipv4)


def _other_ways(cluster: LocalCluster, suffix: str) -> dict[str, TrafficPath]:
    near, far = (cluster.pod(node, "other", node, {"app": node}) for node in ("node1", GATEWAY))
    return {
        f"egress.other_pod{suffix}": _path(near, far),
        f"egress.other_world{suffix}": _path(far, cluster.external_host()),
    }


@contextmanager
def _plain_gateway() -> Iterator[TrafficPath]:
    """Build the same path from routes, VXLAN and one nftables rule on the gateway alone."""
    layout = Layout(f"bench-{os.getpid()}-plain")
    with plain_nodes(layout) as records:
        create_external_host(layout, records)
        source, gateway = (PlainNode(layout, record.name) for record in records)
        source.add_pod(CLIENT)
        source.add_vxlan(CLIENT, records[0].ipv4, SERVER, records[1].ipv4)
        gateway.add_vxlan(SERVER, records[1].ipv4, CLIENT, records[0].ipv4)
        ip(source.namespace, f"route add {ADDRESS} via {address(SERVER)}")
        ip(gateway.namespace, f"address add {EGRESS_IPS[0]}/32 dev eth0")
        set_firewall(gateway.namespace, SNAT)
        yield TrafficPath(netns_path(source.pod(CLIENT)), netns_path(layout.external_host), str(ADDRESS))


if __name__ == "__main__":
    sys.exit(main())
