"""Tests how the verdicts of host policy are named, shown and recorded."""

import pytest

from cilia.abi.enums import EventKind, Hook, MatchBits, PolicyDirection
from cilia.abi.structs import Event
from cilia.client.flows.descriptions import describe_verdict
from cilia.contracts.host_policy import GuardedFlow, PeerClass
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity, NodeName
from cilia.kernel.datapath.clock import UnixClock
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.flows.export import is_guarded
from services.agent.core.flows.naming import event_to_flow
from services.recorder.flow_table import FlowTable, key_of, to_recorded_flow
from tests.unit.agent.core.flows.test_aggregation import distinct, take, told
from tests.unit.agent.core.flows.test_lookups import lookup
from tests.unit.agent.core.flows.test_naming import NAMES, event

INBOUND = event(EventKind.DROP)._replace(
    hook=Hook.FROM_UPLINK,
    identity=(Reserved.WORLD_IPV4, Reserved.HOST),
    endpoint=(0, 0),
    source=pack_ip(ip_to_int("192.0.2.7")),
    destination=pack_ip(ip_to_int("192.168.0.1")),
    match=bytes((MatchBits.EVALUATED | MatchBits.NO_RULE, 0)),
)
AT_EGRESS = INBOUND._replace(direction=PolicyDirection.EGRESS, match=INBOUND.match[::-1])


async def test_default_deny_of_the_node_names_the_policies_of_its_version() -> None:
    names = await lookup()
    names.host_version = lambda: Identity(301)
    await names.fetch_names([INBOUND])
    flow = event_to_flow(INBOUND, NodeName("n1"), UnixClock(0), names)
    assert (flow.isolated_by, flow.destination_labels) == (("into db",), ("reserved:host",))
    assert describe_verdict(flow).startswith("DROPPED at ingress of 192.168.0.1: denied by default (")


@pytest.mark.parametrize(
    ("seen", "nodes"),
    [
        (INBOUND, ("", "n1")),
        (AT_EGRESS._replace(is_reply=1), ("n1", "")),
        (AT_EGRESS._replace(identity=(300, Reserved.HOST), endpoint=(7, 0)), ("", "")),
    ],
)
def test_record_names_the_node_only_for_a_verdict_of_its_host_policy(seen: Event, nodes: tuple[str, str]) -> None:
    take(flows := distinct(), seen)
    (reported,) = told(flows)
    one, other = (to_recorded_flow(reported, lambda _: (), node) for node in ("n1", "n2"))
    assert one
    assert other
    assert (one.source.node, one.destination.node) == nodes
    assert (key_of(one) != key_of(other)) == any(nodes)


def test_scan_of_a_node_does_not_evict_older_external_flows_of_pods() -> None:
    flows, table = distinct(), FlowTable(3, since_ns=0)
    take(flows, event()._replace(identity=(300, Reserved.WORLD_IPV4)))
    for port in range(1, 10):
        take(flows, INBOUND._replace(port=(40000, port), time_ns=100 + port))
    for each in filter(None, (to_recorded_flow(each, lambda _: (), "n1") for each in told(flows))):
        table.add(each)
    list(table.evict())
    assert sorted(each.port for each in table.rows.values()) == [8, 9, 80]


@pytest.mark.parametrize(
    ("seen", "guard", "expected"),
    [
        (INBOUND, GuardedFlow("", False, 6, 80, "192.0.2.0/24"), True),
        (INBOUND, GuardedFlow("", False, 6, 80, PeerClass.NODES), False),
        (INBOUND._replace(identity=(Reserved.REMOTE_NODE, 1)), GuardedFlow("", False, 6, 80, PeerClass.NODES), True),
        (AT_EGRESS._replace(is_reply=1), GuardedFlow("", True, 6, 40000, "192.0.2.7/32"), True),
        (AT_EGRESS, GuardedFlow("", True, 0, None, "0.0.0.0/0"), False),
    ],
)
def test_allowed_flow_is_recognised_as_guarded_by_its_peer(seen: Event, guard: GuardedFlow, expected: bool) -> None:
    seen = seen._replace(kind=EventKind.VERDICT, reason=0)
    assert is_guarded([guard], seen, event_to_flow(seen, NodeName("n1"), UnixClock(0), NAMES)) == expected
