"""Closes sockets whose Service backend was removed, because a connected socket never selects a new
backend.

The BPF map cilia_connected lists the backends that have had a connected socket, so other backends
are skipped after two map lookups. A backend stays in that map until its sockets are closed, so that
a restarted agent can finish the work.
"""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.codec import U64
from cilia.abi.enums import BackendFlag, SocketConstant
from cilia.abi.structs import BACKEND, Backend
from cilia.kernel.datapath.descriptor import Descriptor, get_pinned
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.raw_map import RawMap
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.net.netns import NoNetworkNamespace, inside, own_netns_cookie
from services.agent.base.datapath.netlink.sock_diag import ConnectedSocket, SockDiag

log = logging.getLogger(__name__)

LINGER_SECONDS: Final = 0.5
"""Delay of the second search, which catches connect() calls in progress during the first."""
RETRY_SECONDS: Final = 0.5
CONNECTIONS, UDP_BACKENDS = "socket_connections", "socket_udp_backends"
"""Maps that store each socket's backend (bpf/lib/socket/state.h)."""
NODE_NETNS: Final = "/proc/thread-self/ns/net"
UNSUPPORTED: Final = frozenset((errno.EOPNOTSUPP, errno.ENOENT, errno.EPROTONOSUPPORT))
"""Errors of a kernel without CONFIG_INET_DIAG_DESTROY, a protocol's module, or sock_diag."""


class SocketTerminator:
    """Schedules the destruction of stale sockets. The supervisor runs ``run`` and ``recheck``.

    Args:
        destroy: Takes backends with their namespace bit masks, destroys their sockets, and returns
            the number of sockets.
    """

    def __init__(self, objects: LoadedObject, destroy: Callable[[Mapping[Backend, int]], Awaitable[int]]) -> None:
        self._connected, self._backends = objects.map(maps.CONNECTED), objects.map(maps.BACKENDS)
        self._destroy = destroy
        self._due: set[Backend] = set()
        self._lingering: set[Backend] = set()
        self._noted = self._done = 0
        self._changed = Broadcast()
        self.destroyed = self.failures = 0
        self.last_error = self._unsupported = ""
        self.queue_backends(self._backends_with_sockets(backend for backend, _ in self._connected.items()))

    @property
    def pending(self) -> int:
        """Number of removals whose sockets haven't been searched for."""
        return self._noted - self._done

    def close(self) -> None:
        """Close the maps."""
        self._connected.close()
        self._backends.close()

    def queue_backends(self, gone: Iterable[Backend]) -> None:
        """Queue backends whose connections must end."""
        was_idle = not self._lingering
        self._lingering.update(gone := list(gone))
        if used := self._backends_with_sockets(gone):
            self._due.update(used)
            self._noted += 1
        if used or was_idle:
            self._changed.notify()

    async def wait_done(self) -> None:
        """Wait until the queued backends' sockets are destroyed, if the kernel supports that."""
        noted = self._noted
        await self._changed.wait_until(lambda: self._done >= noted)

    async def run(self) -> None:
        """Destroy the sockets of each backend as soon as it is queued, until cancelled."""
        while True:
            await self._changed.wait_until(lambda: self._done < self._noted)
            noted, due, self._due = self._noted, self._due, set()
            if await self._destroy_sockets(self._backends_with_sockets(due)):
                self._done = noted
                self._changed.notify()
            else:
                self._due |= due
                await asyncio.sleep(RETRY_SECONDS)

    async def recheck(self) -> None:
        """Search again after a delay, and then delete the cilia_connected entries, until
        cancelled.
        """
        while True:
            await self._changed.wait_until(lambda: bool(self._lingering))
            lingering, self._lingering = self._lingering, set()
            await asyncio.sleep(LINGER_SECONDS)
            if await self._destroy_sockets(used := self._backends_with_sockets(lingering)):
                self._connected.delete_many(self._backends_with_sockets(used).keys() - self._lingering)
            else:
                self._lingering.update(used)

    def _backends_with_sockets(self, backends: Iterable[Backend]) -> dict[Backend, int]:
        """Return the namespace bit masks of the backends that had sockets and are still removed."""
        return {
            backend: bits
            for backend in backends
            if (bits := self._connected.lookup(backend))
            and not (self._backends.lookup(backend) or 0) & BackendFlag.KEEPS_FLOWS
        }

    async def _destroy_sockets(self, gone: Mapping[Backend, int]) -> bool:
        """Destroy the backends' sockets. Return False if that failed and a retry may help."""
        try:
            destroyed = await self._destroy(gone) if gone else 0
        except (DatapathError, OSError) as error:
            self.failures += 1
            previous, self.last_error = (
                self.last_error,
                f"failed to close sockets connected to removed backends: {error}",
            )
            if self.last_error != previous:
                log.error("%s", self.last_error)
            if is_unsupported(error):
                self._unsupported = self.last_error
            return is_unsupported(error)
        self.destroyed += destroyed
        self.last_error = self._unsupported = "" if destroyed else self._unsupported
        return True


# Finds and destroys sockets that are connected to removed Service backends. The functions block, so
# they must run in a worker thread.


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
