"""Keeps the virtual hosts of one listener, and serialises only those that change.

Envoy searches one virtual host for each request. In Gateway API, the routes of less specific host
names compete too, so each virtual host ends with a copy of them. A host that has *tenants* gets
only the routes of those namespaces.
"""

import re
from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import product
from typing import Final

from cilia.contracts.gateway_routes import GatewayRoute
from cilia.envoy.xds.session import ROUTES
from cilia.model.gateway.matching.hosts import best_pattern, covering_patterns, host_rank
from services.gateway.resources.encoding import embed, encode
from services.gateway.resources.retries import RETRY_RESET
from services.gateway.resources.routes import Entry, host_condition

MAX_COPIES: Final = 20_000
"""Copies grow with the product of hosts and wildcard routes. Beyond this number, host names share
a virtual host whose routes compare the host name. That bounds memory, but makes requests slower.
"""
_HOST: Final = "envoy.config.route.v3.VirtualHost"
_GroupKey = tuple[bool, str]
"""Whether the routes are fallbacks, and their host name."""
_Tenants = tuple[str, ...]
_Member = tuple[Entry, bytes]
"""An entry, and its routes as fields of a virtual host."""


def route_table(name: str, hosts: Iterable[bytes]) -> bytes:
    """Join virtual hosts to a route table."""
    head = encode(ROUTES, name=name, ignore_port_in_host_matching=True, request_headers_to_add=[RETRY_RESET])
    return b"".join((head, *hosts))


def misdirected_host(patterns: Iterable[str]) -> bytes:
    """Return a virtual host that makes clients open another connection (RFC 9110, 15.5.20)."""
    domains = sorted(each or "*" for each in patterns)
    routes = [{"match": {"prefix": "/"}, "direct_response": {"status": 421}}]
    return encode(ROUTES, virtual_hosts=[{"name": "misdirected", "domains": domains, "routes": routes}] * bool(domains))


class _Group:
    """The reachable routes of one host name, in order."""

    def __init__(self, pattern: str, members: Sequence[_Member]) -> None:
        last = next((index for index, (entry, _) in enumerate(members) if entry.matches_all), None)
        self._all = tuple(members)
        self._by_tenants: dict[_Tenants, _Group] = {}
        self._members = members[: None if last is None else last + 1]
        self.pattern = pattern
        self.matches_all = last is not None
        self.body = b"".join([body for _, body in self._members])

    def of(self, tenants: _Tenants) -> "_Group":
        """Return the routes of some namespaces; without any, all routes."""
        if not tenants or self._namespaces.issubset(tenants):
            return self
        present = tuple(each for each in tenants if each in self._namespaces)
        if present not in self._by_tenants:
            self._by_tenants[present] = _Group(
                self.pattern, [each for each in self._all if each[0].namespace in present]
            )
        return self._by_tenants[present]

    @cached_property
    def _namespaces(self) -> set[str]:
        return {entry.namespace for entry, _ in self._all}

    @cached_property
    def size(self) -> int:
        return sum(len(entry.routes) for entry, _ in self._members)

    @cached_property
    def guarded_body(self) -> bytes:
        """The routes, once for their host name without a port, and once with a port."""
        if not self.pattern:
            return self.body
        name = self.pattern.removeprefix("*")
        kinds = ("exact", "prefix") if name == self.pattern else ("suffix", "contains")
        guards = [
            host_condition(**{kind: name + end}, ignore_case=True) for kind, end in zip(kinds, ("", ":"), strict=True)
        ]
        return _join(route + guard for guard in guards for entry, _ in self._members for route in entry.routes)


