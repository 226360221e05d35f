"""Sample flows, each named by a letter, that differ in every field that filters can match."""

from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.requests import EventSelection, read_query
from cilia.flows.hubble.schema import message_class
from cilia.flows.selection import Selection
from tests.unit.cli.commands.samples import NODE1, NODE2
from tests.unit.flows.relay.nodes import START, Nodes

ALLOWED = Flow(
    *(START + 1, NODE1, FlowKind.VERDICT, FlowVerdict.FORWARDED, "tcp", "10.0.0.2", "10.0.1.3", 40000, 80, 300, 400),
    *("shop/web-1", "default/db", Direction.EGRESS),
    policy="CiliumNetworkPolicy/shop/out",
    source_labels=("k8s:app=web", "k8s:tier=front"),
    destination_labels=("k8s:app=db",),
    tcp_flags=0x02,
    interface=9,
    interface_name="lxc7",
    source_id=7,
    hook="from-pod",
)
TRACED = replace(ALLOWED, kind=FlowKind.TRACE, direction=None, policy="", tcp_flags=0x11)
DENIED = replace(
    ALLOWED, kind=FlowKind.DROP, verdict=FlowVerdict.DROPPED, reason="policy-denied", policy="", tcp_flags=0
)
FLOWS = {
    "a": ALLOWED,
    "t": TRACED,
    "r": Flow(
        *(0, NODE1, FlowKind.TRACE, FlowVerdict.FORWARDED, "tcp", "10.0.1.3", "10.0.0.2", 80, 40000, 400, 300),
        *("default/db", "shop/web-1"),
        is_reply=True,
        tcp_flags=0x12,
        destination_id=7,
    ),
    "d": replace(DENIED, node=NODE2, protocol="udp", destination_port=53, direction=Direction.INGRESS, interface=4),
    "p": Flow(
        0,
        NODE2,
        FlowKind.VERDICT,
        FlowVerdict.AUDIT,
        "icmpv6",
        "fd00::9",
        "fd00::2",
        0,
        128,
        2,
        direction=Direction.INGRESS,
    ),
    "e": replace(TRACED, icmp_error=3, tcp_flags=0),
    "x": Flow(0, NODE2, FlowKind.DROP, FlowVerdict.DROPPED, "0", "", "", reason="invalid-offload"),
}


def see_samples(nodes: Nodes) -> None:
    """Have the nodes see them, a nanosecond apart."""
    for at, flow in enumerate(FLOWS.values(), 1):
        nodes[flow.node == NODE2].see(like=flow, time_ns=START + at)


def selected(flow, **fields):
    """Return the events of a flow that a request gets, after the filters of agent and relay."""
    request = message_class("observer.GetFlowsRequest")(**fields)
    encoder = FlowEncoder("east", lambda node: (f"node:zone={node[-1]}",))
    selection = EventSelection(request.whitelist, request.blacklist, encoder)
    wanted = read_query(request, (NODE1, NODE2), selection).wanted
    is_sent = flow.node in (wanted.nodes or (flow.node,)) and Selection(wanted).matches(flow)
    assert not is_sent or selection.origins_of_sent(flow) == selection.origins(flow)
    return [*selection.events(flow)] if is_sent else []
