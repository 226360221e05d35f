"""Computes the BPF map entries that a Service needs on one node (bpf/maps/service.h). No I/O.

The functions keep no state. Most entries are packed straight into bytes, which saves a sixth of the
computing time.
"""

from array import array
from collections.abc import Sequence
from socket import IPPROTO_TCP, IPPROTO_UDP, htons
from typing import Final

from cilia.abi import structs
from cilia.abi.codec import U32
from cilia.abi.enums import BackendFlag, FrontendFlag, FrontendScope
from cilia.contracts.redirects import Redirect
from cilia.contracts.services import DEFAULT_WEIGHT, Algorithm, BackendState, Balancing, Forwarding, Service
from cilia.kernel.datapath.maglev import maglev_table
from services.agent.base.address import pack_ip, parse_packed, prefix
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place, Target, Targets, eligible_backends, leaving_backends
from services.agent.core.balancer.entries import (
    BACKENDS,
    FRONTENDS,
    LAYOUTS,
    MAGLEV,
    SLOTS,
    SOURCE_RANGES,
    Entries,
    Pairs,
    content_hash,
    deflate,
    pack_entries,
)
from services.agent.core.balancer.frontends import Frontend, Kind, Route, redirected_routes, routes_of

PAGE_BYTES: Final = LAYOUTS[MAGLEV].value.size
RANGES_BITS: Final = 96
"""Bits of a source range's key before its address."""
IN_SET: Final = {False: int(BackendFlag.IN_CLUSTER_SET), True: int(BackendFlag.IN_LOCAL_SET)}
KEEPS_FLOWS: Final = int(BackendFlag.KEEPS_FLOWS)
IS_REMOTE: Final = int(BackendFlag.IS_REMOTE)
RANDOM_RANGE: Final = 1 << 16
_DEFAULTS: Final = Balancing()
_ACTIVE, _TERMINATING, _QUARANTINED = BackendState.ACTIVE, BackendState.TERMINATING, BackendState.QUARANTINED
_SELECTABLE: Final = U32.pack(BackendFlag.KEEPS_FLOWS | BackendFlag.IN_CLUSTER_SET)
_KEPT: Final = U32.pack(BackendFlag.KEEPS_FLOWS)
_NO_MAGLEV: Final = U32.pack(0)
_REJECTS: Final = int(FrontendFlag.REJECTS)
_backend, _slot_key, _slot = structs.BACKEND_FORMAT.pack, structs.SLOT_KEY_FORMAT.pack, structs.SLOT_FORMAT.pack
_frontend_key, _frontend = structs.FRONTEND_KEY_FORMAT.pack, structs.FRONTEND_FORMAT.pack


def build_entries(view: ServiceView, here: Place) -> Entries:
    """Return all map entries that a Service needs on a node."""
    return build_plain_entries(view, is_exposed=here.exposes_cluster_ips) or build_any_entries(view, here)


def build_any_entries(view: ServiceView, here: Place) -> Entries:
    """Compute :func:`build_entries` for a Service with any options."""
    draft = _EntryBuilder(view.service)
    for route in routes_of(view, here.node, exposes_cluster_ips=here.exposes_cluster_ips):
        draft.add_route(route, here)
    for policy, route in redirected_routes(view):
        draft.add_redirect(policy, route)
    exposed = view.service.cluster_ips if here.exposes_cluster_ips else ()
    for address in view.service.exclusive_ips + view.service.external_ips + exposed:
        draft.add_address(address, is_external=True)
    for address in view.service.reserved_ips:
        draft.add_address(address, is_external=False)
    return draft.finish()


def build_maglev_table(eligible: Targets, size: int) -> "array[int]":
    """Return the Maglev table for these backends. Each slot is an index into the sorted
    backends.
    """
    named = [(address + port.to_bytes(2), eligible[address, port].weight) for address, port in sorted(eligible)]
    return maglev_table(named, size)