class Hosts:
    """The HTTP routes of the listener with the given host name."""

    def __init__(self, hostname: str) -> None:
        self._hostname = hostname
        self._listeners = frozenset([hostname])
        self._placed: dict[str, list[tuple[_GroupKey, _Member]]] = {}
        self._members: dict[_GroupKey, list[_Member]] = {}
        self._groups: dict[_GroupKey, _Group] = {}
        self._dirty: set[_GroupKey] = {(False, hostname)}
        self._fences: dict[str, list[str]] = {}
        self._tenants: dict[str, _Tenants] = {}
        self._copies: dict[str, int] = {}
        """The name of each virtual host -> the number of routes that it copies."""
        self._bodies: dict[str, bytes] = {}

    def set_foreign(self, patterns: frozenset[str]) -> None:
        """Leave out the host names that belong to other listeners."""
        self._listeners = patterns | {self._hostname}
        self._dirty.update(self._members, ((False, each) for each in self._tenants))

    def add(self, part: str, route: GatewayRoute, patterns: Iterable[str], entries: Sequence[Entry]) -> None:
        """Add a route's entries to its host names."""
        placed = self._placed[part] = []
        for pattern in patterns:
            key = route.is_fallback, pattern
            if route.tenants:
                self._fences.setdefault(part, []).append(pattern)
                self._tenants[pattern] = route.tenants
                self._dirty.add(key)
            is_narrow = route.has_one_label_wildcards and pattern.startswith("*")
            for entry in (_for_one_label(each, pattern) for each in entries) if is_narrow else entries:
                member = entry, _join(entry.routes)
                insort(self._members.setdefault(key, []), member)
                placed.append((key, member))
                self._dirty.add(key)

    def remove(self, part: str) -> None:
        """Remove a route's entries, if it has any."""
        for pattern in self._fences.pop(part, ()):
            self._tenants.pop(pattern, None)
            self._dirty.add((False, pattern))
        for key, member in self._placed.pop(part, ()):
            del self._members[key][bisect_left(self._members[key], member)]
            self._dirty.add(key)

    def serialise(self) -> bytes:
        """Return the virtual hosts as fields of a route table.

        The listener's own host name always has one, so that no other listener gets its requests.
        """
        for host in self._regroup():
            self._bodies.pop(host, None)
            self._copies.pop(host, None)
            has_routes = (False, host) in self._groups or (True, host) in self._groups or host in self._tenants
            if host == self._hostname or (has_routes and best_pattern(host, self._listeners) == self._hostname):
                self._copies[host] = sum(each.size for each in self._competing(host) if each.pattern != host)
        if sum(self._copies.values()) > MAX_COPIES:
            return b"".join(self._serialise_guarded())
        for host in self._copies.keys() - self._bodies.keys():
            self._bodies[host] = _virtual_host([host], (each.body for each in self._competing(host)))
        return b"".join(map(self._bodies.__getitem__, sorted(self._bodies)))

    def _serialise_guarded(self) -> Iterable[bytes]:
        """Yield one virtual host for all host names that have the same tenants."""
        together: dict[_Tenants, list[str]] = {}
        for host in sorted(self._copies):
            together.setdefault(self._tenants.get(host, ()), []).append(host)
        for tenants, hosts in together.items():
            patterns = sorted({each for host in hosts for each in covering_patterns(host)})
            keys = product((False, True), sorted(patterns, key=host_rank))
            yield _virtual_host(
                hosts, (self._groups[key].of(tenants).guarded_body for key in keys if key in self._groups)
            )

    def _regroup(self) -> set[str]:
        """Rebuild the groups that changed. Return the host names that they affect."""
        dirty, self._dirty = self._dirty, set()
        for key in dirty:
            if self._members.get(key):
                self._groups[key] = _Group(key[1], self._members[key])
            else:
                self._members.pop(key, None)
                self._groups.pop(key, None)
        hosts = {pattern for _, pattern in dirty}
        if suffixes := tuple(each[1:] for each in hosts if each[:1] in ("", "*")):
            hosts.update(each for each in self._copies if each.endswith(suffixes))
        return hosts

    def _competing(self, host: str) -> Iterable[_Group]:
        for is_fallback in (False, True):
            for pattern in covering_patterns(host):
                if group := self._groups.get((is_fallback, pattern)):
                    yield (group := group.of(self._tenants.get(host, ())))
                    if group.matches_all:
                        return


def _for_one_label(entry: Entry, pattern: str) -> Entry:
    guard = host_condition(safe_regex={"regex": rf"(?i)[^.]+{re.escape(pattern[1:])}(?::\d+)?"})
    return entry._replace(routes=tuple(route + guard for route in entry.routes), matches_all=False)


def _join(routes: Iterable[bytes]) -> bytes:
    return b"".join(embed(_HOST, "routes", each) for each in routes)


def _virtual_host(patterns: Sequence[str], routes: Iterable[bytes]) -> bytes:
    head = encode(_HOST, name=patterns[0] or "*", domains=[each or "*" for each in patterns])
    return embed(ROUTES, "virtual_hosts", b"".join((head, *routes)))
