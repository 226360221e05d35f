"""Keeps the masquerading port range separate from the host's ephemeral ports.

It polls net.ipv4.ip_local_port_range, because the kernel does not report changes. Until the next
poll, a host connection may get a port that a NAT mapping uses. Its first packet then takes the port
from that mapping (bpf/lib/nat/masquerade.h).
"""

import asyncio
import logging
from collections.abc import Callable

from services.agent.base.datapath.loader.nat_ports import NatPortsMap, ephemeral_ports, masquerade_ports

log = logging.getLogger(__name__)


class NatPortRange:
    """Tracks net.ipv4.ip_local_port_range. The supervisor runs ``run``."""

    def __init__(
        self, word: NatPortsMap, look_seconds: float, read: Callable[[], tuple[int, int]] = ephemeral_ports
    ) -> None:
        self._word = word
        self._look_seconds = look_seconds
        self._read = read

    def close(self) -> None:
        """Close the map."""
        self._word.close()

    async def run(self) -> None:
        """Poll the sysctl until cancelled."""
        while True:
            await asyncio.sleep(self._look_seconds)
            self.update_range()

    def update_range(self) -> None:
        """Update the masquerading port range from the host's current ephemeral range."""
        try:
            local = self._read()
        except (OSError, ValueError) as error:
            log.warning("failed to read ip_local_port_range, keeping the previous range: %s", error)
            return
        first, last = masquerade_ports(*local)
        if self._word.set_range(first, last):
            log.info("the host's ephemeral ports are now %d to %d; masquerading uses %d to %d", *local, first, last)
