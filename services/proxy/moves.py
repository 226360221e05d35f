"""Confirms or refuses the moves of open connections, once Envoy has their routes.

A moved connection is checked again whenever the rules of its home or its target change.
"""

import asyncio
import fcntl
import logging
import socket
import struct
import termios
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Set
from dataclasses import dataclass
from functools import cache
from typing import Final, Self

from cilia.abi.enums import MoveState
from cilia.abi.structs import MoveKey
from cilia.contracts.layer7 import Layer7, Unmatched
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.system_calls import reset_connection
from cilia.model.http.files import GRACE_SECONDS
from cilia.model.http.matching import Request, match_request
from cilia.model.http.precedence import allows_other_protocols, keeps_termination
from services.proxy.configuration import Configuration
from services.proxy.fleet import EnvoyFleet
from services.proxy.instance import REVOCATION_SECONDS
from services.proxy.move_table import MoveTable, move_key
from services.proxy.permissions import ALLOW_ALL, Permissions
from services.proxy.process import ends_of, listener_of
from services.proxy.resources.stream_reports import Stream

log = logging.getLogger(__name__)

SCAN_SECONDS: Final = 60.0
HANDSHAKE_NS: Final = 180 * 10**9
"""Time for which a connection without a socket may still finish its handshake."""
_UNKNOWN: Final = frozenset({"unknown"})
"""A grant that no listener has. It stands for those that a previous supervisor gave."""
_BYTES_RECEIVED: Final = struct.Struct("=128xQ")  # in struct tcp_info
_LAST_DATA_RECEIVED: Final = struct.Struct("=52xI")


@dataclass(frozen=True, slots=True)
class RuleChange:
    """What other rules mean for a connection.

    Routes can change on an open connection. Its filter chain, which decides about TLS, cannot.
    """

    home: Permissions
    target: Permissions
    is_impossible: bool
    may_forbid: bool
    """The connection may have traffic that the target does not allow."""
    needs_streams: bool
    """The verdict depends on the connection's open streams."""

    @classmethod
    def of(cls, home: Permissions, target: Permissions, grants: frozenset[str]) -> Self:
        """Compare the grants that a connection may have used with those of its target."""
        lost, policy = grants - target.grants, target.policy
        is_free = home.is_only_http and target.is_only_http and allows_other_protocols(policy)
        may_forbid = (
            bool(lost) and target is not ALLOW_ALL and (not is_free or any(rule.secrets for rule in policy.rules))
        )
        is_impossible = not (home.policy.rules and policy.rules and keeps_termination(home.policy, policy))
        has_other_chains = not home.is_only_http and _describe_processing(home.policy) != _describe_processing(policy)
        is_impossible |= target.has_lost_ca(lost)
        return cls(home, target, is_impossible, may_forbid, may_forbid or has_other_chains)

    def allows(self, stream: Stream) -> bool:
        """Return True if an open stream may continue."""
        if "/http/" in stream.chain:
            return self.target.allows_http(stream)
        hello = Request(server_name=stream.server_name, tls=bool(stream.server_name or stream.tls_version))
        old, new = (match_request(each.policy, hello, each.secrets) for each in (self.home, self.target))
        if (
            new.is_refused
            or new.is_inspected
            or (old.terminating, old.originating) != (new.terminating, new.originating)
        ):
            return False
        return bool(new.rule) or self.target.policy.unmatched is not Unmatched.DENY


def _describe_processing(policy: Layer7) -> set[object]:
    """Describe the rules that do more with a connection than to forward its bytes."""
    rules = (each for each in policy.rules if each.http or each.terminating or each.originating)
    return {(each.server_names, each.terminating, each.originating, bool(each.http)) for each in rules}


