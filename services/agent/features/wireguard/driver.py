"""The interface to a WireGuard implementation.

All calls block, and raise OSError with a message for users. A private key never leaves a driver.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple, Protocol


class Peer(NamedTuple):
    """The configuration of a peer."""

    address: str
    """IPv4 address of its endpoint."""
    port: int
    allowed: frozenset[str]
    """Its allowed IPs, in canonical form. A single address has no prefix length."""


class Device(NamedTuple):
    """The state of a device. Keys are in base64."""

    public_key: str
    """Empty if the device has no key."""
    port: int
    peers: dict[str, Peer]
    handshakes: dict[str, float]
    """Unix time of the latest handshake, for the peers that have completed one."""
    received_bytes: dict[str, int]
    """Size of the valid messages from each peer. It includes the messages of handshakes."""


class Driver(Protocol):
    """Creates and configures devices in the caller's network namespace."""

    name: str

    def read(self, device: str) -> Device | None:
        """Return a device's state, or None if it does not exist."""
        ...

    def create(self, device: str) -> None:
        """Create a device that is down and has no key."""
        ...

    def delete(self, device: str) -> None:
        """Delete a device, if it exists."""
        ...

    def generate_key(self, device: str) -> None:
        """Give a device a new private key."""
        ...

    def set_port(self, device: str, port: int) -> None:
        """Set a device's UDP port."""
        ...

    def enlarge_buffers(self, device: str) -> None:
        """Let a device queue bursts of packets. Call this after it went up, or changed its port."""
        ...

    def write_peers(self, device: str, changes: Mapping[str, Peer | None]) -> None:
        """Remove the peers with None, and then add or replace the others."""
        ...

    def start_handshakes(self, device: str, peers: Iterable[str]) -> None:
        """Send one keepalive to each peer, which starts a handshake if one is needed."""
        ...
