"""Measures BGP failover time, route update time and memory, with FRR as the router.

Run ``python -m bench.bgp [--json]``. It needs ``tools/bootstrap bgp``.

Failover: the time from a node's silence until the router's kernel drops it as a next hop. BFD at
its default timers, with graceful restart, is compared with a hold time of 3 s without either.

Change: the time from storing a Service's first local backend until the router's kernel has the
route, among 10 and among 10,000 advertised Services.

Memory: resident memory of the speaker and the agent with 10,000 routes.
"""

import os
import random
import re
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from bench.report import Figure, report_until_interrupted, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.bgp import BgpPeers
from cilia.contracts.messages import Empty
from laboratory.balancing.manifests import address_pool, service
from laboratory.balancing.site import Site
from laboratory.bgp.fabric import Fabric
from laboratory.bgp.manifests import advertisement, cluster_config, peer_config
from laboratory.wait import PATIENCE_SECONDS, block_until

FAILURES: Final = 9
CHANGES: Final = 41
ROUTES: Final = (10, 10_000)
SERVICES_PER_REQUEST: Final = 500
ADDRESS: Final = "198.18.0.0"
RTMGRP_IPV4_ROUTE: Final = 0x40
SINGLE_STACK: Final = {"ipFamilyPolicy": None, "allocateLoadBalancerNodePorts": False, "ports": [{"port": 80}]}


def measure() -> Iterator[Figure]:
    """Yield all figures, from one cluster of two nodes."""
    with ExitStack() as stack:
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=2, external_host=True)
        stack.callback(cluster.down)
        site, fabric = stack.enter_context(closing(Site(cluster))), stack.enter_context(closing(Fabric(cluster)))
        site.services.apply(address_pool(blocks=[{"cidr": f"{ADDRESS}/16"}]), cluster_config(), advertisement())
        _select(site, {"app": "web"})
        yield (hold := summarize("bgp.failover.hold_time.s", "s", [*_failovers(site, fabric, has_bfd=False)]))
        yield (bfd := summarize("bgp.failover.bfd.s", "s", [*_failovers(site, fabric, has_bfd=True)]))
        yield summarize("bgp.failover.ratio", "ratio", [bfd.value / hold.value])
        fabric.router.configure("remote-as external", peers=fabric.ipv4)
        site.services.apply(peer_config())
        few, many = (summarize(f"bgp.change_{each}.ms", "ms", [*_changes(site, fabric, each)]) for each in ROUTES)
        yield from (few, many, summarize("bgp.change_10000.ratio", "ratio", [many.value / few.value]))
        speaker, agent = (_resident(each.pid) for each in (fabric.speakers["node1"], cluster.process("agent/node1")))
        yield summarize("bgp.memory.speaker.mib", "MiB", [speaker])
        yield summarize("bgp.memory.agent.mib", "MiB", [agent])
        yield summarize("bgp.memory.ratio", "ratio", [speaker / agent])


def _select(site: Site, selector: dict[str, str]) -> None:
    fields = {"externalTrafficPolicy": "Local", "selector": selector, "loadBalancerIP": ADDRESS}
    site.services.store(service("web", None, **SINGLE_STACK, **fields))


def _failovers(site: Site, fabric: Fabric, *, has_bfd: bool) -> Iterator[float]:
    fabric.router.configure("remote-as external", *(["bfd"] if has_bfd else []), peers=fabric.ipv4)
    fastest = peer_config(timers={"holdTimeSeconds": 3, "keepAliveTimeSeconds": 1})
    site.services.apply(peer_config(bfd="true", gracefulRestart={"enabled": True}) if has_bfd else fastest)
    for _ in range(FAILURES):
        block_until(lambda: fabric.router.next_hops(ADDRESS) == 2)
        block_until(lambda: site.cluster.agent_call("node1", "bgp-peers", Empty(), BgpPeers).peers[0].bfd in ("", "up"))
        time.sleep(random.uniform(2, 3))  # a failure has no fixed phase to the keepalives
        with ExitStack() as fault:
            yield _seconds_to_route_change(site, lambda: fault.enter_context(fabric.silenced("node1")))
            assert fabric.router.next_hops(ADDRESS) == 1


def _changes(site: Site, fabric: Fabric, routes: int) -> Iterator[float]:
    others = [service(f"other-{number}", None, **SINGLE_STACK) for number in range(routes)]
    for first in range(0, routes, SERVICES_PER_REQUEST):
        site.services.apply(*others[first : first + SERVICES_PER_REQUEST])
    peers = fabric.ipv4
    block_until(
        lambda: all(fabric.router.show("bgp ipv4 unicast summary")["peers"][at]["pfxRcd"] >= routes for at in peers)
    )
    for _ in range(CHANGES):
        _select(site, {"name": "none"})
        block_until(lambda: not fabric.router.next_hops(ADDRESS))
        time.sleep(random.uniform(0.1, 0.3))
        yield 1000 * _seconds_to_route_change(site, lambda: _select(site, {"name": "web1"}))


def _seconds_to_route_change(site: Site, act: Callable[[], object]) -> float:
    with site.cluster.entered():
        notices = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
    with notices:
        notices.bind((0, RTMGRP_IPV4_ROUTE))
        notices.settimeout(PATIENCE_SECONDS)
        began = time.monotonic()
        act()
        while socket.inet_aton(ADDRESS) not in notices.recv(1 << 16):
            pass
        return time.monotonic() - began


def _resident(pid: int) -> float:
    return int(re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


if __name__ == "__main__":
    sys.exit(report_until_interrupted(measure(), as_json="--json" in sys.argv))
