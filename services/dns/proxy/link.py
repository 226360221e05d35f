"""Connects the DNS proxy's network namespace to the node with a veth pair, and registers that
device in the BPF map ``cilia_dns_proxy``.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import DnsProxy
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.proxy_link import ProxyVeth
from cilia.model.dns.files import PROXY_DEVICE, ProxySettings

_INNER_MAC: Final = bytes.fromhex("02c111a00053")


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
