"""Converts the numeric events of the BPF programs into flows with readable names."""

from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from ipaddress import IPv6Address
from socket import inet_ntoa
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from cilia.abi.enums import DropReason, EventKind, Hook, HopBits, NextHopKind, PolicyDirection
from cilia.abi.structs import Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import EgressVerdict, Flow, FlowKind, FlowVerdict, PolicyMatch
from cilia.contracts.ids import NodeName
from cilia.contracts.protocols import protocol_name
from cilia.kernel.datapath.clock import UnixClock
from services.agent.core.flows.sides import match_of, split_by_direction

KINDS: Final[dict[int, FlowKind]] = {
    EventKind.VERDICT: FlowKind.VERDICT,
    EventKind.DROP: FlowKind.DROP,
    EventKind.TRACE: FlowKind.TRACE,
}

HOOKS: Final = {int(each): each.name.lower().replace("_", "-") for each in Hook}
PROTOCOLS: Final = tuple(protocol_name(number).lower() for number in range(256))
DIRECTIONS: Final = {int(each): Direction[each.name] for each in PolicyDirection}
NEXT_HOPS: Final[dict[int, str]] = {
    NextHopKind.HOST: "host",
    NextHopKind.POD: "pod",
    NextHopKind.TUNNEL: "overlay",
    NextHopKind.ROUTE: "uplink",
    NextHopKind.PROXY: "proxy",
    NextHopKind.RESET: "reset",
    NextHopKind.EGRESS: "overlay",
}
POLICY_DROP_REASONS: Final = (
    DropReason.POLICY_DENIED,
    DropReason.DENIED_BY_RULE,
    DropReason.POLICY_NOT_READY,
    DropReason.AUTH_REQUIRED,
)
"""Drop reasons that result from the ingress or egress policy of an endpoint."""


class Peer(NamedTuple):
    """The known details of a flow's source or destination. ``pod`` is ``namespace/name``."""

    identity: int
    pod: str = ""
    labels: tuple[str, ...] = ()
    id: int = 0
    """ID of a local endpoint."""
    owner: str = ""
    """A pod's workload as ``Kind/name``."""
    is_translated: bool = False
    """It is an external client that has the address of another node."""


class BackendServices(NamedTuple):
    """The Services that a client may have called although its flow has no frontend."""

    by_server_port: Mapping[int, tuple[str, ...]]
    client_ports: range = range(1 << 16)

    def at(self, ports: Sequence[int], is_reply: int) -> tuple[str, ...]:
        """Return the Services for a packet's source and destination ports."""
        return self.by_server_port.get(ports[not is_reply], ()) if ports[is_reply] in self.client_ports else ()


class NameResolver(Protocol):
    """Resolves the numeric IDs and addresses in events to names."""

    async def sync_pods(self, events: Sequence[Event]) -> int:
        """Wait for pod changes that preceded events; return a number that changes with any pod."""
        ...

    def changed_ns(self, event: Event) -> float:
        """Return the time at which one of an event's addresses last changed its pod."""
        ...

    async def fetch_names(self, events: Sequence[Event]) -> None:
        """Fetch the names that these events need."""
        ...

    def peer(self, event: Event, end: int) -> Peer:
        """Return an event's source (0) or destination (1)."""
        ...

    def policy(self, cookie: int) -> str:
        """Return the key of the policy behind a cookie."""
        ...

    def isolating(self, event: Event) -> tuple[str, ...]:
        """Return the keys of the policies behind an event, if it is a default deny."""
        ...

    def service(self, event: Event) -> str:
        """Return the name of the Service that has an event's frontend; empty if none has."""
        ...

    def backend_services(self, event: Event) -> BackendServices | None:
        """Return the Services that an event's client may have called, if there are any."""
        ...

    def egress_gateway(self, event: Event) -> tuple[str, str]:
        """Return the node and the address of an event's egress gateway; empty if unknown."""
        ...

    def device(self, index: int) -> str:
        """Return the name of a device of the node; empty if it is gone."""
        ...


