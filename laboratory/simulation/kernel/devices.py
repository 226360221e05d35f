"""In-memory devices, routes and addresses of a simulated node.

The agent uses a worker thread for functions that block in the kernel (on the RTNL lock or on RCU).
``MemoryWorker`` runs a fake of each such function instead. Other functions, such as methods of fake
maps, run unchanged.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address
from itertools import count
from socket import if_nameindex
from typing import Any, Final, ParamSpec, TypeVar

from cilia.abi import maps
from cilia.contracts.agent import MapSummary
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.rcu import synchronize_rcu
from laboratory.simulation.kernel.wireguard import MemoryWireguard
from services.agent.base.datapath.loader.devices import NodeDevices, ensure_devices, reapply_host_settings, set_gateways
from services.agent.base.datapath.loader.encryption import DatapathEncryption
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.base.datapath.netlink.worker import Worker
from services.agent.base.reconcile.plan import WriteResult
from services.agent.core.api.mapview import summarise_maps
from services.agent.core.endpoint.host_ends import repair_host_ends
from services.agent.core.endpoint.mtu import change_pod_mtus
from services.agent.core.endpoint.veth import PodLink, PodLinks
from services.agent.core.host.subsystem import read_devices
from services.agent.core.nat.health import check_default_routes
from services.agent.core.routes.desired import Network, Route
from services.agent.core.routes.table import RouteTable
from services.agent.features.encryption.reverse_path import assign_tunnel_address, loosen_filters, restore_filters
from services.agent.features.encryption.routing import remove_routing

P = ParamSpec("P")
R = TypeVar("R")

MTU_BYTES: Final = 1450
HOST, NET, VXLAN, UPLINK = 2, 3, 4, 5
FIRST_POD: Final = 10
WITHOUT_EFFECT: Final[tuple[Callable[..., Any], ...]] = (
    synchronize_rcu,
    reapply_host_settings,
    change_pod_mtus,
    remove_routing,
    assign_tunnel_address,
    loosen_filters,
    restore_filters,
)
"""Functions that change only such state of the kernel as the simulation does not have."""


class MemoryLinks:
    """The links of connected pods, by the name of the host-side interface."""

    def __init__(self) -> None:
        self.indexes: dict[str, int] = {}
        self.connected: dict[str, PodLink] = {}
        self._numbers = count(FIRST_POD)

    def connect(self, link: PodLink) -> int:
        """Create or replace a pod's link; return the index of its host-side interface."""
        self.connected[link.host_interface] = link
        self.indexes[link.host_interface] = next(self._numbers)
        return self.indexes[link.host_interface]

    def disconnect(self, *host_interfaces: str) -> None:
        """Remove pods' links, if they are there."""
        for host_interface in host_interfaces:
            self.connected.pop(host_interface, None)
            self.indexes.pop(host_interface, None)

    def ifindex(self, interface: str) -> int:
        """Return the index of a device, 0 if there is none."""
        return self.indexes.get(interface, 0)

    def close(self) -> None:
        """Leave links as they are."""


class MemoryRoutes:
    """Routes of the agent's protocol number."""

    def __init__(self) -> None:
        self.held: dict[Network, Route] = {}

    def read(self) -> dict[Network, Route]:
        """Return all routes."""
        return dict(self.held)

    def write(self, changes: Mapping[Network, Route | None]) -> WriteResult[Network]:
        """Make and remove (None) routes."""
        for network, route in changes.items():
            if route is None:
                self.held.pop(network, None)
            else:
                self.held[network] = route
        return WriteResult()

    def close(self) -> None:
        """Leave routes as they are."""


class MemoryDevices:
    """Network namespace of a node, with its links, routes and addresses.

    Args:
        ipv4: The node's address on the underlay.
    """

    def __init__(self, ipv4: str) -> None:
        self.ipv4 = ipv4
        self.own = NodeDevices(host=HOST, net=NET, vxlan=VXLAN, uplinks=(UPLINK,), mtu_bytes=MTU_BYTES)
        self.links = MemoryLinks()
        self.routes = MemoryRoutes()
        self.wireguard = MemoryWireguard()
        self.addresses = [DeviceAddress(ip_address(ipv4).packed, 16, UPLINK)]

    def configured(self, encryption: DatapathEncryption) -> NodeDevices:
        """Return the node's own devices for a phase of encryption."""
        wireguard = tuple(map(self.wireguard.ifindex, self.wireguard.devices))
        return replace(self.own, encryption=encryption, wireguard=wireguard)

    def set_gateways(self, _ifindex: int, gateways: Iterable[str]) -> None:
        """Give the node the pods' gateways as addresses."""
        known = {each.address for each in self.addresses}
        fresh = [address for address in (ip_address(gateway).packed for gateway in gateways) if address not in known]
        self.addresses += [DeviceAddress(address, len(address) * 8, HOST) for address in fresh]

    def doubles(self) -> dict[Callable[..., Any], Callable[..., Any]]:
        """Return the fake for each function that the agent passes to a worker."""
        return {
            PodLinks: lambda _blocks: self.links,
            repair_host_ends: lambda _pods: [],
            check_default_routes: lambda _versions: {},
            RouteTable: lambda: self.routes,
            set_gateways: self.set_gateways,
            read_devices: lambda: (list(self.addresses), frozenset((HOST,))),
            if_nameindex: lambda: [(index, name) for name, index in self.links.indexes.items()],
            ensure_devices: lambda _config, _blocks, _before, encryption: self.configured(encryption),
            **dict.fromkeys(WITHOUT_EFFECT, lambda *_: None),
        }


def _summarise_policy_map(objects: LoadedObject) -> tuple[MapSummary, ...]:
    """Return the only map whose capacity the control plane asks for."""
    name = maps.POLICY.name
    return (
        MapSummary(
            name=name,
            kind="hash",
            key_bytes=0,
            value_bytes=0,
            entries=-1,
            memory_bytes=0,
            max_entries=objects.max_entries(name),
        ),
    )


class MemoryWorker(Worker):
    """A worker without a thread. A function runs immediately, and its result arrives after a delay.

    As with a real thread, cancelling the caller does not interrupt the function.
    """

    def __init__(self, devices: MemoryDevices, pause: Callable[[], Awaitable[None]]) -> None:
        self._doubles = devices.doubles()
        self._doubles[summarise_maps] = _summarise_policy_map
        self._pause = pause

    async def run(self, function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the fake of ``function``, or the function itself if it has none."""
        result: R = self._doubles.get(function, function)(*args, **kwargs)
        await self._pause()
        return result


async def no_pause() -> None:
    """Yield to the event loop."""
    await asyncio.sleep(0)
