"""Sets up the proxy for DNS over TCP in ``cilia-dns``: its network namespace, veth pair and
listening sockets.
"""

import os
import socket
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Final

import msgspec

from cilia.abi import maps
from cilia.abi.structs import DnsProxy
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.proxy_link import ProxyVeth
from cilia.model.dns.files import PROXY_DEVICE, ProxySettings
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import inside, new_netns
from services.dns.privileges import Capability
from services.dns.proxy.inspector import PinnedProgram
from services.dns.proxy.server import ProxyServer
from services.dns.proxy.sockets import listen
from services.dns.role import Role

_INNER_MAC: Final = bytes.fromhex("02c111a00053")


class ProxyRole(Role):
    """Proxies DNS over TCP on the ports that the agent lists."""

    capabilities = Capability.NET_RAW | Capability.BPF  # NET_RAW allows transparent sockets

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._lock = os.memfd_create("inspect_dns.lock")
        self._netns_fd: int | None = None
        self._link: ProxyLink | None = None
        self._listeners: dict[tuple[int, int], socket.socket] = {}
        """(IP version, port) -> socket."""
        self._settings: ProxySettings | None = None

    def prepare(self) -> bool:
        """Listen first, and then have the BPF programs send connections here."""
        try:
            settings = msgspec.json.decode(self.path.read_bytes(), type=ProxySettings)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise Failure(f"{self.path} is invalid: {error}") from error
        if not (self.netns and self._link):
            self._netns_fd = new_netns()
            self.netns = f"/proc/self/fd/{self._netns_fd}"
            self._link = ProxyLink(self.netns)
        wanted = set(product(settings.versions, settings.ports))
        for key in self._listeners.keys() - wanted:
            self._listeners.pop(key).close()
        for key in wanted - self._listeners.keys():
            with inside(self.netns):
                self._listeners[key] = listen(*key)
        try:
            self._link.ensure(settings)
        except DatapathError as error:
            raise Failure(f"failed to register the DNS proxy with the data plane: {error}") from error
        previous, self._settings = self._settings, settings
        return settings != previous

    async def serve(self) -> None:
        """Proxy connections until cancelled."""
        assert self._settings is not None
        program = PinnedProgram(Path(self._settings.pin_directory), self._lock)
        await ProxyServer(program.run, self._settings.denial_rcode).serve(self._listeners.values())

    def close(self) -> None:
        """Close the sockets and the other descriptors."""
        os.close(self._lock)
        if self._link:
            self._link.close()
        for listener in self._listeners.values():
            listener.close()
        if self._netns_fd is not None:
            os.close(self._netns_fd)

    def remove(self) -> None:
        """Delete the link, and close the descriptors."""
        if self._link:
            self._link.remove()
        self.close()


class ProxyLink:
    """The link between the node and the network namespace at ``netns``."""

    def __init__(self, netns: str) -> None:
        self._veth = ProxyVeth(netns, device=PROXY_DEVICE, mac=_INNER_MAC)
        self._pins: Path | None = None
        self._applied: tuple[ProxySettings, DnsProxy] | None = None

    def ensure(self, settings: ProxySettings) -> None:
        """Create the link, or undo changes that other software made to it.

        Raises:
            DatapathError: The map is not pinned, as after a reboot until the agent has started.
            OSError: The kernel refused a step.
        """
        self._pins = Path(settings.pin_directory)
        with Map.open_pinned(self._pins, maps.DNS_PROXY) as table:
            if self._veth.take_changes() or not self._applied or self._applied[0] != settings:
                self._applied = None  # so that a failure is retried
                self._applied = settings, DnsProxy(self._veth.ensure(settings), _INNER_MAC)
            _, entry = self._applied
            if table.lookup(0) != entry:
                table.update(0, entry)

    def close(self) -> None:
        """Close descriptors, and leave the link in place."""
        self._veth.close()

    def remove(self) -> None:
        """Tell the BPF programs that there is no proxy, and delete the link."""
        if self._pins:
            with suppress(DatapathError), Map.open_pinned(self._pins, maps.DNS_PROXY) as table:
                table.update(0, DnsProxy(0, bytes(6)))
        self._veth.delete()
