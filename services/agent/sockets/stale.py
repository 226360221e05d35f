"""Stale sockets, whose backends have gone: found and destroyed. Blocks, so for a worker thread."""

from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi.codec import U64
from cilia.abi.enums import SocketConstant
from cilia.abi.structs import BACKEND, Backend
from cilia.datapath.descriptor import Descriptor, get_pinned
from cilia.datapath.raw_map import RawMap
from cilia.netns import NoNetworkNamespace, inside, own_netns_cookie
from services.agent.netlink.sock_diag import Connected, SockDiag

CONNECTIONS, UDP_BACKENDS = "socket_connections", "socket_udp_backends"
"""Maps in which sockets have their backends (bpf/lib/socket_memory.h)."""
NODE: Final = "/proc/thread-self/ns/net"


def destroy_stale(pins: Path, pods: Mapping[int, str], gone: Mapping[Backend, int]) -> int:
    """Destroy the sockets of node and pods that services connected to backends; return how many.

    Args:
        pods: Cookie -> path of their network namespaces.
        gone: Backend -> bits of the namespaces that are worth a search.

    Raises:
        DatapathError, OSError: The kernel refuses.
    """
    destroyed = 0
    with (
        Descriptor(get_pinned(pins / CONNECTIONS)) as storage,
        RawMap(get_pinned(pins / UDP_BACKENDS), UDP_BACKENDS) as of_udp,
    ):
        for cookie, netns in {**pods, own_netns_cookie(): NODE}.items():
            bit = 1 << cookie % SocketConstant.NETNS_BITS
            if backends := {backend for backend, bits in gone.items() if bits & bit}:
                with suppress(NoNetworkNamespace), inside(netns), SockDiag() as diag:
                    destroyed += diag.destroy(_connected_to(backends, diag, storage, of_udp))
    return destroyed


def _connected_to(backends: Set[Backend], diag: SockDiag, storage: Descriptor, of_udp: RawMap) -> Iterator[Connected]:
    for protocol in {each.protocol for each in backends}:
        peers = {(each.address, each.port) for each in backends if each.protocol == protocol}
        for found in diag.connected(protocol, storage.fileno(), peers):
            stored = found.stored or of_udp.lookup_bytes(U64.pack(found.cookie))
            if stored and Backend.unpack(stored[: BACKEND.size]) in backends:
                yield found
