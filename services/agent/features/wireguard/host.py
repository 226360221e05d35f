"""Helpers for network devices and UDP ports, shared by the drivers for kernel WireGuard and
wireguard-go. They act in the calling thread's network namespace.
"""

import errno
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cilia.runtime.netlink import requests
from cilia.runtime.netlink.rtnetlink import RtNetlink


@contextmanager
def explain_failure(action: str, device: str) -> Iterator[None]:
    """Add the action and the device to the message of an OSError."""
    try:
        yield
    except OSError as error:
        message = f"failed to {action} WireGuard device {device}: {error.strerror or error}"
        raise OSError(error.errno or errno.EIO, message) from None


def link_exists(device: str) -> bool:
    """Return True if a link of this name exists."""
    try:
        socket.if_nametoindex(device)
    except OSError:
        return False
    return True


def delete_link(device: str) -> None:
    """Delete a link, if it exists."""
    with RtNetlink() as netlink:
        try:
            netlink.call(*requests.delete_link(device))
        except OSError as error:
            if error.errno != errno.ENODEV:
                raise


def is_port_bound(port: int) -> bool:
    """Return True if a UDP socket has the port. A trial bind could race with the port's owner."""
    tables = [Path("/proc/thread-self/net", name) for name in ("udp", "udp6")]
    rows = (row for table in tables if table.exists() for row in table.read_text().splitlines())
    return any(row.split()[1].endswith(f":{port:04X}") for row in rows)


def require_free_port(port: int) -> None:
    """Raise OSError if a UDP port is taken. A device would notice that only when it goes up."""
    if is_port_bound(port):
        advice = (
            f"stop the program that uses it ('ss -uap sport {port}', 'wg show'), "
            "or change the ipam component's setting wireguard_port"
        )
        raise OSError(errno.EADDRINUSE, f"UDP port {port} is in use; {advice}")
