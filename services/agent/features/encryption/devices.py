"""Keeps the node's WireGuard devices and their peers in sync with the cluster's desired encryption
state.

The kernel holds all state, so a restarted agent continues with the same keys and sessions. Calls
block, and must run in the worker thread that configures network devices.
"""

import logging
import math
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.contracts.encryption import DEVICES, DeviceState, Phase, Plan, Rotation
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import WireguardKey
from cilia.runtime.netlink.requests import add_address, disable_link_local, set_mtu, set_up
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.loader.sysctls import enable_ipv6, loosen_rp_filter
from services.agent.base.datapath.netlink.queries import ifindex, read_links
from services.agent.features.encryption.desired import Members, NodePeer, desired_peers, peer_changes
from services.agent.features.encryption.handshakes import Handshakes
from services.agent.features.wireguard.driver import Device, Driver

log = logging.getLogger(__name__)

ADDRESSES: Final = ("127.193.26.1", "127.193.26.2")
"""Unused addresses by slot. On a device without an address, even a loose rp_filter is strict."""
SESSION_SECONDS: Final = 120
"""Age at which WireGuard renews a session."""


class WireguardDevices:
    """The devices of one node.

    Attributes:
        states: The devices by slot, as of the latest call and without counters.
    """

    def __init__(self, driver: Driver, *, has_ipv6: bool) -> None:
        self.driver = driver
        self.states: dict[int, DeviceState] = {}
        self._has_ipv6 = has_ipv6
        self._found: dict[int, Device] = {}
        self._handshakes: dict[int, Handshakes] = {}

    @property
    def keys(self) -> tuple[WireguardKey, ...]:
        """The public keys to publish."""
        return tuple(WireguardKey(slot, each.public_key, each.port) for slot, each in sorted(self.states.items()))

    @property
    def seconds_until_due(self) -> float:
        """The time until handshakes need another call of :meth:`write_peers`, or infinity."""
        return min((each.next_due for each in self._handshakes.values()), default=math.inf) - time.monotonic()

    def ensure(self, slot: int, port: int, mtu_bytes: int, *, replaces_key: bool = False) -> None:
        """Create or repair a device, and read its peers."""
        name = DEVICES[slot]
        device = self.driver.read(name)
        if device is None:
            self._forget_device(slot)
            self.driver.create(name)
        needs_key = device is None or not device.public_key or replaces_key
        if needs_key:
            self.driver.generate_key(name)
            if device and device.peers:  # their handshakes and counters belong to the old key
                self.driver.write_peers(name, dict.fromkeys(device.peers))
            log.info("generated a new WireGuard key for %s", name)
        if needs_port := device is None or device.port != port:
            self.driver.set_port(name, port)
        if self._configure_link(slot, port, mtu_bytes) or needs_port:
            self.driver.enlarge_buffers(name)
        if (device := self.driver.read(name) if needs_key else device) is None:
            raise OSError(f"{name} was deleted while it was being configured")
        self._found[slot] = device
        self.states = self.states | {slot: DeviceState(name, device.public_key, port, len(device.peers))}

    def remove(self, slot: int) -> None:
        """Delete a device with its key."""
        if slot in self.states or ifindex(DEVICES[slot]):
            self.driver.delete(DEVICES[slot])
        self._forget_device(slot)

    def write_peers(self, slot: int, plan: Plan, members: Members) -> list[NodeName]:
        """Write the peers after :meth:`ensure`; return the nodes whose handshake is outstanding."""
        name, device, now = DEVICES[slot], self._found.pop(slot), time.monotonic()
        wanted = desired_peers(members.nodes, slot)
        wanted.pop(device.public_key, None)
        if changes := peer_changes(device.peers, wanted, members.kept):
            self.driver.write_peers(name, changes)
        count = sum(peer is not None for peer in (device.peers | changes).values())
        self.states = self.states | {slot: DeviceState(name, device.public_key, plan.port + slot, count)}
        handshakes = self._handshakes.get(slot)
        # The peers do not know a new key yet. They greet this node when they learn it.
        is_known = handshakes.own_key == device.public_key if handshakes else bool(device.peers)
        if handshakes is None or not is_known:
            handshakes = self._handshakes[slot] = Handshakes(device.public_key)
        if slot == plan.step.sending_slot:
            added = wanted.keys() - device.peers.keys()
            handshakes.check_peers(added, now)
            if is_known:
                handshakes.add_peers(added, now)
        if stalled := {key: wanted[key] for key in handshakes.take_stalled(device, now) if key in wanted}:
            self._restart_handshakes(name, stalled)
        needed = (
            {key for key, each in wanted.items() if not plan.skips(each.node)}
            if _needs_handshakes(plan, slot)
            else set()
        )
        expired = {key for key in needed if device.handshakes.get(key, 0) < time.time() - SESSION_SECONDS}
        if due := [key for key in handshakes.take_due(expired, now) if key in wanted]:
            self.driver.start_handshakes(name, due)
        return sorted(wanted[key].node for key in needed - device.handshakes.keys())

    def read_counters(self) -> Iterator[DeviceState]:
        """Yield the devices with their counters. This does not block, and may run in any thread."""
        lines = Path("/proc/thread-self/net/dev").read_text(errors="replace").splitlines()
        counters = {name.strip(): rest.split() for name, _, rest in (line.partition(":") for line in lines)}
        for each in self.states.values():
            if found := counters.get(each.name):
                yield DeviceState(
                    each.name, each.public_key, each.port, each.peers, *(int(found[at]) for at in (9, 1, 8, 0))
                )

    def _restart_handshakes(self, name: str, peers: Mapping[str, NodePeer]) -> None:
        """Remove and add the peers, because WireGuard sends a peer only one initiation in 5 s."""
        log.info("restarting the stalled WireGuard handshake with %s", ", ".join(each.node for each in peers.values()))
        self.driver.write_peers(name, dict.fromkeys(peers))
        self.driver.write_peers(name, {key: each.peer for key, each in peers.items()})
        self.driver.start_handshakes(name, peers)

    def _forget_device(self, slot: int) -> None:
        self.states = {other: each for other, each in self.states.items() if other != slot}
        self._handshakes.pop(slot, None)

    def _configure_link(self, slot: int, port: int, mtu_bytes: int) -> bool:
        """Return True if the link had to be changed."""
        name = DEVICES[slot]
        index = ifindex(name)
        loosen_rp_filter(name)  # the route back to a peer leads through an uplink
        with RtNetlink() as netlink:
            with suppress(FileExistsError):
                netlink.call(*add_address(index, ADDRESSES[slot]))
            link = read_links(netlink).get(index)
            if link and link.is_up and link.mtu_bytes == mtu_bytes:
                return False
            netlink.call(*set_mtu(index, mtu_bytes))
            with suppress(OSError):  # without IPv6, or with an MTU that is too small for it
                netlink.call(*disable_link_local(index))
                if self._has_ipv6:
                    enable_ipv6(name)
            try:
                netlink.call(*set_up(index))
            except OSError as error:
                raise OSError(error.errno, f"failed to start {name} on UDP port {port}: {error.strerror}") from error
        return True


def _needs_handshakes(plan: Plan, slot: int) -> bool:
    step = plan.step
    return slot == step.slots[-1] and (step.phase is Phase.HANDSHAKES or step.rotation is Rotation.HANDSHAKES)
