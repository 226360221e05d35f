"""Reads from the BPF maps how this node's pods reach the address of another node."""

from ipaddress import IPv4Address

from cilia.abi import maps
from cilia.abi.structs import IpcacheKey
from cilia.contracts.identities import is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.loadbalancer import NodePath
from services.agent.base.address import HOST_BITS
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.kernel import Kernel


class NodePaths:
    """Follows ``is_non_masquerade()`` of bpf/lib/nat/masquerade.h. Addresses are packed."""

    def __init__(self, config: Config, kernel: Kernel) -> None:
        self._config, self._kernel = config, kernel
        self._ipcache = kernel.objects.map(maps.IPCACHE)

    def close(self) -> None:
        """Close the map."""
        self._ipcache.close()

    def is_other_node(self, address: bytes) -> bool:
        """Return True if another node has an address."""
        entry = self._ipcache.lookup(IpcacheKey(HOST_BITS, address))
        return entry is not None and is_remote_node(Identity(entry.identity))

    def find(self, address: bytes) -> NodePath:
        """Return how a pod's new connection reaches an address of another node."""
        key = IpcacheKey(HOST_BITS, address)
        entry = self._ipcache.lookup(key)
        if self._config.host_firewall or not self._is_behind_tunnel(entry.tunnel if entry else 0):
            return NodePath.ROUTED
        with self._kernel.objects.map(maps.NON_MASQUERADE) as excluded:
            is_masqueraded = self._config.masquerade and excluded.lookup(key) is None
        if is_masqueraded:
            return NodePath.MASQUERADED
        return NodePath.ROUTED if self._kernel.devices.encryption.encrypts else NodePath.REFUSED

    def _is_behind_tunnel(self, node: int) -> bool:
        if self._config.routing is not RoutingMode.NATIVE:
            return True
        devices = self._kernel.devices
        link = devices.subnets.get(4) if self._config.native_fallback is NativeFallback.TUNNEL else None
        return bool(node) and (devices.encryption.encrypts or (link is not None and IPv4Address(node) not in link))
