"""Merges the listeners of a Gateway and its ListenerSets, and finds their conflicts."""

from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateways import PROBE_PORT, GatewayListener, ListenerProtocol
from cilia.model.gateway.matching.hosts import covering_patterns
from cilia.model.gateway.objects import GROUP, ClientValidation, Gateway, Listener, ListenerSet
from cilia.model.gateway.resolution.conditions import Fault, condition, fault_if, flag
from cilia.model.gateway.resolution.references import check_certificate, find_authorities
from cilia.model.gateway.resolution.state import CheckedListener, Slot, State

_REQUESTS: Final = ("HTTPRoute", "GRPCRoute")
_KINDS: Final = {
    "HTTP": _REQUESTS,
    "HTTPS": _REQUESTS,
    "TLS": ("TLSRoute",),
    "TCP": ("TCPRoute",),
    "UDP": ("UDPRoute",),
}
Owner = Gateway | ListenerSet


def socket_of(listener: Listener) -> tuple[int, str]:
    """Return a listener's port and transport protocol."""
    return listener.port, "UDP" if listener.protocol == "UDP" else "TCP"


def _family(listener: Listener) -> str:
    return "TLS" if listener.protocol == "HTTPS" else listener.protocol


@dataclass(slots=True)
class Listeners:
    """The listeners of one gateway. An owner that is added earlier wins a conflict."""

    state: State
    gateway: Gateway
    id: str
    fault: Fault | None
    """Closes all listeners."""
    _families: dict[tuple[int, str], set[str]] = field(default_factory=dict)
    _hosts: dict[tuple[tuple[int, str], str], list[str]] = field(default_factory=dict)
    _overlaps: dict[str, str] = field(default_factory=dict)

    def find_overlaps(self, owners: list[Owner]) -> None:
        """Note the TLS listeners whose host name covers, or is covered by, another on the port."""
        parts: dict[tuple[int, str], str] = {}
        for owner in owners:
            for each in owner.listeners:
                if _family(each) == "TLS":
                    parts.setdefault((each.port, each.hostname), f"{owner.key}#{each.name}")
        for (port, hostname), part in parts.items():
            for pattern in covering_patterns(hostname):
                if (wider := parts.get((port, pattern), part)) != part:
                    self._overlaps.setdefault(part, f"its host names overlap those of the listener {wider}")
                    self._overlaps.setdefault(wider, f"its host names overlap those of the listener {part}")

    def add(self, owner: Owner) -> tuple[CheckedListener, ...]:
        """Publish an owner's listeners. Those that conflict with each other all lose."""
        usable = {f"{owner.key}#{each.name}": each for each in owner.listeners if each.protocol in _KINDS}
        for part, each in [item for item in usable.items() if not self._find_conflict(*item)]:
            self._families.setdefault(socket_of(each), set()).add(_family(each))
            self._hosts.setdefault((socket_of(each), each.hostname), []).append(part)
        return tuple(self._check(owner, each) for each in owner.listeners)

    def _find_conflict(self, part: str, listener: Listener) -> Fault | None:
        if others := self._families.get(socket_of(listener), set()) - {_family(listener)}:
            return Fault("ProtocolConflict", f"another listener uses port {listener.port} for {min(others)}")
        if others := set(self._hosts.get((socket_of(listener), listener.hostname), ())) - {part}:
            return Fault("HostnameConflict", f"the listener {min(others)} has the same port and host name")
        return None

    def _check(self, owner: Owner, listener: Listener) -> CheckedListener:
        part, (kinds, unresolved) = f"{owner.key}#{listener.name}", _check_kinds(listener)
        conflict = self._find_conflict(part, listener) if listener.protocol in _KINDS else None
        rejected, has_row = _check_support(listener) or conflict, self._holds_host(part, listener)
        broken = None if kinds else unresolved
        if has_row:
            row = GatewayListener(
                owner.key, listener.name, listener.port, ListenerProtocol(listener.protocol), listener.hostname
            )
            secured, bad_secret, bad_authority = self._secure(owner, listener, row)
            if bad_authority and not secured.client_authorities:
                rejected = rejected or Fault("NoValidCACertificate", bad_authority.message)
            unresolved = bad_secret or bad_authority or unresolved
            broken = broken or (None if secured.certificates else bad_secret)
            is_closed = rejected or broken or self.fault
            self.state.publish(self.id, part, replace(row, is_closed=True) if is_closed else secured)
        cause = rejected or broken or self.fault
        overlap = fault_if("OverlappingHostnames", self._overlaps.get(part, ""))
        flags = *flag("Conflicted", conflict), *flag("OverlappingTLSConfig", overlap, is_problem=False)
        terminates = bool(listener.certificates)
        return CheckedListener(
            Slot(
                part, listener.name, listener.port, listener.hostname, kinds, listener.namespaces, terminates, has_row
            ),
            (condition("Accepted", rejected), condition("ResolvedRefs", unresolved), *flags),
            conflict or (Fault("Invalid", cause.message) if cause else None),
        )

    def _holds_host(self, part: str, listener: Listener) -> bool:
        """Return True if the listener has the one row for its port and host, even a closed one."""
        is_first = self._hosts.get((socket_of(listener), listener.hostname), [""])[0] == part
        return is_first and len(self._families[socket_of(listener)]) == 1 and listener.port != PROBE_PORT

    def _secure(
        self, owner: Owner, listener: Listener, row: GatewayListener
    ) -> tuple[GatewayListener, Fault | None, Fault | None]:
        """Add the usable certificates and CAs to a row. Also return the first fault of each."""
        faults = {
            each: check_certificate(self.state, self.id, owner, each, "InvalidCertificateRef")
            for each in listener.certificates
        }
        applicable = (each for each in self.gateway.validations if faults and each.port in (0, listener.port))
        validation = max(applicable, default=ClientValidation(0))
        authorities, fault = find_authorities(
            self.state, self.gateway, validation.authorities, "InvalidCACertificateKind"
        )
        secured = replace(
            row,
            certificates=tuple(each.target for each in faults if not faults[each]),
            client_authorities=authorities,
            allows_unverified_clients=validation.is_optional,
        )
        return secured, next(filter(None, faults.values()), None), fault


def _check_support(listener: Listener) -> Fault | None:
    if listener.port == PROBE_PORT:
        return Fault("PortUnavailable", f"port {PROBE_PORT} is reserved for the gateway's probes and metrics")
    return fault_if("UnsupportedValue" if listener.protocol in _KINDS else "UnsupportedProtocol", listener.problem)


def _check_kinds(listener: Listener) -> tuple[tuple[str, ...], Fault | None]:
    possible = _KINDS.get(listener.protocol, ())
    wrong = [each for each in listener.kinds if each.group != GROUP or each.kind not in possible]
    kinds = tuple(dict.fromkeys(each.kind for each in listener.kinds if each not in wrong))
    text = "; ".join(f"{each.kind}.{each.group} is not supported for {listener.protocol}" for each in wrong)
    return kinds if listener.kinds else possible, fault_if("InvalidRouteKinds", text)
