"""In-memory WireGuard devices, so that the agent's encryption subsystem runs in a simulation."""

import secrets
import time
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from cilia.contracts.encryption import DEVICES
from services.agent.features.wireguard.driver import Device, Peer

FIRST_INDEX: Final = 6
KEY_BYTES: Final = 32


class MemoryWireguard:
    """The WireGuard driver of one node. Every handshake succeeds immediately."""

    name = "memory"

    def __init__(self) -> None:
        self.devices: dict[str, Device] = {}

    def ifindex(self, device: str) -> int:
        """Return the index of a device, 0 if there is none."""
        return FIRST_INDEX + DEVICES.index(device) if device in self.devices else 0

    def read(self, device: str) -> Device | None:
        """Return a device's state, or None if it does not exist."""
        found = self.devices.get(device)
        return found and found._replace(handshakes=dict.fromkeys(found.peers, time.time()))

    def create(self, device: str) -> None:
        """Create a device without a key."""
        self.devices[device] = Device("", 0, {}, {}, {})

    def delete(self, device: str) -> None:
        """Delete a device, if it exists."""
        self.devices.pop(device, None)

    def generate_key(self, device: str) -> None:
        """Give a device a new key."""
        key = b64encode(secrets.token_bytes(KEY_BYTES)).decode()
        self.devices[device] = self.devices[device]._replace(public_key=key)

    def set_port(self, device: str, port: int) -> None:
        """Set a device's UDP port."""
        self.devices[device] = self.devices[device]._replace(port=port)

    def enlarge_buffers(self, device: str) -> None:
        """Do nothing, because the simulation has no sockets."""

    def write_peers(self, device: str, changes: Mapping[str, Peer | None]) -> None:
        """Remove the peers with None, and add or replace the others."""
        peers = {key: peer for key, peer in {**self.devices[device].peers, **changes}.items() if peer}
        self.devices[device] = self.devices[device]._replace(peers=peers)

    def start_handshakes(self, device: str, peers: Iterable[str]) -> None:
        """Do nothing, because every peer has a session."""


async def _pass_trial(*_: object) -> str:
    """Find no problem, because the simulation has no firewalls."""
    return ""


@contextmanager
def wireguard_in_memory(current: Callable[[], MemoryWireguard]) -> Iterator[None]:
    """Replace the kernel calls of encryption that the agent does not pass to a worker one by one.

    Args:
        current: Returns the driver of the node whose agent is running.
    """
    users_of_ifindex = (
        "features.encryption.reconciler",
        "features.encryption.devices",
        "base.datapath.loader.encryption",
    )
    fakes: dict[str, Callable[..., object]] = {
        "features.encryption.reconciler.KernelDriver": current,
        "features.encryption.reconciler.write_routing": lambda *_, **__: None,
        "features.encryption.devices.WireguardDevices._configure_link": lambda *_: None,
        "features.encryption.devices.WireguardDevices.read_counters": lambda devices: devices.states.values(),
        "features.encryption.trial.Trial.find_problem": _pass_trial,
        **{f"{module}.ifindex": lambda device: current().ifindex(device) for module in users_of_ifindex},
    }
    with ExitStack() as stack:
        for name, fake in fakes.items():
            stack.enter_context(patch(f"services.agent.{name}", fake))
        yield
