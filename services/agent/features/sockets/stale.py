"""Finds and destroys sockets that are connected to removed Service backends. The functions block,
so they must run in a worker thread.
"""

import errno
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.codec import U64
from cilia.abi.enums import BackendFlag, SocketConstant
from cilia.abi.structs import BACKEND, Backend
from cilia.kernel.datapath.descriptor import Descriptor, get_pinned
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.raw_map import RawMap
from cilia.runtime.net.netns import NoNetworkNamespace, inside, own_netns_cookie
from services.agent.base.datapath.netlink.sock_diag import ConnectedSocket, SockDiag

CONNECTIONS, UDP_BACKENDS = "socket_connections", "socket_udp_backends"
"""Maps that store each socket's backend (bpf/lib/socket/state.h)."""
NODE_NETNS: Final = "/proc/thread-self/ns/net"
UNSUPPORTED: Final = frozenset((errno.EOPNOTSUPP, errno.ENOENT, errno.EPROTONOSUPPORT))
"""Errors of a kernel without CONFIG_INET_DIAG_DESTROY, a protocol's module, or sock_diag."""


def is_unsupported(error: Exception) -> bool:
    """Return True if no further attempt can succeed on this kernel."""
    return isinstance(error, OSError) and error.errno in UNSUPPORTED


def destroy_stale(pins: Path, pods: Mapping[int, str], gone: Mapping[Backend, int]) -> int:
    """Destroy host and pod sockets that were balanced to removed backends, and return their number.

    Args:
        pods: Network namespace cookie -> path, for each pod.
        gone: Backend -> bit mask of the namespaces that may have sockets connected to it.

    Raises:
        DatapathError, OSError: The kernel refused. Other namespaces and protocols were searched.
    """
    destroyed, errors = 0, list[OSError]()
    with (
        Descriptor(get_pinned(pins / CONNECTIONS)) as storage,
        RawMap(get_pinned(pins / UDP_BACKENDS), UDP_BACKENDS) as of_udp,
        Map.open_pinned(pins, maps.BACKENDS) as present,
    ):
        for cookie, netns in {**pods, own_netns_cookie(): NODE_NETNS}.items():
            bit = 1 << cookie % SocketConstant.NETNS_BITS
            backends = {backend for backend, bits in gone.items() if bits & bit}
            for protocol in {each.protocol for each in backends}:
                try:
                    with suppress(NoNetworkNamespace), inside(netns), SockDiag() as diag:
                        peers = {(each.address, each.port) for each in backends if each.protocol == protocol}
                        found = diag.connected(protocol, storage.fileno(), peers)
                        destroyed += diag.destroy(each for each in found if _is_stale(each, backends, of_udp, present))
                except OSError as error:
                    errors.append(error)
    if errors:
        raise min(errors, key=is_unsupported)
    return destroyed


def _is_stale(found: ConnectedSocket, gone: set[Backend], of_udp: RawMap, present: Map[Backend, int]) -> bool:
    """Return True if a socket's backend is still gone: it may have come back during the search."""
    stored = found.stored or of_udp.lookup_bytes(U64.pack(found.cookie))
    if not stored:
        return False
    backend = Backend.unpack(stored[: BACKEND.size])
    return backend in gone and not (present.lookup(backend) or 0) & BackendFlag.KEEPS_FLOWS
