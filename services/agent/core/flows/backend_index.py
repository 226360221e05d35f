"""Finds the Services of which an address is a backend. No I/O.

Only the node that translates a packet sees its frontend. The backend's node does not, and no node
does if the client's socket was load-balanced. Their flows name the backend's Services instead.
"""

import sys
from array import array
from collections import defaultdict
from collections.abc import Set
from typing import Final

from cilia.contracts.services import BackendKey
from services.agent.base.address import parse_packed
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.balancer.frontends import redirected_routes

MAX_SERVICES: Final = 16
"""Services that a flow names, so that a batch of flows fits into a message."""
_PORT_MASK: Final = 0xFFFF
_BUCKET_SHIFT: Final = 54
_HASH_BYTES: Final = slice(2, 8) if sys.byteorder == "little" else slice(0, 6)
_NONE: Final[Set[BackendKey]] = frozenset()


class BackendIndex:
    """The backends of all Services, in 16 bytes each, because a node may have 20,000 Services.

    A key is a 48-bit hash of the address and the protocol, followed by the port. The keys are in
    1,024 unsorted arrays, each short enough for a search of its bytes.
    """

    def __init__(self, directory: ServiceDirectory) -> None:
        self._buckets: dict[int, tuple[array[int], list[str]]] = defaultdict(lambda: (array("q"), []))
        for name, view in directory.views.items():
            self._update_service(name, None, view)
        directory.service_changed.subscribe(self._update_service)

    def find(self, address: bytes, protocol: int) -> dict[int, tuple[str, ...]]:
        """Return the sorted names of an address's Services, by the backend's port."""
        first, found = _key(address, protocol, 0), defaultdict[int, list[str]](list)
        keys, names = self._buckets[first >> _BUCKET_SHIFT]
        packed, wanted = keys.tobytes(), first.to_bytes(8, sys.byteorder, signed=True)[_HASH_BYTES]
        at = -1
        while (at := packed.find(wanted, at + 1)) >= 0:
            if at % 8 == _HASH_BYTES.start:
                found[keys[at // 8] & _PORT_MASK].append(names[at // 8])
        return {port: tuple(sorted(set(services))[:MAX_SERVICES]) for port, services in found.items()}

    def _update_service(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        old, new = before.backends.keys() if before else _NONE, after.backends.keys() if after else _NONE
        if before and after and before.service == after.service:
            old, new = old - new, new - old
        for key in _keys_of(before, old) if before else ():
            keys, names = self._buckets[key >> _BUCKET_SHIFT]
            at = keys.index(key)
            while names[at] != name:
                at = keys.index(key, at + 1)
            del keys[at], names[at]
        for key in _keys_of(after, new) if after else ():
            keys, names = self._buckets[key >> _BUCKET_SHIFT]
            keys.append(key)
            names.append(name)


def _key(address: bytes, protocol: int, port: int) -> int:
    return hash((address, protocol)) & ~_PORT_MASK | port & _PORT_MASK


def _keys_of(view: ServiceView, backends: Set[BackendKey]) -> list[int]:
    """Return the keys of some of a Service's backends, and of its redirects. Keys may repeat."""
    if not view.service.cluster_ips:
        return []
    keys = []
    for index, port in enumerate(view.service.ports):
        for backend in backends:
            try:
                if target := backend.ports[index]:
                    keys.append(_key(parse_packed(backend.address), port.protocol, target))
            except (OSError, ValueError, IndexError):  # the load balancer reports an invalid row
                continue
    for _, route in redirected_routes(view) if view.redirects else ():
        keys += (_key(at, route.protocol, number) for at, number in route.backends)
    return keys
