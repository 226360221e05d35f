"""Sets up the proxy for DNS over TCP in ``cilia-dns``: its network namespace, veth pair and
listening sockets.
"""

import os
import socket
from itertools import product
from pathlib import Path

import msgspec

from cilia.kernel.datapath.errors import DatapathError
from cilia.model.dns.files import ProxySettings
from cilia.runtime.errors import Failure
from cilia.runtime.net.netns import inside, new_netns
from services.dns.privileges import Capability
from services.dns.proxy.inspector import PinnedProgram
from services.dns.proxy.link import ProxyLink
from services.dns.proxy.server import ProxyServer
from services.dns.proxy.sockets import listen
from services.dns.role import Role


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
