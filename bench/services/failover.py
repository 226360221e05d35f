"""Measures L2 announcement failover, from a node's failure until the router uses another node.

No traffic is sent meanwhile, so only a gratuitous ARP or an unsolicited neighbour advertisement can
update the router's cache.
"""

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Final

from bench.report import Figure, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.balancing.clients import Target, ask
from laboratory.balancing.manifests import PORT
from laboratory.balancing.segment import Segment
from laboratory.balancing.site import Site
from laboratory.wait import block_until

SETTLE_SECONDS: Final = 1.5


def measure_failover() -> Iterator[Figure]:
    """Take the announcing node's link down, three times."""
    with ExitStack() as stack:
        cluster = LocalCluster.up(f"bench-{os.getpid()}", external_host=True)
        stack.callback(cluster.down)
        site = stack.enter_context(closing(Site(cluster)))
        segment = Segment(site)
        ipv4, ipv6 = segment.announce(externalTrafficPolicy="Local").announced_ips
        yield summarize("services.l2.failover.s", "s", [_fail_over(site, segment, each) for each in (ipv4, ipv6, ipv4)])


def _fail_over(site: Site, segment: Segment, address: str) -> float:
    time.sleep(SETTLE_SECONDS)
    former = ask(site.world, Target(address, PORT)).backend
    holder, began = segment.believed(address), time.monotonic()
    with segment.unplugged(holder):
        block_until(lambda: segment.believed(address) not in ("", holder))
        assert ask(site.world, Target(address, PORT)).backend != former
        seconds = time.monotonic() - began
    block_until(lambda: segment.believed(address) == holder)
    return seconds