class _EntryBuilder:
    """Builds the map entries of a Service. Ports with the same backends share one backend set."""

    def __init__(self, service: Service) -> None:
        self._id, self._balancing = service.id, service.balancing
        self._maglev = service.balancing.maglev_size if service.balancing.algorithm is Algorithm.MAGLEV else 0
        self._parts: list[Pairs] = [{} for _ in LAYOUTS]
        self._flags: dict[bytes, int] = {}
        self._ranges = self._add_source_ranges() if service.balancing.source_ranges else 0

    def finish(self) -> Entries:
        self._parts[BACKENDS] = dict(zip(self._flags, map(U32.pack, self._flags.values()), strict=True))
        return pack_entries(self._parts)

    def add_route(self, route: Route, here: Place) -> None:
        flags = {
            target: KEEPS_FLOWS * (route.protocol != IPPROTO_UDP or each.state is not BackendState.QUARANTINED)
            | IS_REMOTE * bool(each.cluster)
            for target, each in route.backends.items()
        }
        for is_local in {frontend.is_local for frontend in route.frontends}:
            eligible = eligible_backends(route.backends, here, self._balancing, is_local=is_local)
            name = self._add_backend_set(eligible, self._maglev) if eligible else 0
            for target in eligible:
                flags[target] |= IN_SET[is_local]
            for frontend in route.frontends:
                if frontend.is_local is is_local:
                    self._add_frontend(frontend, route.protocol, name, len(eligible))
            if is_local and eligible and route.protocol == IPPROTO_TCP:
                self._add_handover(route, leaving_backends(route.backends, here))
        for (address, port), bits in flags.items():
            key = structs.BACKEND_FORMAT.pack(self._id, address, htons(port), route.protocol)
            self._flags[key] = self._flags.get(key, 0) | bits

    def add_redirect(self, policy: Redirect, route: Route) -> None:
        """Add a redirected port after the Service's own routes (bpf/lib/lb/redirect.h)."""
        (frontend,), frontends = route.frontends, self._parts[FRONTENDS]
        ready = {target: each for target, each in route.backends.items() if each.state is BackendState.ACTIVE}
        for address, port in route.backends:
            backend = structs.Backend(self._id, address, port, route.protocol)
            flags = self._flags.get(backend.pack(), 0)
            if (address, port) in ready:
                flags |= BackendFlag.IN_REDIRECT_SET
            elif route.protocol != IPPROTO_TCP and not flags & (IN_SET[False] | IN_SET[True]):
                flags |= BackendFlag.SHEDS_FLOWS
            self._flags[backend.pack()] = flags | KEEPS_FLOWS
            if policy.skips_backends:
                client = backend._replace(port=frontend.port).pack()
                self._flags[client] = self._flags.get(client, 0) | BackendFlag.SKIPS_REDIRECT
        key = structs.FrontendKey(parse_packed(frontend.address), frontend.port, route.protocol, FrontendScope.INTERNAL)
        value = structs.Frontend(self._id, 0, self._add_backend_set(ready, 0) if ready else 0, 0, 0, len(ready), 0)
        if policy.address:
            frontends[key.pack()] = value._replace(flags=FrontendFlag.ONLY_REDIRECT).pack()
        elif ready and key.pack() in frontends:
            own = structs.Frontend.unpack(frontends[key.pack()])
            frontends[key.pack()] = own._replace(flags=own.flags | FrontendFlag.HAS_REDIRECT).pack()
            frontends[key._replace(is_external=FrontendScope.REDIRECT).pack()] = value.pack()

    def add_address(self, address: str, *, is_external: bool) -> None:
        """Add the wildcard entry that drops packets to the address's unused ports."""
        key = structs.FRONTEND_KEY_FORMAT.pack(parse_packed(address), 0, 0, is_external)
        self._parts[FRONTENDS][key] = structs.FRONTEND_FORMAT.pack(self._id, 0, 0, 0, 0, 0, 0)

    def _add_frontend(self, frontend: Frontend, protocol: int, name: int, count: int) -> None:
        address = parse_packed(frontend.address)
        key = structs.FRONTEND_KEY_FORMAT.pack(address, htons(frontend.port), protocol, frontend.is_external)
        ranges = self._ranges if frontend.checks_source else 0
        flags = _frontend_flags(frontend, protocol, self._balancing)
        self._parts[FRONTENDS][key] = structs.FRONTEND_FORMAT.pack(
            self._id, self._maglev, name, ranges, self._balancing.affinity_seconds, count, flags
        )

    def _add_handover(self, route: Route, leaving: Targets) -> None:
        """Add the entries that keep connections open when an address moves to this node."""
        flags = FrontendFlag.DSR | FrontendFlag.DENIES_RANGES * self._balancing.denies_ranges
        for frontend in route.frontends if leaving else ():
            if frontend.is_local and frontend.kind in (Kind.LOAD_BALANCER, Kind.EXTERNAL_IP):
                address, name = parse_packed(frontend.address), self._add_backend_set(leaving, 0)
                key = structs.FrontendKey(address, frontend.port, route.protocol, FrontendScope.HANDOVER)
                value = structs.Frontend(self._id, 0, name, self._ranges, 0, len(leaving), flags)
                self._parts[FRONTENDS][key.pack()] = value.pack()

    def _add_backend_set(self, eligible: Targets, maglev: int) -> int:
        targets = sorted(eligible)
        weights = [eligible[target].weight for target in targets]
        slots = [
            structs.SLOT_FORMAT.pack(address, htons(port), weight, yields, alias)
            for (address, port), weight, (yields, alias) in zip(targets, weights, alias_columns(weights), strict=True)
        ]
        name = content_hash(b"".join(slots) + U32.pack(maglev))
        if structs.SLOT_KEY_FORMAT.pack(self._id, 0, name) in self._parts[SLOTS]:
            return name
        self._add_indexed_entries(SLOTS, name, slots)
        if maglev:
            table = build_maglev_table(eligible, maglev).tobytes()
            pages = [table[at : at + PAGE_BYTES].ljust(PAGE_BYTES, b"\0") for at in range(0, len(table), PAGE_BYTES)]
            self._add_indexed_entries(MAGLEV, name, pages)
        return name

    def _add_indexed_entries(self, part: int, name: int, values: list[bytes]) -> None:
        pack_key = structs.SLOT_KEY_FORMAT.pack
        self._parts[part] |= {pack_key(self._id, index, name): each for index, each in enumerate(values)}

    def _add_source_ranges(self) -> int:
        name = content_hash(",".join(sorted(self._balancing.source_ranges)).encode())
        for cidr in self._balancing.source_ranges:
            address, length = prefix(cidr)
            key = structs.SourceRangeKey(RANGES_BITS + length, self._id, name, pack_ip(address))
            self._parts[SOURCE_RANGES][key.pack()] = U32.pack(6 if ":" in cidr else 4)
        return name


