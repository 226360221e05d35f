"""Computes the xDS resources and listener ports of one Envoy process. No I/O.

If Envoy rejects an update, it keeps the previous rules, which may allow traffic that is now
forbidden. The affected listener is therefore removed (*closed*), and all requests on its open
connections are denied.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec
from google.protobuf.json_format import ParseError

from cilia.abi.enums import MoveState, ProxyRule
from cilia.abi.structs import Move, MoveKey
from cilia.envoy.processes import EnvoyRecord
from cilia.envoy.xds.messages import Message, Resources, pack
from cilia.envoy.xds.session import LISTENER, ROUTES, Key, Resource
from cilia.kernel.proxy_link import FAMILIES
from cilia.model.http.files import Listener, ProxySettings, ProxyState, Secrets
from services.proxy.command import WORKING_DIRECTORY
from services.proxy.move_table import base_listener_id, describe_ends, move_key
from services.proxy.permissions import ALLOW_ALL, DENY_ALL, Permissions
from services.proxy.resources.clusters import shared_resources
from services.proxy.resources.listeners import resources_for
from services.proxy.resources.routes import with_moved
from services.proxy.resources.stream_reports import Stream

FIRST_PORT: Final = 30_000
MAX_LISTENERS: Final = 8192
"""Maximum number of Envoy listeners on one node. Each Envoy process has this many ports
reserved.
"""
MAX_PROBLEMS: Final = 20
_MAX_REASON: Final = 300
_DENY_ALL: Final = [
    {"name": "all", "domains": ["*"], "routes": [{"match": {"prefix": ""}, "direct_response": {"status": 403}}]}
]

Rejections = Mapping[Key, tuple[str, str]]


@dataclass(slots=True)
class _Group:
    """The resources of one listener, and their input."""

    source: tuple[Listener, ProxySettings, Secrets]
    resources: dict[Key, Resource] = field(default_factory=dict)
    problems: tuple[str, ...] = ()
    error: str = ""
    permissions: Permissions = DENY_ALL
    routes: Message = field(default_factory=dict)


class Configuration:
    """Translates only the listeners that changed, and assigns their ports in ``record``.

    Attributes:
        sockets: (listener ID, family) -> port, for the listeners that are not closed.
        closed: IDs of the closed listeners.
        withdrawn: Listener ID -> the grants that it has lost since its streams were last checked.
        moves: The connections that have the routes of another listener (:mod:`.moves`).
        desired: The resources that Envoy should have. A change replaces the dictionary.
    """

    def __init__(self, slot: int, record: EnvoyRecord) -> None:
        self.sockets: dict[tuple[int, int], int] = {}
        self.closed: set[int] = set()
        self.problems: list[str] = []
        self.withdrawn: dict[int, frozenset[str]] = {}
        self._slot, self._grants = slot, record.grants
        self._first_port = FIRST_PORT + slot * MAX_LISTENERS
        self._ports, self._workers = record.ports, record.workers
        self._last_port = max(self._ports.values(), default=self._first_port - 1)
        self._shared = _serialise(shared_resources(), {})
        self._groups: dict[int, _Group] = {}
        self.desired: dict[Key, Resource] = {}
        self.moves: Mapping[MoveKey, Move] = {}
        self._homes: dict[int, list[int]] = {}
        self._state: ProxyState | None = None
        self._rejected: Rejections = {}

    def update(self, state: ProxyState, rejected: Rejections, moves: Mapping[MoveKey, Move]) -> Mapping[Key, Resource]:
        """Return the resources that Envoy should have."""
        if state is not self._state or rejected != self._rejected or moves is not self.moves:
            previous, self._state, self._rejected, self.moves = self.desired, state, dict(rejected), moves
            self._assign_ports(state)
            # Listeners depend on the number of workers, which only a new Envoy can change.
            settings = msgspec.structs.replace(state.settings, workers=self._workers)
            self._groups = {each.id: self._translate(each, settings, state.secrets) for each in state.listeners}
            self._collect_resources()
            self._add_moves(previous)
            self._record_grants()
        return self.desired

    def permissions(self, number: int) -> Permissions:
        """Return what a listener allows."""
        return self._groups[number].permissions if number in self._groups and number not in self.closed else DENY_ALL

    def allows(self, stream: Stream) -> bool:
        """Return False if its listener forbids a stream. A moved connection has other rules."""
        permissions = self.permissions(stream.listener)
        is_moved = move_key(stream.listener, *stream.sockets[0]) in self.moves
        return stream.chain in permissions.chains if is_moved else permissions.allows(stream)

    def original_permissions(self, home: int) -> tuple[Permissions, frozenset[str]]:
        """Return the permissions of a move's home, and the grants of all its versions."""
        numbers = self._homes.get(home, [0])
        return self.permissions(numbers[0]), frozenset[str]().union(*(self._grants.get(each, ()) for each in numbers))

    def target_permissions(self, home: int, listener: int) -> Permissions:
        """Return what a connection may do after a move."""
        number = self._resolve(home, listener)
        return DENY_ALL if number is None else self.permissions(number) if number else ALLOW_ALL

    def _resolve(self, home: int, listener: int) -> int | None:
        """Return the listener with a moved connection's rules; 0 for no rules, None to deny."""
        number = listener if listener in self._groups else listener & ~ProxyRule.AUDITED
        if not number:
            return 0
        if home not in self._homes or self.permissions(number) is DENY_ALL:
            return None
        was_egress, is_egress = (self._groups[each].source[0].egress for each in (self._homes[home][0], number))
        # The server's ingress rules apply to the connection that an egress listener opens.
        return number if was_egress == is_egress else 0 if was_egress else None

    def _add_moves(self, previous: Mapping[Key, Resource]) -> None:
        self._homes = {}
        for number in sorted(self._groups.keys() - self.closed) if self.moves else ():
            self._homes.setdefault(base_listener_id(number), []).append(number)
        moved: dict[int, dict[int | None, list[tuple[str, str]]]] = {}
        for key, move in self.moves.items():
            if move.state != MoveState.OBSOLETE:
                target = None if move.state == MoveState.REFUSED else self._resolve(key.home, move.listener)
                moved.setdefault(key.home, {}).setdefault(target, []).append(describe_ends(key))
        for home, by_target in moved.items():
            for number in self._homes.get(home, ()):
                group = self._groups[number]
                routes = with_moved(group.routes, ((self._routes(group, to), ends) for to, ends in by_target.items()))
                ((name, resource),) = _serialise({ROUTES: {routes["name"]: routes}}, previous).items()
                if self._rejected.get(name, ("",))[0] == resource.version:
                    self.problems.append(f"Envoy rejected the routes of listener {number}, so it denies all requests")
                    resource = _denying_routes([routes["name"]])[name]
                self.desired[name] = resource

    def _routes(self, home: _Group, target: int | None) -> Message:
        if target is None:
            return {"name": "denied", "virtual_hosts": _DENY_ALL}
        if target:
            return self._groups[target].routes
        listener = msgspec.structs.replace(home.source[0], id=0, policy=ALLOW_ALL.policy)
        made, _ = resources_for(listener, port=0, settings=home.source[1], secrets={}, directory=WORKING_DIRECTORY)
        return next(iter(made[ROUTES].values()))

    def confirm(self, checked: Mapping[int, Permissions]) -> None:
        """Note that the open streams of some listeners have been checked against permissions."""
        for number, permissions in checked.items():
            if permissions is self.permissions(number):
                del self._grants[number]
        self._record_grants()

    def _record_grants(self) -> None:
        self.withdrawn = {}
        for number in self._groups.keys() | self._grants.keys():
            current = self.permissions(number).grants
            if lost := self._grants.get(number, current) - current:
                self.withdrawn[number] = lost
            if current:
                self._grants[number] = current | lost

    def _assign_ports(self, state: ProxyState) -> None:
        """Take ports in rotation, because a removed listener's socket closes a little later."""
        wanted = {each.id for each in state.listeners}
        for number in self._ports.keys() - wanted:
            del self._ports[number]
        used = set(self._ports.values())
        for number in sorted(wanted - self._ports.keys())[: MAX_LISTENERS - len(used)]:
            while number not in self._ports:
                self._last_port = self._first_port + (self._last_port + 1 - self._first_port) % MAX_LISTENERS
                if self._last_port not in used:
                    self._ports[number] = self._last_port

    def _translate(self, listener: Listener, settings: ProxySettings, known: Secrets) -> _Group:
        names = {str(name) for rule in listener.policy.rules for name in rule.secrets} if known else ()
        secrets = {name: known[name] for name in names if name in known}
        source, previous = (listener, settings, secrets), self._groups.get(listener.id)
        if previous and previous.source == source and not previous.error:
            return previous
        if not (port := self._ports.get(listener.id)):
            return _Group(source, error=f"the node has more than {MAX_LISTENERS} listeners")
        made, problems = resources_for(
            listener, port=port, settings=settings, secrets=secrets, directory=WORKING_DIRECTORY, slot=self._slot
        )
        chains = frozenset(chain["name"] for each in made[LISTENER].values() for chain in each["filter_chains"])
        permissions = Permissions(listener.policy, secrets, chains)
        (routes,) = made[ROUTES].values()
        try:
            return _Group(source, _serialise(made, self.desired), problems, permissions=permissions, routes=routes)
        except ParseError as error:
            return _Group(source, _denying_routes(list(made[ROUTES])), problems, str(error))

    def _collect_resources(self) -> None:
        self.desired, self.sockets, self.closed = dict(self._shared), {}, set()
        closings, problems = [], set[str]()
        for number, group in self._groups.items():
            problems.update(group.problems)
            if reason := group.error or self._find_rejection(group):
                self.closed.add(number)
                closings.append(_describe(group, reason))
                self.desired |= _denying_routes([name for kind, name in group.resources if kind == ROUTES])
            else:
                self.desired |= group.resources
                self.sockets |= {(number, FAMILIES[each]): self._ports[number] for each in group.source[1].versions}
        self.problems = [*closings, *sorted(problems)]
        if (more := len(self.problems) - MAX_PROBLEMS) > 0:
            self.problems[MAX_PROBLEMS:] = [f"{more} more problems with HTTP and TLS rules"]

    def _find_rejection(self, group: _Group) -> str:
        for key, resource in (self._shared | group.resources).items() if self._rejected else ():
            version, reason = self._rejected.get(key, ("", ""))
            if version == resource.version:
                return reason or "no reason was given"
        return ""


def _serialise(resources: Resources, known: Mapping[Key, Resource]) -> dict[Key, Resource]:
    result = {}
    for kind, by_name in resources.items():
        for name, message in by_name.items():
            version = hashlib.blake2b(msgspec.json.encode(message, order="sorted"), digest_size=12).hexdigest()
            old = known.get((kind, name))
            result[kind, name] = old if old and old.version == version else Resource(pack(kind, message).value, version)
    return result


def _denying_routes(names: list[str]) -> dict[Key, Resource]:
    return _serialise({ROUTES: {name: {"name": name, "virtual_hosts": _DENY_ALL} for name in names}}, {})


def _describe(group: _Group, reason: str) -> str:
    listener = group.source[0]
    if any(header.secret for rule in listener.policy.rules for http in rule.http for header in http.headers):
        reason = "the reason is not shown, because it may quote a header's secret"
    rules = f"{'egress' if listener.egress else 'ingress'} rules of identity {listener.subject}"
    reason = " ".join(reason.split())[-_MAX_REASON:]
    return f"Envoy rejected {rules} (listener {listener.id}), so their connections are refused: {reason}"