def event_to_flow(event: Event, node: NodeName, clock: UnixClock, names: NameResolver) -> Flow:
    """Return an event as a flow with all names."""
    flow = with_peers(context_of(event, node, clock, names), event, names.peer(event, 0), names.peer(event, 1))
    services = names.backend_services(event)
    return replace(flow, backend_of=services.at(event.port, event.is_reply)) if services else flow


def with_peers(context: Flow, event: Event, source: Peer, destination: Peer) -> Flow:
    """Add an event's addresses and their names to its context."""
    return replace(
        context,
        source=_format_address(event.source, event.family),
        destination=_format_address(event.destination, event.family),
        source_identity=source.identity,
        destination_identity=destination.identity,
        source_endpoint=source.pod,
        destination_endpoint=destination.pod,
        source_labels=source.labels,
        destination_labels=destination.labels,
        source_id=source.id,
        destination_id=destination.id,
        source_owner=source.owner,
        destination_owner=destination.owner,
        is_client_translated=(destination if event.is_reply else source).is_translated,
    )


def context_of(event: Event, node: NodeName, clock: UnixClock, names: NameResolver) -> Flow:
    """Return the part of an event's flow that does not depend on its addresses."""
    dropped = event.kind == EventKind.DROP
    is_evaluated = event.kind == EventKind.VERDICT or event.reason in POLICY_DROP_REASONS
    sides = split_by_direction(event)
    uses_gateway = not dropped and event.next_hop & HopBits.KIND == NextHopKind.EGRESS
    gateway, egress_address = names.egress_gateway(event) if uses_gateway else ("", "")
    return Flow(
        time_ns=clock.unix_ns(event.time_ns),
        node=node,
        kind=KINDS[event.kind],
        verdict=verdict_of(event),
        protocol=PROTOCOLS[event.protocol],
        source="",
        destination="",
        source_port=event.port[0],
        destination_port=event.port[1],
        direction=DIRECTIONS[event.direction] if is_evaluated else None,
        reason=reason_name(event.reason) if dropped else "",
        policy=names.policy(event.cookie) if event.cookie and is_evaluated else "",
        bytes=event.length,
        is_reply=bool(event.is_reply),
        isolated_by=names.isolating(sides[0]) if is_evaluated else (),
        tcp_flags=0 if event.icmp_error else event.tcp_flags,
        icmp_error=event.icmp_error,
        interface=event.ifindex,
        interface_name=names.device(event.ifindex),
        hook=HOOKS.get(event.hook, ""),
        service=names.service(event) if event.frontend_port or event.reason == DropReason.NO_FRONTEND else "",
        frontend=_format_address(event.frontend, event.family) if event.frontend_port else "",
        frontend_port=event.frontend_port,
        icmp_code=event.icmp_code,
        match=match_of(event) if is_evaluated else PolicyMatch.NONE,
        egress=_egress_verdict(names, *sides) if is_evaluated and len(sides) > 1 else None,
        next_hop="" if dropped else NEXT_HOPS.get(event.next_hop & HopBits.KIND, ""),
        encrypted=bool(event.next_hop & HopBits.ENCRYPTED) and gateway != node,
        egress_gateway=gateway,
        egress_address=egress_address,
    )


def _egress_verdict(names: NameResolver, ingress: Event, egress: Event) -> EgressVerdict:
    policy = names.policy(egress.cookie) if egress.cookie else ""
    return EgressVerdict(policy, match_of(egress), names.isolating(egress), bool(egress.audited), bool(ingress.audited))


def verdict_of(event: Event) -> FlowVerdict:
    """Return whether an event's packet was forwarded, dropped or audited."""
    if event.kind == EventKind.DROP:
        return FlowVerdict.DROPPED
    return FlowVerdict.AUDIT if event.audited else FlowVerdict.FORWARDED


@cache
def reason_name(reason: int) -> str:
    """Return the name of a drop's reason in lower case with dashes."""
    try:
        return DropReason(reason).name.lower().replace("_", "-")
    except ValueError:
        return f"reason-{reason}"


@lru_cache(maxsize=4096)
def _format_address(data: bytes, family: int) -> str:
    """Return an address as text, or an empty string if the packet is neither IPv4 nor IPv6."""
    match family:
        case 4:
            return inet_ntoa(data[12:])
        case 6:
            return str(IPv6Address(data))
        case _:
            return ""
