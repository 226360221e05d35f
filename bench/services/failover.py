"""Fail-over of an announced address: from its holder's fault until the router believes in another.

Nothing is sent meanwhile, so it is the gratuitous ARP or advertisement that moves the router.
"""

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from laboratory.balancing.clients import Target, ask
from laboratory.balancing.manifests import PORT
from laboratory.balancing.segment import Segment
from laboratory.balancing.site import Site
from laboratory.wait import block_until

SETTLE_SECONDS: Final = 1.5


def measure_failover(site: Site) -> dict[str, float]:
    """Return the seconds for a holder that is killed, frozen and unplugged, in both families.

    The site is left without services.
    """
    segment = Segment(site)
    try:
        ipv4, ipv6 = segment.announce(externalTrafficPolicy="Local").announced_ips
        time.sleep(SETTLE_SECONDS)
        faults = {segment.killed: ipv4, segment.frozen: ipv6, segment.unplugged: ipv4}
        return {fault.__name__: _fail_over(site, segment, address, fault) for fault, address in faults.items()}
    finally:
        site.route_via("node1")
        site.services.delete_all()


def _fail_over(
    site: Site, segment: Segment, address: str, fault: Callable[[str], AbstractContextManager[None]]
) -> float:
    former = ask(site.world, Target(address, PORT)).backend
    holder, began = segment.believed(address), time.monotonic()
    with fault(holder):
        block_until(lambda: segment.believed(address) not in ("", holder))
        assert ask(site.world, Target(address, PORT)).backend != former
        seconds = time.monotonic() - began
    block_until(lambda: segment.believed(address) == holder)
    time.sleep(SETTLE_SECONDS)
    return seconds
