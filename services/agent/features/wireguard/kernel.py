"""The driver for the kernel's WireGuard, which is configured over generic netlink."""

import errno
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from cilia.runtime.netlink.generic import NETLINK_GENERIC, find_family
from cilia.runtime.netlink.requests import new_wireguard
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute
from services.agent.features.wireguard import messages
from services.agent.features.wireguard.driver import Device, Peer
from services.agent.features.wireguard.host import delete_link, explain_failure, link_exists, require_free_port

NO_WIREGUARD: Final = "this kernel has no WireGuard; install its module 'wireguard' (CONFIG_WIREGUARD)"


class KernelDriver:
    """Implements :class:`Driver`. It keeps no socket open."""

    name = "kernel"

    def read(self, device: str) -> Device | None:
        """Return a device's state, or None if it does not exist."""
        if not link_exists(device):
            return None
        with explain_failure("read", device), RtNetlink(NETLINK_GENERIC) as netlink:
            return messages.parse_device(netlink.dump(_require_family(), messages.header(messages.GET_DEVICE, device)))

    def create(self, device: str) -> None:
        """Create a device that is down and has no key."""
        with explain_failure("create", device), RtNetlink() as netlink:
            _require_family()
            netlink.call(*new_wireguard(device))

    def delete(self, device: str) -> None:
        """Delete a device, if it exists.

        The peers are removed first. Otherwise the kernel waits one RCU grace period for each peer
        when it frees the device, which takes over a minute for 5,000 peers. A removal runs under
        RTNL, where the kernel expedites that wait.
        """
        with suppress(OSError):  # a link of another kind has no peers
            if state := self.read(device):
                self.write_peers(device, dict.fromkeys(state.peers))
        with explain_failure("delete", device):
            delete_link(device)

    def generate_key(self, device: str) -> None:
        """Give a device a new private key. The kernel clamps the random bytes for Curve25519."""
        with explain_failure("set the key of", device):
            _set_device(device, [attribute(messages.DEVICE_PRIVATE_KEY, os.urandom(32))])

    def set_port(self, device: str, port: int) -> None:
        """Set a device's UDP port."""
        if (state := self.read(device)) and state.port == port:
            return
        with explain_failure("set the port of", device):
            require_free_port(port)
            _set_device(device, [attribute(messages.DEVICE_LISTEN_PORT, messages.U16.pack(port))])

    def enlarge_buffers(self, device: str) -> None:
        """Do nothing, because the kernel does not queue packets in a socket."""

    def write_peers(self, device: str, changes: Mapping[str, Peer | None]) -> None:
        """Remove the peers with None, and then add or replace the others."""
        with explain_failure("write the peers of", device):
            entries = [messages.remove_peer(key) for key, peer in changes.items() if peer is None]
            entries += [entry for key, peer in changes.items() if peer for entry in messages.set_peer(key, peer)]
            _set_device(device, messages.batch_peers(entries))

    def start_handshakes(self, device: str, peers: Iterable[str]) -> None:
        """Send one keepalive to each peer, which starts a handshake if one is needed."""
        with explain_failure("start handshakes on", device):
            _set_device(device, messages.batch_peers(map(messages.send_keepalive, peers)))


def _require_family() -> int:
    if (family := find_family("wireguard")) is None:
        raise OSError(errno.EOPNOTSUPP, NO_WIREGUARD)
    return family


def _set_device(device: str, bodies: Iterable[bytes]) -> None:
    family = _require_family()
    with RtNetlink(NETLINK_GENERIC) as netlink:
        for body in bodies:
            netlink.call(family, 0, messages.header(messages.SET_DEVICE, device) + body)
