from collections.abc import Sequence
from functools import partial

import pytest

from cilia.abi.enums import DropReason, HopBits, NextHopKind
from cilia.abi.structs import Event
from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.clock import UnixClock
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.flows.namer import EventNamer
from services.agent.core.flows.naming import Peer, event_to_flow, reason_name

REMOTE = (pack_ip(ip_to_int("10.2.0.5")), pack_ip(ip_to_int("fd00:2::5")))


class PlainNames:
    async def sync_pods(self, events: Sequence[Event]) -> int:
        return 0

    def changed_ns(self, event: Event) -> float:
        return -1

    async def fetch_names(self, events: Sequence[Event]) -> None:
        """Stand in for questions to others."""

    def peer(self, event: Event, end: int) -> Peer:
        remote = "default/remote" if (event.source, event.destination)[end] in REMOTE else ""
        return Peer(event.identity[end], f"default/pod{event.endpoint[end]}" if event.endpoint[end] else remote)

    def policy(self, cookie: int) -> str:
        return f"policy {cookie}"

    def isolating(self, event: Event) -> tuple[str, ...]:
        return ()

    def service(self, event: Event) -> str:
        return "shop/db"

    def backend_services(self, event: Event) -> None:
        return None

    def egress_gateway(self, event: Event) -> tuple[str, str]:
        return f"node{event.egress_cookie}", "192.0.2.10"

    def device(self, index: int) -> str:
        return f"eth{index}"


NAMES = PlainNames()


def event(kind: int = 1, *, cookie: int = 0, audited: int = 0, direction: int = 0) -> Event:
    return Event(
        time_ns=5,
        kind=kind,
        reason=133 if kind == 2 else 0,
        direction=direction,
        audited=audited,
        family=4,
        protocol=6,
        tcp_flags=2,
        hook=0,
        length=74,
        ifindex=9,
        identity=(300, 301),
        endpoint=(7, 0),
        port=(40000, 80),
        cookie=cookie,
        source=pack_ip(ip_to_int("10.1.0.5")),
        destination=pack_ip(ip_to_int("10.2.0.5")),
        is_reply=0,
        icmp_error=0,
        frontend_port=0,
        frontend=bytes(16),
        egress_cookie=0,
        match=bytes(2),
        next_hop=0,
        icmp_code=0,
    )


def named(which: Event) -> Flow:
    return event_to_flow(which, NodeName("node1"), UnixClock(1000), NAMES)


def test_policy_verdict_flow_has_source_and_destination_pod_names() -> None:
    flow = named(event())
    assert (flow.time_ns, flow.kind, flow.verdict, flow.protocol) == (1005, "verdict", "forwarded", "tcp")
    assert (flow.source, flow.source_port, flow.source_identity) == ("10.1.0.5", 40000, 300)
    assert (flow.source_endpoint, flow.destination_endpoint) == ("default/pod7", "default/remote")


def test_dropped_flow_has_drop_reason_and_deciding_policy() -> None:
    flow = named(event(2, cookie=9, direction=1))
    assert (flow.verdict, flow.reason, flow.policy, flow.direction) == (
        "dropped",
        "policy-denied",
        "policy 9",
        "egress",
    )


def test_audit_mode_event_yields_flow_with_audit_verdict() -> None:
    assert named(event(audited=1)).verdict == "audit"


def test_ipv6_flow_has_addresses_and_pod_names() -> None:
    source, destination = pack_ip(ip_to_int("fd00:1::5")), pack_ip(ip_to_int("fd00:2::5"))
    flow = named(event()._replace(family=6, protocol=58, source=source, destination=destination))
    assert (flow.protocol, flow.source, flow.destination) == ("icmpv6", "fd00:1::5", "fd00:2::5")
    assert flow.destination_endpoint == "default/remote"


@pytest.mark.parametrize("reason", list(DropReason))
def test_every_drop_reason_has_kebab_case_name(reason: DropReason) -> None:
    name = reason_name(reason)
    assert name == name.lower()
    assert "_" not in name
    assert not name.startswith("reason-")


def test_unknown_drop_reason_is_shown_as_number() -> None:
    assert reason_name(9999) == "reason-9999"
    assert named(event(2)._replace(reason=9999)).reason == "reason-9999"


@pytest.mark.parametrize(
    ("number", "name"), [(1, "icmp"), (6, "tcp"), (17, "udp"), (58, "icmpv6"), (132, "sctp"), (47, "gre"), (253, "253")]
)
def test_flow_shows_unknown_ip_protocol_as_number(number: int, name: str) -> None:
    assert named(event()._replace(protocol=number)).protocol == name


def test_flow_of_non_ip_packet_has_no_addresses() -> None:
    flow = named(event()._replace(family=0))
    assert (flow.source, flow.destination) == ("", "")


def test_flow_with_default_verdict_has_no_policy_name() -> None:
    assert named(event(cookie=0)).policy == ""


def test_flow_without_policy_lookup_has_no_direction() -> None:
    assert named(event(3)).direction is None
    assert named(event(2)._replace(reason=DropReason.MARTIAN)).direction is None


async def test_batch_flow_enrichment_equals_enriching_each_event_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    first = event()
    varied = first._replace(time_ns=9, port=(1, 2), tcp_flags=16, length=99)
    events = [first, varied, first._replace(identity=(5, 6)), varied._replace(icmp_error=3), event(2)]
    events += [first._replace(source=REMOTE[0]), first._replace(destination=bytes(16))]
    namer = EventNamer(NodeName("node1"), NAMES, lambda: 0.0)
    for offset in (1000, 600 * 10**9):  # the machine was suspended, or the wall clock has stepped
        monkeypatch.setattr(UnixClock, "now", partial(UnixClock, offset))
        alone = [event_to_flow(each, NodeName("node1"), UnixClock(offset), NAMES) for each in events]
        assert (await namer.name(b"".join(map(Event.pack, events)), [0] * 7, UnixClock.now()))[1] == alone


async def test_flow_names_its_egress_gateway_and_is_encrypted_only_towards_another_node() -> None:
    remote = event()._replace(next_hop=NextHopKind.EGRESS | HopBits.ENCRYPTED, egress_cookie=2)
    events = remote, remote._replace(egress_cookie=1), remote._replace(next_hop=NextHopKind.POD)
    namer = EventNamer(NodeName("node1"), NAMES, lambda: 0.0)
    _, flows = await namer.name(b"".join(map(Event.pack, events)), range(3), UnixClock.now())
    assert [(each.next_hop, each.egress_gateway, each.egress_address, each.encrypted) for each in flows] == [
        ("overlay", "node2", "192.0.2.10", True),
        ("overlay", "node1", "192.0.2.10", False),
        ("pod", "", "", False),
    ]


def test_flow_has_service_name_only_if_datapath_event_has_service_address() -> None:
    flow = named(event()._replace(frontend=pack_ip(ip_to_int("10.96.0.7")), frontend_port=443))
    assert (flow.service, flow.frontend, flow.frontend_port) == ("shop/db", "10.96.0.7", 443)
    assert (flow.destination, flow.destination_port) == ("10.2.0.5", 80)
    assert (named(event()).service, named(event()).frontend) == ("", "")
