"""Finds the open connections of clients that have lost a backend, so that the agent aborts them.

Envoy checks a client only when a request or a connection begins, and does not tell which backend a
stream uses. All of a client's connections to a port therefore end if that port leads to a backend
that the client has lost, and Envoy has a connection to that backend.
"""

import re
import socket
import struct
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import DecodeError
from msgspec.msgpack import Decoder

from cilia.contracts.gateway_denials import listener_name
from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import GatewayListener, GatewayPart
from cilia.envoy.gateway_link import (
    MAX_REVOKED,
    DeniedBackends,
    EntryKey,
    EntryKind,
    Target,
    backends_key,
    upstreams_of,
)

Entries = Mapping[EntryKey, bytes]
_End = tuple[str, int]
_TABLES: Final = Path("/proc/net/tcp"), Path("/proc/net/tcp6")
_PEER: Final = re.compile(r":\w{4} (\w+):")
_LISTENING: Final = "0A"
_NOTHING: Final = DeniedBackends(())
_decode_group: Final = Decoder(DeniedBackends).decode
_decode_part: Final = Decoder(GatewayPart).decode
_decode_targets: Final = Decoder(tuple[Target, ...]).decode


class _Socket(NamedTuple):
    """A line of /proc/net/tcp. Addresses keep the form that they have there."""

    address: str
    port: int
    peer: str
    peer_port: int
    state: str
    inode: int


class Revocations:
    """The denials of one Envoy, and its sockets that must end."""

    def __init__(self) -> None:
        self._groups: dict[str, DeniedBackends] = {}
        self._clients: dict[str, DeniedBackends] = {}
        self._backends: frozenset[str] = frozenset()
        self._previous_backends: frozenset[str] = frozenset()
        self._changes: dict[str, tuple[DeniedBackends, DeniedBackends]] = {}
        """The previous and the new group of each changed client, by its address in /proc."""
        self._revoked: set[int] = set()

    def note(self, entries: Entries, changed: Collection[EntryKey]) -> None:
        """Record the changes that Envoy gets next."""
        for name in (name for kind, name in changed if kind == EntryKind.DENIED):
            self._groups.pop(name, None)
            if value := entries.get((EntryKind.DENIED, name)):
                self._groups[name] = _decode_group(value)
        self._changes, self._previous_backends = {}, self._backends
        for address in (name for kind, name in changed if kind == EntryKind.CLIENT):
            old = self._clients.pop(address, _NOTHING)
            if new := self._groups.get(entries.get((EntryKind.CLIENT, address), b"").decode()):
                self._clients[address] = new
                self._changes[_as_in_proc(address)] = old, new
        if keys := {key for key in changed if key[0] == EntryKind.BACKENDS}:
            present = {key[1] for key in keys if key in entries}
            self._backends = (self._backends - {name for _, name in keys}) | present

    def find_sockets(self, entries: Entries) -> tuple[int, ...]:
        """Return the inodes of the sockets that must end. Envoy must have the noted changes."""
        if not self._revoked and not (self._changes and self._previous_backends):
            return ()
        tables = [each.read_text() for each in _TABLES if each.exists()]
        if not self._revoked and all(self._changes.keys().isdisjoint(_PEER.findall(each)) for each in tables):
            return ()  # as for every new pod
        sockets = [*_parse_sockets(tables)]
        self._revoked &= {each.inode for each in sockets}
        ports = {each.port for each in sockets if each.state == _LISTENING}
        peers = {(each.peer, each.peer_port) for each in sockets if each.port not in ports}
        used = _UsedBackends(entries, peers, own={(each.address, each.port) for each in sockets})
        verdicts: dict[tuple[int, int, int], bool] = {}
        for each in sockets:
            if each.port in ports and each.peer in self._changes:
                old, new = self._changes[each.peer]
                if (key := (id(old), id(new), each.port)) not in verdicts:
                    port, backends = (
                        listener_name(each.port, is_udp=False),
                        used.at(each.port) & self._previous_backends,
                    )
                    verdicts[key] = any(new.denies(name, port) and not old.denies(name, port) for name in backends)
                if verdicts[key]:
                    self._revoked.add(each.inode)
        return tuple(islice(self._revoked, MAX_REVOKED))


class _UsedBackends:
    """The backends to which Envoy may have connections. It reads the entries only on demand."""

    def __init__(self, entries: Entries, peers: set[_End], *, own: set[_End]) -> None:
        self._entries, self._peers, self._own = entries, peers, own

    def at(self, port: int) -> set[str]:
        """Return those that have a route on a port."""
        return self._by_port[port] & self._connected

    @cached_property
    def _connected(self) -> set[str]:
        targets = {
            name: {(_as_in_proc(each.address), each.port) for each in _decode_targets(value)}
            for (kind, name), value in self._entries.items()
            if kind == EntryKind.BACKENDS
        }
        if self._peers.difference(self._own, *targets.values()):  # a terminating pod of any backend
            return set(targets)
        return {name for name, each in targets.items() if not each.isdisjoint(self._peers)}

    @cached_property
    def _by_port(self) -> defaultdict[int, set[str]]:
        parts, found = dict[str, object](), defaultdict[int, set[str]](set)
        for name in (name for kind, name in self._entries if kind == EntryKind.PART):
            with suppress(DecodeError):  # Envoy does not have that part
                parts[name] = _decode_part(self._entries[EntryKind.PART, name]).value
        for route in (each for each in parts.values() if isinstance(each, GatewayRoute)):
            for listener in (parts.get(each.listener) for each in route.attachments):
                if isinstance(listener, GatewayListener):
                    found[listener.port].update(backends_key(each)[1] for each in upstreams_of(route))
        return found


def _as_in_proc(address: str) -> str:
    """Return an address as /proc/net/tcp prints it: as 32-bit words in host byte order."""
    packed = socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed))


def _parse_sockets(tables: Iterable[str]) -> Iterator[_Socket]:
    """Yield the TCP sockets that a process of the replica has open."""
    for table in tables:
        for line in table.splitlines()[1:]:
            _, local, remote, state, *_, inode = line.split()[:10]
            (address, port), (peer, peer_port) = local.split(":"), remote.split(":")
            if inode != "0":
                yield _Socket(address, int(port, 16), peer, int(peer_port, 16), state, int(inode))