class ConnectionMoves:
    """The moved connections of all Envoys. Methods other than ``check`` do no I/O."""

    def __init__(self, fleet: EnvoyFleet, changed: Callable[[], None]) -> None:
        self.table = MoveTable(changed)
        self.problem = ""
        self._fleet, self._changed = fleet, changed
        self._started_ns = time.monotonic_ns()
        self._checked: dict[MoveKey, RuleChange] = {}
        self._unchecked: dict[MoveKey, RuleChange] = {}
        self._grants: dict[MoveKey, frozenset[str]] = {}
        self._reviewed: object = None
        self._next_scan = 0.0

    @property
    def are_enforced(self) -> bool:
        """Whether every connection whose packets pass has been checked against its rules."""
        return all(self.table.entries[key].state != MoveState.CONFIRMED for key in self._unchecked)

    def find_unchecked(self, configuration: Configuration) -> None:
        """Find the connections to check, after each update of the configuration."""
        if configuration.desired is self._reviewed:
            return
        self._reviewed, compare = configuration.desired, cache(RuleChange.of)
        find_home = cache(configuration.original_permissions)
        unite = cache(frozenset[str].union)
        checked, grants, self._checked, self._grants, self._unchecked = self._checked, self._grants, {}, {}, {}
        for key, move in self.table.entries.items():
            if move.state >= MoveState.REFUSED:
                continue
            (home, of_home), target = find_home(key.home), configuration.target_permissions(key.home, move.listener)
            last = checked.get(key)
            if last and (last.home, last.target, move.state) == (home, target, MoveState.CONFIRMED):
                self._checked[key], self._grants[key] = last, target.grants
                continue
            used = grants.get(key, _UNKNOWN if move.since_ns < self._started_ns else of_home)
            if last and last.home is not home and not home.is_only_http:
                used = unite(used, of_home)  # the home still chooses the chain of a late handshake
            self._grants[key] = unite(used, target.grants)
            self._unchecked[key] = compare(home, target, self._grants[key])

    async def check(self) -> None:
        """Answer the data plane's requests, and end the connections that their rules forbid."""
        if not self.table.entries or not self._is_settled():
            return
        before = self.table.entries, len(self._unchecked)
        try:
            async with asyncio.timeout(REVOCATION_SECONDS):
                await self._check()
            self._find_closed()
            self.problem = ""
        except (DatapathError, OSError) as error:
            self.problem = f"failed to give open connections their new rules, will retry: {error!r}"
        if self.table.entries is not before[0] or len(self._unchecked) != before[1]:
            self._changed()

    def _is_settled(self) -> bool:
        return bool(self._fleet.serving) and all(
            each.is_settled and each.configuration.moves is self.table.entries for each in self._fleet.active
        )

    async def _check(self) -> None:
        changes = dict(self._unchecked)
        obsolete = {key for key, each in self.table.entries.items() if each.state == MoveState.OBSOLETE}
        for instance in self._fleet.active if changes or obsolete else ():
            await instance.streams.catch_up()
        self._reset(obsolete)
        self.table.delete(obsolete)
        slow = {key: each for key, each in changes.items() if each.needs_streams and not each.is_impossible}
        impossible = {key for key, each in changes.items() if each.is_impossible}
        self._record_results({key: changes[key] for key in changes.keys() - slow.keys()}, impossible)
        if slow:
            self._record_results(slow, await self._find_forbidden(slow))

    async def _find_forbidden(self, changes: Mapping[MoveKey, RuleChange]) -> set[MoveKey]:
        # Before its TLS handshake, a connection could still get any chain of its home.
        listeners, forbidden = set(), {key for key, each in changes.items() if not each.home.is_only_http}
        for key, listener, opened in self._sockets(changes):
            listeners.add(listener)
            if _has_been_read(opened):
                forbidden.discard(key)
        streams: set[Stream] = set()
        for instance in self._fleet.active if listeners else ():
            are_only_http = all(each.home.is_only_http for each in changes.values())
            streams |= await instance.streams.read(listeners, are_only_http=are_only_http)
        # A response may have ended while its connection waited. Its request is then unknown.
        doubtful = {key for key, each in changes.items() if each.may_forbid and self._is_waiting(key)}
        for stream in streams:
            if (key := move_key(stream.listener, *stream.sockets[0])) in changes and not changes[key].allows(stream):
                forbidden.add(key)
            elif stream.protocol != "HTTP/2":
                doubtful.discard(key)
        return forbidden | self._find_late_data(doubtful)

    def _find_late_data(self, keys: Set[MoveKey]) -> set[MoveKey]:
        """Return the connections with undelivered data that may be newer than the grace period.

        The client's last data arrived before the change, because its packets have waited since.
        """
        late, unseen = set(), set(keys)
        for key, _, opened in self._sockets(keys):
            unseen.discard(key)
            if _queued_bytes(opened, termios.TIOCOUTQ) and _seconds_since_receiving(opened) >= GRACE_SECONDS:
                late.add(key)
        # Envoy has not accepted the others yet, or has closed them with data in the kernel.
        for instance in self._fleet.active[:1] if unseen else ():
            sending = {move_key(0, *ends)[:4] for ends in instance.process.connections_with_unsent_data()}
            late.update(key for key in unseen if key[:4] in sending)
        return late

    def _is_waiting(self, key: MoveKey) -> bool:
        return key in self.table.entries and self.table.entries[key].state == MoveState.PENDING

    def _record_results(self, changes: Mapping[MoveKey, RuleChange], forbidden: set[MoveKey]) -> None:
        """Record the results, except for connections whose rules have changed meanwhile."""
        current = {key for key, each in changes.items() if self._unchecked.get(key) == each}
        self.table.set_states(current - forbidden, MoveState.CONFIRMED)
        if ended := current & forbidden:
            self.table.set_states(ended, MoveState.REFUSED)
            self._reset(ended)
            log.info("reset %d connections, because their HTTP or TLS rules have changed", len(ended))
        for key in current:
            self._checked[key], self._grants[key] = self._unchecked.pop(key), changes[key].target.grants

    def _find_closed(self) -> None:
        if time.monotonic() >= self._next_scan:
            self._next_scan, limit = time.monotonic() + SCAN_SECONDS, time.monotonic_ns() - HANDSHAKE_NS
            old = {key for key, each in self.table.entries.items() if each.since_ns < limit}
            self.table.set_states(old - {key for key, _, _ in self._sockets(old)}, MoveState.OBSOLETE)

    def _reset(self, keys: Collection[MoveKey]) -> None:
        for _, _, opened in self._sockets(keys):
            reset_connection(opened.fileno())

    def _sockets(self, keys: Collection[MoveKey]) -> Iterator[tuple[MoveKey, int, socket.socket]]:
        for instance in self._fleet.active if keys else ():
            for opened in instance.process.tcp_sockets():
                listener, ends = listener_of(opened), ends_of(opened)
                if listener and ends and (key := move_key(listener, *ends)) in keys:
                    yield key, listener, opened


def _queued_bytes(opened: socket.socket, request: int) -> int:
    return int(struct.unpack("i", fcntl.ioctl(opened, request, bytes(4)))[0])


def _read_tcp_info(opened: socket.socket, field: struct.Struct) -> int:
    return int(field.unpack(opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, field.size))[0])


def _seconds_since_receiving(opened: socket.socket) -> float:
    return _read_tcp_info(opened, _LAST_DATA_RECEIVED) / 1000


def _has_been_read(opened: socket.socket) -> bool:
    """Return True if Envoy has chosen a filter chain. Until then it only peeks."""
    received = _read_tcp_info(opened, _BYTES_RECEIVED)
    return received > _queued_bytes(opened, termios.FIONREAD) + 1  # a FIN counts as a byte
