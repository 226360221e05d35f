"""Tests with a single TCP, UDP or ICMP attempt whether a pod or host can reach another.

A failed attempt is logged with its reason and source port, which pytest shows if the test fails.
"""

import logging

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import ATTEMPT_SECONDS
from cilia.kernel.reach.attempts import Outcome, try_icmp, try_tcp, try_udp

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)


async def reaches_tcp(client: Machine, address: str, port: int, *, seconds: float = ATTEMPT_SECONDS) -> bool:
    """Return True if a TCP connection is made and bytes come back."""
    return _logged(await try_tcp(client, address, port, seconds=seconds), client, f"{address} TCP {port}")


async def reaches_udp(
    client: Machine, address: str, port: int, *, size: int = 16, seconds: float = ATTEMPT_SECONDS
) -> bool:
    """Return True if a datagram of ``size`` bytes comes back; a big one travels in fragments."""
    return _logged(await try_udp(client, address, port, size=size, seconds=seconds), client, f"{address} UDP {port}")


async def reaches_icmp(client: Machine, address: str, *, seconds: float = ATTEMPT_SECONDS) -> bool:
    """Return True if an echo request is answered."""
    return _logged(await try_icmp(client, address, seconds=seconds), client, f"{address} ICMP")


def _logged(outcome: Outcome, client: Machine, destination: str) -> bool:
    if not outcome.reached:
        log.info("%s port %d to %s: %s", client.name, outcome.source_port, destination, outcome.reason)
    return outcome.reached
