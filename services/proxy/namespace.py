"""Sets up Envoy's network namespace: its sysctls, its link to the node, and the entry in the BPF
map ``cilia_http_proxy`` that directs traffic there.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi import defaults, maps
from cilia.abi.enums import ProxyLink
from cilia.abi.structs import HttpProxy
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.system_calls import open_private_proc
from cilia.kernel.proxy_link import ProxyVeth
from cilia.model.http.files import PROXY_DEVICE, TO_POD_MARK, ProxySettings
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink import requests
from cilia.runtime.netlink.rtnetlink import RtNetlink, attributes

_INNER_MAC: Final = bytes.fromhex("02c111a00080")
_TO_POD_MAC: Final = bytes([ProxyLink.TO_POD_MAC]) + defaults.GATEWAY_MAC[1:]
_SYSCTLS: Final = {
    # Envoy connects from the client's address, so it must avoid the client's ephemeral ports.
    # Linux prefers the parity of the first port, so a pod with a wider range takes even ports.
    "ip_local_port_range": "1025\t29999",
    "tcp_notsent_lowat": "131072",  # otherwise each paused reader leaves 4 MB in the kernel
    "tcp_tw_reuse": "1",
    "conf/all/rp_filter": "0",
    "conf/eth0/rp_filter": "0",
}


class Namespace:
    """A network namespace that lives as long as ``descriptor`` or an Envoy."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.path = f"/proc/self/fd/{descriptor}"
        self._veth = ProxyVeth(self.path, device=PROXY_DEVICE, mac=_INNER_MAC, marks={TO_POD_MARK: _TO_POD_MAC})
        self._applied: tuple[ProxySettings, HttpProxy] | None = None

    def ensure(self, settings: ProxySettings) -> None:
        """Connect the namespace to the data plane, or undo changes that other software made.

        Raises:
            DatapathError: The map is not pinned, as after a reboot until the agent has started.
            OSError: The kernel refused a step.
        """
        with Map.open_pinned(Path(settings.pin_directory), maps.HTTP_PROXY) as table:
            if self._veth.take_changes() or not self._applied or self._applied[0] != settings:
                self._applied = None  # so that a failure is retried
                self._applied = settings, self._connect(settings)
            _, entry = self._applied
            if table.lookup(0) != entry:
                table.update(0, entry)

    def _connect(self, settings: ProxySettings) -> HttpProxy:
        ifindex = self._veth.ensure(settings)
        self._veth.enable_resets()
        with inside(self.path):
            for name, value in _SYSCTLS.items():
                _ensure_sysctl(f"sys/net/ipv4/{name}", value)
        return HttpProxy(ifindex, _read_peer_netns_id(ifindex), _INNER_MAC)

    def remove(self, pins: Path | None) -> None:
        """Tell the BPF programs that there is no proxy, and delete the link."""
        if pins:
            with suppress(DatapathError), Map.open_pinned(pins, maps.HTTP_PROXY) as table:
                table.update(0, HttpProxy(0, 0, bytes(6)))
        self._veth.delete()
        self._veth.close()


def _ensure_sysctl(name: str, value: str) -> None:
    path = Path("/proc", name)
    if path.read_text().strip() == value:
        return
    try:
        path.write_text(value)
    except OSError:  # a container's /proc/sys is read-only, even for a namespace that it created
        proc = open_private_proc()
        try:
            Path(f"/proc/self/fd/{proc}", name).write_text(value)
        finally:
            os.close(proc)


def _read_peer_netns_id(ifindex: int) -> int:
    with RtNetlink() as netlink:
        link = netlink.get(requests.RTM_GETLINK, requests.IFINFOMSG.pack(0, 0, ifindex, 0, 0))
    return int.from_bytes(attributes(link[requests.IFINFOMSG.size :])[requests.IFLA_LINK_NETNSID], sys.byteorder)
