"""Computes the map entries of a *plain* Service, in a third of the general computation's time.

A plain Service has only ClusterIPs and the default options. Its backends are in this cluster, and
have no weights or hints. Most Services are plain, and every node computes their entries at each
start and each change. A test compares the result with that of :mod:`~.desired`. No I/O.
"""

from socket import htons
from typing import Final

from cilia.abi import structs
from cilia.abi.codec import U32
from cilia.abi.enums import BackendFlag, FrontendFlag
from cilia.contracts.services import DEFAULT_WEIGHT, BackendState, Balancing
from services.agent.base.address import parse_packed
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Target
from services.agent.core.balancer.entries import Entries, content_hash
from services.agent.core.balancer.packing import deflate

_DEFAULTS: Final = Balancing()
_ACTIVE, _TERMINATING, _QUARANTINED = BackendState.ACTIVE, BackendState.TERMINATING, BackendState.QUARANTINED
_SELECTABLE: Final = U32.pack(BackendFlag.KEEPS_FLOWS | BackendFlag.IN_CLUSTER_SET)
_KEPT: Final = U32.pack(BackendFlag.KEEPS_FLOWS)
_NO_MAGLEV: Final = U32.pack(0)
_REJECTS: Final = int(FrontendFlag.REJECTS)
_backend, _slot_key, _slot = structs.BACKEND_FORMAT.pack, structs.SLOT_KEY_FORMAT.pack, structs.SLOT_FORMAT.pack
_frontend_key, _frontend = structs.FRONTEND_KEY_FORMAT.pack, structs.FRONTEND_FORMAT.pack


def build_plain_entries(view: ServiceView, *, is_exposed: bool = False) -> Entries | None:
    """Return the map entries of a Service, or None if it is not plain.

    Args:
        is_exposed: Clients outside the cluster may use the ClusterIPs.
    """
    service, rows, host_addresses, redirects = view
    if host_addresses or redirects or service.balancer_ips or service.external_ips or service.balancing != _DEFAULTS:
        return None
    number, scopes = service.id, (0, 1) if is_exposed else (0,)
    backends: dict[bytes, bytes] = {}
    frontends: dict[bytes, bytes] = {}
    slots: set[bytes] = set()
    for cluster_ip in service.cluster_ips:
        is_ipv6, address = ":" in cluster_ip, parse_packed(cluster_ip)
        for index, port in enumerate(service.ports):
            if port.node_port or port.host_port:
                return None
            states = {}
            for key, row in rows.items():
                if row.weight != DEFAULT_WEIGHT or row.cluster or row.for_zones or row.for_nodes:
                    return None
                if (":" in key.address) is is_ipv6 and key.ports[index]:
                    states[parse_packed(key.address), key.ports[index]] = row.state
            if _QUARANTINED in states.values():
                return None
            name, count = _add_backends(number, port.protocol, states, backends, slots)
            for scope in scopes:
                at = _frontend_key(address, htons(port.port), port.protocol, scope)
                frontends[at] = at + _frontend(number, 0, name, 0, 0, count, _REJECTS)
        for scope in scopes:
            at = _frontend_key(address, 0, 0, scope)
            frontends[at] = at + _frontend(number, 0, 0, 0, 0, 0, 0)
    if not frontends:
        return None
    join = b"".join
    return deflate((join(sorted(backends.values())), join(sorted(slots)), b"", b"", join(sorted(frontends.values()))))


def _add_backends(
    service: int, protocol: int, states: dict[Target, BackendState], backends: dict[bytes, bytes], slots: set[bytes]
) -> tuple[int, int]:
    """Add a port's entries to ``backends`` and ``slots``. Return its set's name and size."""
    selectable, values = _ACTIVE if _ACTIVE in states.values() else _TERMINATING, []
    for target in sorted(states):
        address, port = target[0], htons(target[1])
        key = _backend(service, address, port, protocol)
        if states[target] is selectable:
            backends[key] = key + _SELECTABLE
            values.append(_slot(address, port, DEFAULT_WEIGHT, 0, 0))
        else:
            backends.setdefault(key, key + _KEPT)
    name = content_hash(b"".join(values) + _NO_MAGLEV) if values else 0
    for index, value in enumerate(values):
        slots.add(_slot_key(service, index, name) + value)
    return name, len(values)
