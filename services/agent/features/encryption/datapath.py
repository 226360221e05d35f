"""Switches this node's BPF programs, ipcache, routes and pod MTUs as the cluster turns WireGuard
encryption on or off in phases.

The changes are ordered so that packets have a working path at every moment.
"""

from collections.abc import Callable, Mapping, Set

from cilia.abi import maps
from cilia.abi.structs import IpcacheKey
from services.agent.base.address import Prefix, pack_ip
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import inner_mtu
from services.agent.base.datapath.loader.encryption import UNENCRYPTED, DatapathEncryption
from services.agent.core.endpoint.drift import is_linked
from services.agent.core.endpoint.mtu import change_pod_mtus
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.routes.reconciler import RouteReconciler
from services.agent.features.mesh.follower import RemoteClusterSync


class Datapath:
    """The parts of the node that other subsystems own and that encryption changes."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        ipcache: IpcacheSubsystem,
        routes: RouteReconciler,
        mesh: RemoteClusterSync,
        pods: Endpoints,
    ) -> None:
        self._config, self._kernel = config, kernel
        self._ipcache, self._routes, self.mesh, self._pods = ipcache, routes, mesh, pods
        self._is_native = config.routing is RoutingMode.NATIVE
        self._applied: DatapathEncryption | None = None
        loaded = kernel.devices.encryption
        mesh.set_encrypted(is_on=bool(loaded.port))
        if self._is_native and loaded.encrypts:
            routes.set_encrypted(kernel.devices.vxlan)

    @property
    def is_written(self) -> bool:
        """Whether the kernel has the ipcache entries and routes that native routing needs."""
        plans = (self._ipcache.reconciler.plan, self._routes.plan)
        return not self._is_native or all(plan.is_complete and plan.pending == plan.refusals for plan in plans)

    async def apply(self, wanted: DatapathEncryption, wireguard: Set[int]) -> None:
        """Enforce a phase, and attach the BPF programs to the WireGuard devices."""
        if wanted == self._applied:
            await self._kernel.host.set_encryption(wanted, wireguard)
            return
        self._applied = None
        underlay = self._kernel.devices.underlay_mtu_bytes
        low, high = (inner_mtu(self._config, underlay, each) for each in (DatapathEncryption(port=1), UNENCRYPTED))
        if not wanted.encrypts:
            await self._route_into_tunnel(0)
        if wanted.port:
            await self._change_mtus(lambda mtu: min(mtu, low))
        else:
            await self._set_tunnels(is_on=False)
        await self._kernel.host.set_encryption(wanted, wireguard)
        if wanted.port:
            await self._set_tunnels(is_on=True)
        else:
            await self._change_mtus(lambda mtu: high if mtu == low else mtu)
        self._ipcache.revisions.invalidate_all_flows()
        if wanted.encrypts:
            await self._route_into_tunnel(self._kernel.devices.vxlan)
        self._applied = wanted

    def write_prefixes(self, prefixes: Mapping[Prefix, int], *, prunes: bool) -> None:
        """Write cilia_encrypted. This reads the whole map, so it should run in a worker thread."""
        wanted = {IpcacheKey(each.length, pack_ip(each.address)): kind for each, kind in prefixes.items()}
        with self._kernel.objects.map(maps.ENCRYPTED) as table:
            found = dict(table.items())
            missing = (each for each in wanted.items() if found.get(each[0]) != each[1])
            table.update_many(sorted(missing, reverse=True))  # an exclusion before its pool
            if prunes:
                table.delete_many(sorted(found.keys() - wanted.keys()))

    async def _set_tunnels(self, *, is_on: bool) -> None:
        self._ipcache.desired.set_tunnels(tunnels=is_on or self._config.has_tunnel)
        self.mesh.set_encrypted(is_on=is_on)
        await self._ipcache.reconciler.write_all()
        self._ipcache.reconciler.wake()

    async def _route_into_tunnel(self, vxlan: int) -> None:
        if self._is_native:
            routes = self._routes
            routes.set_encrypted(vxlan)
            routes.take_changes()
            await routes.written.wait_until(lambda: routes.pending == routes.plan.refusals)

    async def _change_mtus(self, new_mtu: Callable[[int], int]) -> None:
        pods = {pod.ifindex: pod.netns for pod in self._pods if is_linked(pod)}
        await self._kernel.links.run(change_pod_mtus, pods, new_mtu)
