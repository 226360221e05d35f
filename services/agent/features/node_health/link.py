"""Creates the network namespace, veth pair and BPF map entries of the health endpoint, the agent's
internal pod for probing other nodes.

Only a file descriptor keeps the namespace alive, so it needs no mount and disappears when the agent
exits. The restarted agent removes the leftover map entries, as it does for any address without a
pod.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cilia.abi.structs import Endpoint as EndpointValue
from cilia.contracts.identities import Reserved
from cilia.runtime.net.netns import new_netns
from services.agent.base.address import ip_to_int
from services.agent.base.datapath.kernel import Kernel
from services.agent.core.endpoint.maps import EndpointMap
from services.agent.core.endpoint.veth import PodLink, PodLinks, random_mac
from services.agent.features.node_health.paths import endpoint_address

HEALTH_DEVICE: Final = "lxc0"
"""Host's end of the link. The name is that of a pod's link, with the ID that no pod has."""


class HealthLink:
    """The link of the health endpoint. It has no record, no row in etcd and no policy."""

    def __init__(self, kernel: Kernel, links: PodLinks, table: EndpointMap) -> None:
        self._kernel = kernel
        self._links = links
        self._table = table
        self._netns: int | None = None
        self._connected: tuple[PodLink, int] | None = None
        self._addresses: list[int] = []

    async def connect(self, gateways: Sequence[str]) -> Path:
        """Create the link in a new namespace, replacing any previous link; return that namespace.

        Raises:
            AgentError, DatapathError, NoNetworkNamespace, OSError: The kernel refused a step.
        """
        self._forget_addresses()
        self.close()
        self._netns = await self._kernel.links.run(new_netns)
        netns = Path(f"/proc/self/fd/{self._netns}")
        addresses = tuple((endpoint_address(gateway), gateway) for gateway in gateways)
        mtu_bytes = self._kernel.devices.mtu_bytes
        link = PodLink(str(netns), "eth0", random_mac(), addresses, HEALTH_DEVICE, mtu_bytes, is_silent=True)
        ifindex = await self._kernel.links.run(self._links.connect, link)
        self._connected = link, ifindex
        self._addresses = [ip_to_int(address) for address, _ in addresses]
        entry = EndpointValue(ifindex, Reserved.HEALTH, 0, 0, bytes.fromhex(link.mac.replace(":", "")), 0)
        for address in self._addresses:
            self._table.put(address, entry)
            self._table.renew(address)  # flows of the previous agent lead to its link
        return netns

    async def repair(self) -> None:
        """Undo changes that other software made to the host's end.

        Raises:
            LinkFailed: The link is gone.
        """
        if self._connected:
            await self._kernel.links.run(self._links.restore_host_end, *self._connected)

    def devices(self) -> dict[int, str]:
        """Return the host's end, index -> name, so that its programs are checked like a pod's."""
        return {self._connected[1]: HEALTH_DEVICE} if self._connected else {}

    def routes(self) -> list[tuple[int, str]]:
        """Return the ifindex and the address of each route to the endpoint."""
        return [(self._connected[1], address) for address, _ in self._connected[0].gateways] if self._connected else []

    def close(self) -> None:
        """Release the namespace. The kernel then removes the link."""
        if self._netns is not None:
            os.close(self._netns)
        self._netns = self._connected = None

    def _forget_addresses(self) -> None:
        for address in self._addresses:
            self._table.remove(address)
        self._addresses = []