def _frontend_flags(frontend: Frontend, protocol: int, balancing: Balancing) -> int:
    is_direct = balancing.forwarding is Forwarding.DSR or (
        balancing.forwarding is Forwarding.HYBRID and protocol == IPPROTO_TCP
    )
    return (
        FrontendFlag.LOCAL * frontend.is_local
        | FrontendFlag.REJECTS * balancing.rejects
        | FrontendFlag.DSR * (is_direct and frontend.is_external)
        | FrontendFlag.DENIES_RANGES * balancing.denies_ranges
        | FrontendFlag.HOST_PORT * (frontend.kind is Kind.HOST_PORT)
        | FrontendFlag.LEAST_LOADED * (balancing.algorithm is Algorithm.LEAST_LOADED)
    )


def alias_columns(weights: Sequence[int]) -> list[tuple[int, int]]:
    """Build the alias table for positive weights.

    The tables use the alias method (Vose, 1991), which needs two uniform random numbers per choice.

    Each column has the number of draws, out of DRAWS, that go to its alias, and the alias's index.
    """
    columns = [(0, 0)] * len(weights)
    if len(set(weights)) == 1:
        return columns
    total = sum(weights)
    heights = [weight * len(weights) for weight in weights]
    short = [index for index, height in enumerate(heights) if height < total]
    tall = [index for index, height in enumerate(heights) if height > total]
    while short:
        index, alias = short.pop(), tall.pop()
        missing = total - heights[index]
        columns[index] = (missing * RANDOM_RANGE // total, alias)
        heights[alias] -= missing
        if heights[alias] != total:
            (short if heights[alias] < total else tall).append(alias)
    return columns


def build_plain_entries(view: ServiceView, *, is_exposed: bool = False) -> Entries | None:
    """Return the map entries of a Service, or None if it is not plain.

    A plain Service has only ClusterIPs and the default options. Its backends are in this cluster,
    and have no weights or hints. Most Services are plain, and every node computes their entries at
    each start and each change. A test compares the result with that of :mod:`~.desired`. No I/O.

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
