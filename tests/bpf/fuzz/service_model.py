"""Python model of Service translation for pods. A frontend has at most one backend for new flows.

A Service flow is a flow of the base model plus a ``Link``, which records the peer address that each
end sees. A hairpin flow is modelled as a second pod, with the gateway's address, behind the
client's device.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from cilia.abi.enums import CtRole, DropReason, Hook, Identity, IdentityScope
from laboratory.datapath.rig import TC_ACT_REDIRECT
from services.agent.base.address import pack_ip
from services.agent.core.conntrack.pairs import build_flow_key
from tests.bpf.fuzz.model import ACK, FIN, IN, RST, SYN, Flow, FlowKey, L4Address, Model, account, flow_key_of
from tests.bpf.fuzz.outcomes import End, Outcome, dropped, forwarded
from tests.bpf.fuzz.parsing import TCP, UDP, Header
from tests.bpf.fuzz.rewriting import refusal, translated

PRIMES: Final = (0x9E3779B97F4A7C15, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9)


class Offer(NamedTuple):
    """Backends of a frontend."""

    active: L4Address | None
    terminating: L4Address | None = None
    rejects: bool = True


class Link(NamedTuple):
    """Ends of a flow as the client sees them, and as the backend does."""

    client: L4Address
    frontend: L4Address
    seen: L4Address
    backend: L4Address
    protocol: int

    @property
    def key(self) -> FlowKey:
        return min(self.seen, self.backend), max(self.seen, self.backend), self.protocol


def begins(header: Header) -> bool:
    return not header.is_error if header.protocol == UDP else header.tcp_flags & (SYN | ACK | FIN | RST) == SYN


def spare_ports(client: L4Address, frontend: L4Address, protocol: int) -> Iterator[int]:
    """Yield the ports that bpf/lib/lb/backend_entry.h tries."""
    key = build_flow_key((pack_ip(client[0]), client[1]), (pack_ip(frontend[0]), frontend[1]), protocol).pack()
    factors = PRIMES[:2] if len(key) == 16 else (1, PRIMES[0], 1, *PRIMES[1:])
    tag = 0
    for (word,), factor in zip(struct.iter_unpack("=Q", key), factors, strict=True):
        tag ^= word * factor % 2**64 >> 32
    for attempt in range(8):
        yield 61_000 + ((tag + attempt) * PRIMES[0] % 2**64 >> 32) % 4536


@dataclass
class ServiceModel(Model):
    """A node with services; no frontend is a backend."""

    offers: dict[L4Address, Offer] = field(default_factory=dict)
    backs: dict[FlowKey, Link] = field(default_factory=dict)
    fronts: dict[tuple[L4Address, L4Address, int], Link] = field(default_factory=dict)
    standing: dict[Link, Flow] = field(default_factory=dict)
    """Flows whose fronts stand in; any change empties it."""
    hairpin: Link | None = None
    """Link of the packet that is being judged, if it is a hairpin."""
    translations: int = 0

    def follow(self, frame: bytes, header: Header, hook: Hook, ifindex: int) -> Outcome:
        if header.protocol not in (TCP, UDP):
            return super().follow(frame, header, hook, ifindex)
        key, sender, receiver = flow_key_of(header)
        if self.has_missed(key):
            if self.flows[key].initiator != sender:
                return dropped(frame, DropReason.CT_INVALID)
            del self.flows[key]
        flow, front = self.flows.get(key), self.fronts.get((sender, receiver, header.protocol))
        goes_on = flow is not None and not flow.reopens(sender, header)
        back = self.backs.get(key) if goes_on else None
        if back and sender == back.backend:
            if header.tcp_flags & (FIN | RST):
                self.standing.pop(back, None)
            return self.carry(frame, header, hook, ifindex, back)
        if front and front.frontend == front.backend and not back and (flow or begins(header)):
            front = None
        pod = self.pods.get(header.source)
        if hook == Hook.FROM_POD and pod and pod.ifindex == ifindex:
            if front in self.standing and front.frontend != front.backend and not header.tcp_flags & (SYN | FIN | RST):
                account(self.standing[front], front.seen, front.backend, header, frame)
                self.translations += 1
                return forwarded(
                    translated(frame, front.seen, front.backend), hook, self.standing[front].ends[front.backend]
                )
            offer = (
                Offer(receiver) if back or (front and front.frontend == front.backend) else self.offers.get(receiver)
            )
            is_new = begins(header) if back else offer and not goes_on and not header.is_error
            if frame[6:12] == pod.mac and (front or is_new) and (outcome := self.visit(frame, header, front, offer)):
                return outcome
        named = [self.fronts.get((*ends, header.protocol)) for ends in ((sender, receiver), (receiver, sender))]
        if back or any(each and each.frontend != each.backend for each in named):
            return self.stray(frame, header, hook, ifindex)
        outcome = super().follow(frame, header, hook, ifindex)
        if not outcome.reason:
            self.backs.pop(key, None)
        return outcome

    def has_missed(self, key: FlowKey) -> bool:
        """Tell whether a flow went to a frontend before there was one, and is no connection."""
        flow = self.flows.get(key)
        return bool(
            flow
            and flow.ends[flow.initiator].slot
            and self.offers.keys() & (flow.ends.keys() - {flow.initiator})
            and not all(each.tcp_flags & ACK for each in flow.sent.values())
        )

    def stray(self, frame: bytes, header: Header, hook: Hook, ifindex: int) -> Outcome:
        """Drop a packet that has a key of a service's flow; a fault of its ends counts first."""
        outcome = Model.follow(replace(self, flows={}, offers={}), frame, header, hook, ifindex)
        return dropped(frame, DropReason.CT_INVALID) if outcome.ends else outcome

    def visit(self, frame: bytes, header: Header, front: Link | None, offer: Offer | None) -> Outcome | None:
        """Lead a client's packet to a backend; None: its service is gone."""
        key, client, frontend = flow_key_of(header)
        link = front if front and self.resumes(front, header, offer) else None
        if front and not link and not begins(header):
            return refuse(frame, header, rejects=True)
        if not offer:
            del self.fronts[client, frontend, header.protocol]
            return None
        if offer.active != frontend:
            self.flows.pop(key, None)
        if not link:
            if not (backend := offer.active or offer.terminating):
                return refuse(frame, header, rejects=offer.rejects)
            link = next(each for each in self.links(header, backend) if self.is_free(each, header))
            if not begins(header) and self.backs.get(link.key) != link:
                return refuse(frame, header, rejects=True)
        aimed = replace(
            header,
            source=link.seen[0],
            source_port=link.seen[1],
            destination=link.backend[0],
            destination_port=link.backend[1],
        )
        outcome = self.carry(frame, aimed, Hook.FROM_POD, self.pods[header.source].ifindex, link)
        if not outcome.reason:
            self.backs[link.key] = self.fronts[client, frontend, header.protocol] = link
            flow = self.flows[link.key]
            if (link.protocol == UDP or flow.sent[link.seen].tcp_flags & ACK) and not (
                flow.is_closed or flow.is_ending
            ):
                self.standing[link] = flow
        return outcome

    def resumes(self, link: Link, header: Header, offer: Offer | None) -> bool:
        """Tell whether a packet goes to the backend that its ports had."""
        if self.backs.get(link.key) != link:
            return False
        self.standing.pop(link, None)
        flow = self.flows[link.key]
        is_syn = link.protocol == TCP and begins(header)
        if not offer or link.backend not in offer[:2]:
            flow.is_reset |= link.protocol == TCP and not (is_syn and flow.is_closed)
            return False
        if flow.is_closed and flow.sent[link.seen].tcp_flags & RST and flow.sent[link.backend].tcp_flags == ACK:
            return True  # the RST has ended the backend's TIME_WAIT
        return not (
            is_syn and (flow.denied or flow.is_reset or any(each.tcp_flags & FIN for each in flow.sent.values()))
        )

    def links(self, header: Header, backend: L4Address) -> Iterator[Link]:
        """Yield the links that a new flow may have, the best first."""
        _, client, frontend = flow_key_of(header)
        ports = [*spare_ports(client, frontend, header.protocol | CtRole.ASIDE * (backend == frontend))]
        source = client[0]
        if source == backend[0]:
            source = self.gateway if source >> 32 == 0xFFFF else self.gateway6
        elif backend != frontend:
            ports[0] = client[1]
        return (Link(client, frontend, (source, port), backend, header.protocol) for port in ports)

    def is_free(self, link: Link, header: Header) -> bool:
        flow = self.flows.get(link.key)
        return not flow or self.backs.get(link.key) == link or (begins(header) and flow.is_closed)

    def carry(self, frame: bytes, header: Header, hook: Hook, ifindex: int, link: Link) -> Outcome:
        """Let a packet between a link's true ends fare as any other, and translate it."""
        self.hairpin = link if link.client[0] == link.backend[0] else None
        outcome = replace(super().follow(frame, header, hook, ifindex), frontend=link.frontend)
        self.hairpin = None
        if outcome.reason:
            return outcome
        self.translations += 1
        ends = (link.seen, link.backend) if header.source == link.seen[0] else (link.frontend, link.client)
        return replace(outcome, frame=translated(outcome.frame, *ends))

    def is_service_address(self, end: End) -> bool:
        is_external = end.identity == Identity.WORLD or end.identity >> IdentityScope.SHIFT == IdentityScope.PREFIX
        return is_external and any(end.address == address for address, _ in self.offers)

    def find(self, address: int) -> End:
        return super().find(self.hairpin.client[0] if self.hairpin else address)

    def judge(
        self, initiator: End, responder: End, protocol: int, port: int
    ) -> tuple[int, tuple[int, int, bool] | None]:
        if self.hairpin and self.version(initiator.slot):
            return 0, (IN, 0, False)
        return super().judge(initiator, responder, protocol, port)


def refuse(frame: bytes, header: Header, *, rejects: bool) -> Outcome:
    outcome = replace(dropped(frame, DropReason.NO_BACKEND), frontend=flow_key_of(header)[2])
    answer = refusal(frame, header) if rejects else None
    return replace(outcome, action=TC_ACT_REDIRECT, frame=answer) if answer else outcome
