"""Host address subsystem: tracks the node's own addresses and maintains cilia_host_addresses."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, Self

from cilia.abi import maps
from cilia.abi.enums import HostAddressKind
from cilia.abi.structs import HostAddressKey
from cilia.bus import Bus
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.ipam import IPAM_ADDRESSES, TellAddresses
from cilia.contracts.messages import ProblemCode
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import Prefix, pack_ip, unpack_ip
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import HOST
from services.agent.base.datapath.maptable import MapTable
from services.agent.base.datapath.netlink.addresses import DeviceAddress, read_addresses
from services.agent.base.datapath.netlink.notifications import Subject
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.host.addresses import HostAddresses
from services.agent.core.host.reconciler import HostAddressReconciler
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem

UNPUBLISHED_DEVICES: Final = (HOST, "docker0", "kube-ipvs0")
"""Devices whose addresses are not published.

Other nodes learn the pod gateways separately, and may have the other addresses themselves.
"""
log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 10.0
MIN_INTERVAL_SECONDS: Final = 1.0
"""Minimum interval between publications, which limits the cost of a flapping address."""


class HostSubsystem(Subsystem):
    """Tracks the addresses of the node's devices.

    Attributes:
        addresses: The current addresses.
    """

    def __init__(self, kernel: Kernel, node: NodeSubsystem, renew: Callable[[Prefix], None]) -> None:
        self.addresses = HostAddresses()
        self._changed = Signal[[]]()
        self._notifications = self.own(kernel.monitor(Subject.ADDRESSES))
        self._table = self.own(host_address_table(kernel, renew))
        registration = node.registration
        self.publication = AddressPublisher(
            node.bus, registration.node, registration.incarnation, lambda: self.addresses.published
        )
        self.publication.renew()
        self._changed.subscribe(self.publication.renew)
        node.registered.subscribe(lambda _: self.publication.renew())  # the cluster may have lost the addresses
        self.reconciler = HostAddressReconciler(
            self.addresses, self._table, read_devices, kernel.links.run, self._changed.emit
        )
        kernel.drift_checks.add("host addresses", self.reconciler.check_drift)

    @classmethod
    async def open(cls, kernel: Kernel, node: NodeSubsystem, ipcache: IpcacheSubsystem) -> Self:
        """Open the map, and write the current addresses to it and to the ipcache."""
        subsystem = cls(kernel, node, ipcache.revisions.renew)
        await subsystem.reconciler.read()
        subsystem.follow(ipcache.reconciler.set_host_addresses)
        return subsystem

    def follow(self, apply: Callable[[frozenset[int]], None]) -> None:
        """Pass the node's addresses to ``apply`` now, and after each change."""
        self._changed.subscribe(lambda: apply(self.addresses.own))
        apply(self.addresses.own)

    def is_published(self) -> bool:
        """Return True if ipam has the node's current addresses."""
        return self.publication.is_done

    def loops(self) -> dict[str, Loop]:
        """Return the loops that watch, read, write and publish the addresses."""
        return {
            "host address notices": lambda: self._notifications.watch(self.reconciler.schedule_read),
            "host address reading": self.reconciler.watch_addresses,
            "host addresses": self.reconciler.run,
            "host address publication": self.publication.run,
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of cilia_host_addresses."""
        host = self.reconciler
        yield LoopStatus(LoopName.HOST_ADDRESSES, host.desired, host.pending, host.failures, host.last_error)

    def errors(self) -> Iterable[str]:
        """Return why addresses could not be written to the map or published."""
        return self.reconciler.last_error, self.publication.last_error

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of host addresses."""
        metrics.gauge("host_addresses", "entries in the map cilia_host_addresses", lambda: self.reconciler.desired)

    def map_entries(self) -> MapEntryCounters:
        """Return a function that counts the entries of cilia_host_addresses."""
        return {maps.HOST_ADDRESSES.name: lambda: self.reconciler.desired}


def host_address_table(
    kernel: Kernel, renew: Callable[[Prefix], None]
) -> MapTable[int, HostAddressKind, HostAddressKey, int]:
    """Open cilia_host_addresses. Writing an address causes its flows to be re-evaluated."""

    def renew_each(addresses: Iterable[int]) -> None:
        for address in addresses:
            renew(Prefix(address))

    return MapTable(
        kernel.objects,
        maps.HOST_ADDRESSES,
        pack_key=lambda address: HostAddressKey(pack_ip(address)),
        pack_value=int,
        unpack=lambda key, kind: (unpack_ip(key.address), HostAddressKind(kind)),
        written=renew_each,
    )


def read_devices() -> tuple[list[DeviceAddress], frozenset[int]]:
    """Return the addresses of all devices, and the devices whose addresses aren't published."""
    with RtNetlink() as netlink:
        return list(read_addresses(netlink)), frozenset(filter(None, map(ifindex, UNPUBLISHED_DEVICES)))


# Publishes the node's IP addresses, so that other nodes recognise traffic from this node.
#
# The agent sends the full list to the ipam component whenever the node registers or an address
# changes, and retries until the request succeeds.


class AddressPublisher:
    """Sends the node's addresses to ipam. The supervisor runs ``run``.

    Args:
        incarnation: Waits for the node's registration, and returns its incarnation.
        addresses: Returns the current addresses.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        incarnation: Callable[[], Awaitable[Incarnation]],
        addresses: Callable[[], tuple[str, ...]],
    ) -> None:
        self._bus = bus
        self._node = node
        self._incarnation = incarnation
        self._addresses = addresses
        self._due = Wakeup()
        self._reported: TellAddresses | None = None
        self.is_done = False
        """No publication is due."""
        self.last_error = ""
        """Why the last publication failed; empty if it succeeded."""

    def renew(self) -> None:
        """Schedule a publication, which is skipped if addresses and incarnation are unchanged."""
        self.is_done = False
        self._due.set()

    async def run(self) -> None:
        """Publish the addresses after each change, until cancelled."""
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            await self._due.wait()
            if await self._publish():
                self.is_done = not self._due.is_set
                backoff.reset()
                await asyncio.sleep(MIN_INTERVAL_SECONDS)
            else:
                self._due.set()
                await backoff.sleep()

    async def _publish(self) -> bool:
        """Publish the addresses. Return False if a retry is needed."""
        request = TellAddresses(self._node, await self._incarnation(), self._addresses())
        if request == self._reported:
            return True
        try:
            await self._bus.call(IPAM_ADDRESSES, request)
        except Refused as error:
            self.last_error = f"failed to publish the node's addresses: {error}"
            log.warning("%s", self.last_error)
            return error.problem.code is ProblemCode.NOT_FOUND  # the next registration publishes them
        except Unavailable as error:
            self.last_error = f"failed to publish the node's addresses: {error}"
            return False
        self._reported, self.last_error = request, ""
        return True
